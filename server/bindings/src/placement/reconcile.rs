//! Keeps the engine running exactly the bindings that are assigned to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::Binding;
use kubemq_connectors::engine::Lease;
use kubemq_gateway::Gateway;
use kubemq_management::hold::ON_HOLD;
use kubemq_peers::Members;
use kubemq_raft::Node;
use kubemq_replica::{Leadership, Releases, Replica};
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_runtime::{Instant, OnFailure, Runtime, UnixNanos};

use super::assignment::{Assignment, Place};
use super::moves::Successors;
use super::ownership::{Grant, HANDOVER_DELAY, HANDOVER_POLL_INTERVAL, Handover, poll_live_members};
use super::{Idle, MemberTransport, Placement, holds, starts};
use crate::definitions::publish::published_names;
use crate::definitions::{Changes, Loaded};
use crate::requests::MoveStep;

/// How long a binding keeps running here after it was assigned to a node that does not subscribe for it. That node starts
/// it much later even if it cannot reach this one.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The only task that starts and stops this node's bindings.
pub(crate) struct Reconciler {
    placement: SyncArc<Placement>,
    /// `None` on a standalone node.
    transport: Option<MemberTransport>,
    node: u64,
    raft: Node,
    leadership: SyncArc<Leadership>,
    releases: Releases,
    runtime: Runtime,
    assignment: Assignment,
    lease: Option<Lease>,
    handover: Handover,
    /// No binding is taken over before this time.
    handover_at: Instant,
    /// The bindings that still run here because their next owner has not subscribed, and since when.
    leaving_since: BTreeMap<String, Instant>,
}

impl Reconciler {
    pub(crate) fn new(replica: &Replica, placement: SyncArc<Placement>, transport: Option<MemberTransport>) -> Self {
        Self {
            placement,
            transport,
            node: replica.node(),
            raft: replica.raft().clone(),
            leadership: replica.leadership().clone(),
            releases: replica.releases(),
            runtime: replica.runtime().clone(),
            assignment: Assignment::default(),
            lease: None,
            handover: Handover::default(),
            handover_at: replica.runtime().clock.now(),
            leaving_since: BTreeMap::new(),
        }
    }

    /// Applies each change of the configuration or the assignment, until the node stops. The node has accepted events
    /// since `started_at`.
    pub(crate) async fn run(self, mut defined: watch::Receiver<Arc<Loaded>>, gateway: Gateway, started_at: UnixNanos) {
        let files = Arc::clone(&defined.borrow().files);

        // Until the node has caught up, it may not know of an offset, a pause or a hold.
        self.leadership.wait_until_serving().await;
        starts::save(&self.placement.engine, &files, Some(started_at.0)).await;
        self.start_keeping_offsets(&defined, gateway);

        // A node that has never had a binding sends no heartbeats. Until it has read the definitions from the log, a
        // binding could advance an offset that it shares with one of those.
        let has_work = |definitions: &Arc<Loaded>| definitions.api.is_some() && definitions.runnable().next().is_some();
        if defined.wait_for(has_work).await.is_err() {
            return;
        }
        self.placement.catalog.wait_for_stored_hold().await;

        let grants = self.start_heartbeats();
        self.follow(defined, grants).await;
    }

    /// Starts the tasks that create and refresh the offsets of all defined bindings, wherever those run.
    fn start_keeping_offsets(&self, defined: &watch::Receiver<Arc<Loaded>>, gateway: Gateway) {
        let engine = &self.placement.engine;

        let following = starts::follow(Arc::clone(engine), defined.clone(), self.runtime.clock.clone());
        drop(self.runtime.tasks.spawn("binding-starts", OnFailure::Log, following));

        let holding = holds::refresh(Arc::clone(engine), defined.clone(), gateway);
        drop(self.runtime.tasks.spawn("binding-holds", OnFailure::Log, holding));
    }

    /// Returns what the leader grants to this node. A standalone node is always live, and a replica never is.
    fn start_heartbeats(&self) -> watch::Receiver<Grant> {
        let live = BTreeSet::from_iter(self.transport.is_none().then_some(self.node));
        let (heartbeats, grants) = watch::channel(Grant { live, lease: None });

        if let Some(transport) = self.transport.clone().filter(|it| !it.members().membership().topology().is_replica) {
            let polling = poll_live_members(transport, self.raft.clone(), self.runtime.clock.clone(), heartbeats);
            drop(self.runtime.tasks.spawn("binding-heartbeats", OnFailure::Log, polling));
        }
        grants
    }

