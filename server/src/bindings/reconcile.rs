//! Keeps the engine running exactly the bindings that are assigned to this node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_connectors::Binding;
use kubemq_connectors::engine::Lease;
use kubemq_management::hold::ON_HOLD;
use kubemq_node::session::Gateway;
use kubemq_node::session::bindings::flush_releases;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Instant, OnFailure, UnixNanos};
use kubemq_wire::bindings::ownership::{Grant, HANDOVER_DELAY, HANDOVER_POLL_INTERVAL, Handover, poll_live_members};

use super::assignment::{Assignment, Place, published_names};
use super::changes::Changes;
use super::definitions::Loaded;
use super::local::Idle;
use super::moves::Successors;
use super::{LocalBindings, starts};
use crate::cluster::control::MoveStep;
use crate::cluster::members::Members;

/// How long a binding keeps running here after it was assigned to a node that does not subscribe for it. That node starts
/// it much later even if it cannot reach this one.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Applies each change of the configuration or the assignment, until the node stops. The node has accepted events since
/// `started_at`.
pub(super) async fn run(
    local: LocalBindings,
    mut defined: watch::Receiver<Arc<Loaded>>,
    gateway: Gateway,
    members: Option<Members>,
    started_at: UnixNanos,
) {
    let runtime = gateway.runtime();
    let catalog = gateway.catalog();
    let files = Arc::clone(&defined.borrow().files);

    // Until the node has caught up, it may not know of an offset, a pause or a hold.
    gateway.leadership().wait_until_serving().await;
    starts::save(local.engine(), &files, Some(started_at.0)).await;
    let following = starts::follow(Arc::clone(local.engine()), defined.clone(), runtime.clock.clone());
    drop(runtime.tasks.spawn("binding-starts", OnFailure::Log, following));
    let holding = super::holds::refresh(Arc::clone(local.engine()), defined.clone(), gateway.clone());
    drop(runtime.tasks.spawn("binding-holds", OnFailure::Log, holding));

    // A node that has never had a binding sends no heartbeats. Until it has read the definitions from the log, a binding
    // could advance an offset that it shares with one of those.
    if defined
        .wait_for(|definitions| definitions.api.is_some() && definitions.runnable().next().is_some())
        .await
        .is_err()
    {
        return;
    }
    catalog.wait_for_stored_hold().await;

    let live = BTreeSet::from_iter(members.is_none().then(|| gateway.node_id()));
    let (heartbeats, mut grants) = watch::channel(Grant { live, lease: None });
    if let Some(members) = members.clone().filter(|members| !members.membership().topology().is_replica) {
        let polling = poll_live_members(members, gateway.clone(), heartbeats);
        drop(runtime.tasks.spawn("binding-heartbeats", OnFailure::Log, polling));
    }

    let mut documents = Changes::new(&catalog);
    let mut reconciler = Reconciler {
        local: local.clone(),
        gateway: gateway.clone(),
        members,
        assignment: Assignment::default(),
        lease: None,
        handover: Handover::default(),
        handover_at: runtime.clock.now(),
        leaving_since: BTreeMap::new(),
    };
    loop {
        let definitions = Arc::clone(&defined.borrow_and_update());
        let grant = Grant::clone(&grants.borrow_and_update());
        let mut successors = local.moves().successors.lock().await;
        if successors.is_none() {
            // The heartbeats go on while `grants` exists, so that the lease lasts until the bindings have stopped.
            drop(successors);
            while documents.next().await {}
            return;
        }

        reconciler.update(grant);
        let retry = reconciler.apply(&definitions).await;
        *successors = Some(reconciler.successors(&definitions));
        drop(successors);

        tokio::select! {
            biased;
            Ok(()) = grants.changed() => {}
            Ok(()) = defined.changed() => {}
            () = local.moves().changed() => {}
            has_changed = documents.next() => if !has_changed {
                return;
            },
            () = runtime.clock.sleep(retry.unwrap_or_default()), if retry.is_some() => {}
        }
    }
}

struct Reconciler {
    local: LocalBindings,
    gateway: Gateway,
    members: Option<Members>,
    assignment: Assignment,
    lease: Option<Lease>,
    handover: Handover,
    /// No binding is taken over before this time.
    handover_at: Instant,
    /// The bindings that still run here because their next owner has not subscribed, and since when.
    leaving_since: BTreeMap<String, Instant>,
}

