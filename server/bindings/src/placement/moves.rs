//! Moves a binding with a pub/sub source to another node without a gap in its subscription.
//!
//! Before the owner stops the binding, it has the next owner subscribe as a standby. Messages then wait there until that
//! node runs the binding. An owner that shuts down stays in the list of live members for some seconds, which is too long
//! for a command or query. So once it has stopped the binding, it passes it to that node directly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_broker::Feature;
use kubemq_connectors::{Binding, Engine};
use kubemq_peers::{MemberError, Members};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::links::Transport as _;
use kubemq_replica::{Releases, Replica};
use kubemq_runtime::sync::{self, Notify};
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use crate::requests::{MoveBinding, MoveStep};

/// How long the next owner may take for a step. It needs a second to subscribe if a third node does not respond.
const STEP_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a standby waits to become the owner. It exceeds the longest handover.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a node keeps an inherited binding while its previous owner still counts as live.
const INHERITANCE_TIMEOUT: Duration = Duration::from_secs(10);

/// For each binding that this node would have to pass on, the members that could take it, the best first.
pub(super) type Successors = BTreeMap<String, Vec<u64>>;

/// The moves to and from this node.
pub(crate) struct Moves {
    engine: Arc<Engine>,
    catalog: Catalog,
    releases: Releases,
    clock: Clock,
    incoming: Mutex<BTreeMap<String, Incoming>>,
    changed: Notify,
    /// Locked while bindings start and stop. `None` once the node is shutting down: it then keeps its claims, so that
    /// only the chosen successor starts a binding.
    pub(super) successors: sync::Mutex<Option<Successors>>,
}

struct Incoming {
    from: u64,
    step: MoveStep,
    expires_at: Instant,
}

/// The members that have subscribed for the bindings of a node that shuts down, by binding.
#[derive(Default)]
pub struct Departure(Vec<(String, u64)>);

impl Moves {
    pub(super) fn new(replica: &Replica, engine: Arc<Engine>) -> Self {
        Self {
            engine,
            catalog: Catalog::new(replica),
            releases: replica.releases(),
            clock: replica.runtime().clock.clone(),
            incoming: Mutex::default(),
            changed: Notify::new(),
            successors: sync::Mutex::new(Some(Successors::new())),
        }
    }

    /// Returns whether all members understand [`MoveBinding`].
    pub(super) fn is_supported(&self) -> bool {
        self.catalog.documents().supports(Feature::BindingHandover)
    }

    /// Takes a step for a binding that moves to this node.
    pub(crate) async fn accept(&self, binding: Binding, request: &MoveBinding) -> Result<(), MemberError> {
        let MoveBinding { binding: name, from, step } = request.clone();
        let is_announced = self.incoming.lock().get(&name).is_some_and(|incoming| incoming.from == from);
        let timeout = match step {
            MoveStep::Subscribe => STANDBY_TIMEOUT,
            MoveStep::Start if is_announced => INHERITANCE_TIMEOUT,
            MoveStep::Start => return Err(MemberError::Failed("the node is not waiting for this binding".to_owned())),
        };

        // First, so that the standby is not ended as unwanted.
        let expires_at = self.clock.now() + timeout;
        self.incoming.lock().insert(name, Incoming { from, step, expires_at });
        self.changed.notify_one();

        match step {
            MoveStep::Subscribe => {
                self.engine.stand_by(binding).await.map_err(|failure| MemberError::Failed(failure.to_string()))
            }
            MoveStep::Start => Ok(()),
        }
    }

    /// Waits until another node has announced a step.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the bindings that their owner has stopped and passed to this node.
    pub(super) fn inherited(&self) -> BTreeSet<String> {
        let incoming = self.incoming.lock();
        incoming.iter().filter(|(_, it)| it.step == MoveStep::Start).map(|(name, _)| name.clone()).collect()
    }

    /// Forgets what was passed to this node under an earlier lease, because other nodes may have run it since.
    pub(super) fn forget_inherited(&self) {
        self.incoming.lock().values_mut().for_each(|incoming| incoming.step = MoveStep::Subscribe);
    }

    /// Forgets the moves that are complete or have expired, and ends their standbys. Returns whether there were any,
    /// because the assignment must also be computed again after the last inherited binding is forgotten.
    pub(super) fn prune(&self, owned: &BTreeSet<String>, live: &BTreeSet<u64>) -> bool {
        let now = self.clock.now();
        let mut incoming = self.incoming.lock();
        let had_moves = !incoming.is_empty();

        incoming.retain(|name, incoming| {
            let is_needed = incoming.step == MoveStep::Start && live.contains(&incoming.from);
            now < incoming.expires_at && (is_needed || !owned.contains(name))
        });
        self.engine.retain_standbys(&incoming.keys().cloned().collect());

        had_moves
    }

    /// Has `node` take a step for a binding of this node. Returns whether it has.
    pub(super) async fn request(&self, members: &Members, binding: &str, node: u64, step: MoveStep) -> bool {
        debug_assert!(node != members.own_id(), "a binding moves only to another node");

        let request = MoveBinding { binding: binding.to_owned(), from: members.own_id(), step };
        let call = async { members.control(node)?.call(request).await.map_err(MemberError::from) };

        let response = self.clock.timeout(members.stretch(STEP_TIMEOUT), call).await;
        let response = match response {
            Ok(response) => response.map_err(|error| error.to_string()),
            Err(_) => Err("the node does not respond".to_owned()),
        };
        if let Err(error) = &response {
            tracing::debug!(binding, node = members.name_of(node), ?step, error, "a node did not accept a binding");
        }
        response.is_ok()
    }

    /// Has another member subscribe for each binding that needs it, within `timeout`. Call this before the node stops
    /// serving. No binding starts or moves afterwards.
    pub(crate) async fn begin_departure(&self, members: &Members, timeout: Duration) -> Departure {
        let clock = &self.clock;
        let deadline = clock.now() + timeout;
        let Ok(mut successors) = clock.timeout_at(deadline, self.successors.lock()).await else {
            return Departure::default();
        };

        let choose = async |(binding, candidates): (String, Vec<u64>)| {
            for node in candidates {
                let request = self.request(members, &binding, node, MoveStep::Subscribe);
                if clock.timeout_at(deadline, request).await.ok()? {
                    return Some((binding, node));
                }
            }
            None
        };
        let chosen = join_all(successors.take().unwrap_or_default().into_iter().map(choose)).await;

        Departure(chosen.into_iter().flatten().collect())
    }

    /// Passes the bindings to the members that have subscribed. Call this once the engine has stopped.
    pub(crate) async fn finish_departure(&self, members: &Members, Departure(chosen): Departure) {
        // Redriven messages must be back first. Otherwise the next owner starts when this node is no longer live.
        if !chosen.is_empty() && self.releases.flush().await {
            join_all(chosen.iter().map(|(binding, node)| self.request(members, binding, *node, MoveStep::Start))).await;
        }
    }
}