    /// Reconciles after each change of the definitions, the grant, the moves or the documents.
    async fn follow(mut self, mut defined: watch::Receiver<Arc<Loaded>>, mut grants: watch::Receiver<Grant>) {
        let placement = self.placement.clone();
        let mut documents = Changes::new(&placement.catalog);

        loop {
            let definitions = Arc::clone(&defined.borrow_and_update());
            let grant = Grant::clone(&grants.borrow_and_update());
            let mut successors = placement.moves.successors.lock().await;
            if successors.is_none() {
                // The heartbeats go on while `grants` exists, so that the lease lasts until the bindings have stopped.
                drop(successors);
                while documents.next().await {}
                return;
            }

            self.update(grant);
            let retry = self.apply(&definitions).await;
            *successors = Some(self.successors(&definitions));
            drop(successors);

            tokio::select! {
                biased;
                Ok(()) = grants.changed() => {}
                Ok(()) = defined.changed() => {}
                () = placement.moves.changed() => {}
                has_changed = documents.next() => if !has_changed {
                    return;
                },
                () = self.runtime.clock.sleep(retry.unwrap_or_default()), if retry.is_some() => {}
            }
        }
    }

    fn members(&self) -> Option<&Members> {
        self.transport.as_ref().map(MemberTransport::members)
    }

    /// Computes the current assignment.
    fn update(&mut self, Grant { live, lease }: Grant) {
        if lease != self.lease {
            // Other nodes may have run this node's bindings between the two leases.
            self.handover = Handover::default();
            self.assignment = Assignment::default();
            self.placement.moves().forget_inherited();
            if let Some(lease) = &lease {
                self.placement.engine().set_lease(lease.clone());
            }
            self.lease = lease;
        }

        let catalog = &self.placement.catalog;
        let assignment = Assignment {
            node: self.node,
            voters: self.raft.status().voters.into_keys().collect(),
            live,
            names: if self.transport.is_some() { published_names(catalog) } else { [].into() },
            is_on_hold: catalog.is_on_hold(),
            inherited: self.placement.moves().inherited(),
        };

        if let Some(members) = self.members()
            && assignment.needs_handover(&self.assignment)
        {
            self.handover_at = self.runtime.clock.now() + members.stretch(HANDOVER_DELAY);
        }
        self.assignment = assignment;
    }

    /// Stops and starts bindings. Returns how soon to call it again, if a handover is in progress.
    async fn apply(&mut self, definitions: &Loaded) -> Option<Duration> {
        self.placement.update_conflicts(definitions);
        let runnable: Vec<&Binding> = definitions.runnable().filter(|it| !self.placement.has_conflict(it)).collect();

        self.announce_moves(&runnable).await;

        let assignment = &self.assignment;
        let runs_here =
            |it: &&Binding| assignment.place(it) == Place::Here || self.leaving_since.contains_key(&*it.name);
        let clock = &self.runtime.clock;
        let mut here: Vec<Binding> = runnable.iter().copied().filter(runs_here).cloned().collect();
        let claims: BTreeSet<String> = here
            .iter()
            .filter(|it| self.transport.is_some() && assignment.has_one_owner(it))
            .map(|it| it.name.to_string())
            .collect();

        self.handover.owned.extend(claims.intersection(&assignment.inherited).cloned());

        // A binding that becomes shared is left out once too, so that it subscribes again in the group of the others.
        let assigned = here.len();
        here.retain(|it| claims.contains(&*it.name) == self.handover.owned.contains(&*it.name));
        let is_complete = here.len() == assigned;
        self.handover.assign(&claims, clock.now());
        self.placement.claims.lock().extend(claims.iter().cloned());

        debug_assert!(
            self.transport.is_none() || self.lease.is_some() || claims.is_empty(),
            "without a lease, no binding with one owner is assigned to a member"
        );

        self.placement.apply_pauses();
        self.placement.engine().apply(here).await;
        self.placement.set_idle(runnable.iter().filter_map(|binding| self.why_idle(binding)).collect());
        let has_released = self.reduce_claims(claims).await;
        let is_moving =
            self.placement.moves().prune(&self.handover.owned, &assignment.live) || !self.leaving_since.is_empty();

        if let Some(transport) = &self.transport
            && !self.handover.waiting.is_empty()
            && clock.now() >= self.handover_at
            && self.handover.take_unclaimed(transport, &assignment.live, clock.now()).await
        {
            return Some(Duration::ZERO);
        }
        (!is_complete || !has_released || is_moving).then_some(HANDOVER_POLL_INTERVAL)
    }