impl Reconciler {
    /// Computes the current assignment.
    fn update(&mut self, Grant { live, lease }: Grant) {
        if lease != self.lease {
            // Other nodes may have run this node's bindings between the two leases.
            self.handover = Handover::default();
            self.assignment = Assignment::default();
            self.local.moves().forget_inherited();
            if let Some(lease) = &lease {
                self.local.engine().set_lease(lease.clone());
            }
            self.lease = lease;
        }

        let catalog = self.local.catalog();
        let assignment = Assignment {
            node: self.gateway.node_id(),
            voters: self.gateway.status().raft().voters.into_keys().collect(),
            live,
            names: if self.members.is_some() { published_names(catalog) } else { [].into() },
            is_on_hold: catalog.is_on_hold(),
            inherited: self.local.moves().inherited(),
        };

        if let Some(members) = &self.members
            && assignment.needs_handover(&self.assignment)
        {
            self.handover_at = self.gateway.runtime().clock.now() + members.stretch(HANDOVER_DELAY);
        }
        self.assignment = assignment;
    }

    /// Stops and starts bindings. Returns how soon to call it again, if a handover is in progress.
    async fn apply(&mut self, definitions: &Loaded) -> Option<Duration> {
        self.local.update_conflicts(definitions);
        let runnable: Vec<&Binding> = definitions.runnable().filter(|it| !self.local.has_conflict(it)).collect();

        self.announce_moves(&runnable).await;

        let assignment = &self.assignment;
        let runs_here =
            |it: &&Binding| assignment.place(it) == Place::Here || self.leaving_since.contains_key(&*it.name);
        let clock = &self.gateway.runtime().clock;
        let mut here: Vec<Binding> = runnable.iter().copied().filter(runs_here).cloned().collect();
        let claims: BTreeSet<String> = here
            .iter()
            .filter(|it| self.members.is_some() && assignment.has_one_owner(it))
            .map(|it| it.name.to_string())
            .collect();

        self.handover.owned.extend(claims.intersection(&assignment.inherited).cloned());

        // A binding that becomes shared is left out once too, so that it subscribes again in the group of the others.
        let assigned = here.len();
        here.retain(|it| claims.contains(&*it.name) == self.handover.owned.contains(&*it.name));
        let is_complete = here.len() == assigned;
        self.handover.assign(&claims, clock.now());
        self.local.claims().extend(claims.iter().cloned());

        self.local.apply_pauses();
        self.local.engine().apply(here).await;
        self.local.set_idle(runnable.iter().filter_map(|binding| self.why_idle(binding)).collect());
        let has_released = self.reduce_claims(claims).await;
        let is_moving =
            self.local.moves().prune(&self.handover.owned, &assignment.live) || !self.leaving_since.is_empty();

        if let Some(members) = &self.members
            && !self.handover.waiting.is_empty()
            && clock.now() >= self.handover_at
            && self.handover.take_unclaimed(members, &assignment.live, clock.now()).await
        {
            return Some(Duration::ZERO);
        }
        (!is_complete || !has_released || is_moving).then_some(HANDOVER_POLL_INTERVAL)
    }

    /// Returns whether this node owns a binding whose next owner must subscribe before it stops here.
    fn needs_successor(&self, binding: &Binding) -> bool {
        binding.has_pubsub_source() && self.handover.owned.contains(&*binding.name) && self.local.moves().is_supported()
    }

    fn successors(&self, definitions: &Loaded) -> Successors {
        let owned = definitions.runnable().filter(|it| self.needs_successor(it));
        owned.map(|it| (it.name.to_string(), self.assignment.successors(&it.name))).collect()
    }

    /// Has the next owners of the bindings that leave this node subscribe, and records for which that must be repeated.
    async fn announce_moves(&mut self, runnable: &[&Binding]) {
        let Some(members) = &self.members else { return };
        let now = self.gateway.runtime().clock.now();

        let mut leaving = Vec::new();
        let mut requests = Vec::new();
        for binding in runnable.iter().filter(|it| self.needs_successor(it)) {
            if let Place::Elsewhere(Some(node)) = self.assignment.place(binding) {
                leaving.push(&*binding.name);
                requests.push(self.local.moves().request(members, &binding.name, node, MoveStep::Subscribe));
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
        let is_unchanged = *self.local.claims() == claims;
        let is_done = is_unchanged || self.lease.is_none() || flush_releases(&self.gateway).await;

        if is_done {
            *self.local.claims() = claims;
        }
        is_done
    }

    fn why_idle(&self, binding: &Binding) -> Option<Idle> {
        if self.handover.waiting.contains_key(&*binding.name) {
            let reason = "it is waiting for the other nodes to confirm that they do not run it".to_owned();
            return Some(Idle { binding: binding.clone(), reason, is_warning: false });
        }

        idle(binding, &self.assignment, self.members.as_ref())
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