    /// Returns whether this node owns a binding whose next owner must subscribe before it stops here.
    fn needs_successor(&self, binding: &Binding) -> bool {
        binding.has_pubsub_source()
            && self.handover.owned.contains(&*binding.name)
            && self.placement.moves().is_supported()
    }

    fn successors(&self, definitions: &Loaded) -> Successors {
        let owned = definitions.runnable().filter(|it| self.needs_successor(it));
        owned.map(|it| (it.name.to_string(), self.assignment.successors(&it.name))).collect()
    }

    /// Has the next owners of the bindings that leave this node subscribe, and records for which that must be repeated.
    async fn announce_moves(&mut self, runnable: &[&Binding]) {
        let Some(members) = self.transport.as_ref().map(MemberTransport::members) else { return };
        let now = self.runtime.clock.now();

        let mut leaving = Vec::new();
        let mut requests = Vec::new();
        for binding in runnable.iter().filter(|it| self.needs_successor(it)) {
            if let Place::Elsewhere(Some(node)) = self.assignment.place(binding) {
                leaving.push(&*binding.name);
                requests.push(self.placement.moves().request(members, &binding.name, node, MoveStep::Subscribe));
            }
        }
        let responses = join_all(requests).await;

        let before = std::mem::take(&mut self.leaving_since);
        for (name, _) in leaving.into_iter().zip(responses).filter(|(_, has_subscribed)| !has_subscribed) {
            let since = before.get(name).copied().unwrap_or(now);
            if now.since(since) < members.scale(SUBSCRIBE_TIMEOUT) {
                self.leaving_since.insert(name.to_owned(), since);
            } else {
                tracing::warn!(
                    binding = name,
                    "the next owner of a binding did not subscribe; messages are missed until it does"
                );
            }
        }
    }

    /// Gives up all other claims once the messages of their bindings are back. Returns whether that is done.
    async fn reduce_claims(&self, claims: BTreeSet<String>) -> bool {
        let is_unchanged = *self.placement.claims.lock() == claims;
        let is_done = is_unchanged || self.lease.is_none() || self.releases.flush().await;

        if is_done {
            *self.placement.claims.lock() = claims;
        }
        is_done
    }

    fn why_idle(&self, binding: &Binding) -> Option<Idle> {
        if self.handover.waiting.contains_key(&*binding.name) {
            let reason = "it is waiting for the other nodes to confirm that they do not run it".to_owned();
            return Some(Idle { binding: binding.clone(), reason, is_warning: false });
        }

        idle(binding, &self.assignment, self.members())
    }
}

/// Returns why a binding does not run here, unless another node does its work.
fn idle(binding: &Binding, assignment: &Assignment, members: Option<&Members>) -> Option<Idle> {
    let (reason, is_warning) = match assignment.place(binding) {
        Place::OnHold => (ON_HOLD.to_owned(), false),
        Place::Unassigned => ("it is waiting for the leader to assign it to a node".to_owned(), false),
        Place::OnlyOnReplicas => ("only replicas have it, and they do not run it: add it to a voter".to_owned(), true),
        Place::Elsewhere(owner) if binding.has_local_source() && binding.placement.is_none() => {
            let name = members.zip(owner).and_then(|(members, owner)| members.membership().names().remove(&owner));
            let reason = format!(
                "it runs on {}, so this node's folders are not read: set `placement: every_node` if each node has its \
                 own folders, or `placement: one_node` if they are shared",
                name.map_or_else(|| "another node".to_owned(), |name| format!("the node {name}"))
            );
            (reason, true)
        }
        Place::Here | Place::Elsewhere(_) => return None,
    };
    Some(Idle { binding: binding.clone(), reason, is_warning })
}
