//! Announces this node's subscriptions to the other nodes.
//!
//! Subscribers without a group are announced once for each subject, however many there are. Each member of a group is
//! announced by itself, so that a sender's node can give all members equal shares.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_replica::links::wire::{Flush, GroupMember, Interest, Notification};
use kubemq_replica::links::{Broadcast, Link};
use kubemq_runtime::Clock;
use parking_lot::Mutex;

use super::Pattern;

/// How long a new subscription waits for the other nodes to confirm it. A node that does not respond is unreachable,
/// and learns of the subscription when it reconnects.
pub(super) const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The interests of this node's subscribers. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Interests(Arc<InterestsInner>);

#[derive(Default)]
struct InterestsInner {
    /// The id of this node, if it is part of a cluster.
    node: OnceLock<u64>,
    state: Mutex<InterestState>,
}

#[derive(Default)]
struct InterestState {
    /// The number of subscribers with each interest that has no group.
    counts: BTreeMap<Interest, usize>,
    /// The interest of each member of a group, by its id.
    members: BTreeMap<u64, Interest>,
    last_id: u64,
    links: BTreeMap<u64, Link>,
}

fn announce(link: &Link, interest: &Interest) {
    link.notify(Notification::Interest(interest.clone()));
}

impl InterestState {
    fn announce(&self, interest: &Interest) {
        self.links.values().for_each(|link| announce(link, interest));
    }
}

impl Interests {
    /// Records that this node, with id `node`, is part of a cluster.
    pub(super) fn set_clustered(&self, node: u64) {
        self.0.node.get_or_init(|| node);
    }

    /// Returns the id of this node, if it is part of a cluster.
    pub(super) fn node(&self) -> Option<u64> {
        self.0.node.get().copied()
    }

    /// Registers a subscriber, and notifies the other nodes. `member` describes it if it has a group, except for its id.
    pub(super) fn register(&self, interest: Interest, member: GroupMember) -> Option<InterestGuard> {
        self.node()?;
        let mut state = self.0.state.lock();

        state.last_id += 1;
        let id = state.last_id;

        if interest.group.is_empty() {
            let count = state.counts.entry(interest.clone()).or_default();
            *count += 1;
            if *count == 1 {
                state.announce(&interest);
            }
        } else {
            let own = Interest { member: Some(GroupMember { id, ..member }), ..interest.clone() };
            state.announce(&own);
            state.members.insert(id, own);
        }

        Some(InterestGuard { status: MemberStatus { interests: self.clone(), id }, interest })
    }

    /// Ends the interests of all responders, which stay subscribed on this node. Returns whether there were any.
    pub(super) fn withdraw_responders(&self) -> bool {
        let is_responder = |interest: &Interest| interest.pattern != Pattern::Events.index();
        let mut state = self.0.state.lock();

        let mut ended: Vec<Interest> = Vec::new();
        ended.extend(state.members.extract_if(.., |_, interest| is_responder(interest)).map(|(_, interest)| interest));
        ended.extend(state.counts.extract_if(.., |interest, _| is_responder(interest)).map(|(interest, _)| interest));

        let had_responders = !ended.is_empty();
        for interest in ended {
            state.announce(&Interest { ends: true, ..interest });
        }
        had_responders
    }

    /// Waits until the other nodes have processed all interests announced so far.
    pub(super) async fn wait_for_propagation(&self, clock: &Clock, timeout: Duration) {
        let links: Vec<Link> = self.0.state.lock().links.values().cloned().collect();
        if links.is_empty() {
            return;
        }
        let flush = Broadcast::send(links.into_iter().map(|link| (link.peer(), Some(link))), &Flush);
        let missing = flush.gather(clock, timeout).await.missing;
        if !missing.is_empty() {
            tracing::debug!(?missing, "some nodes did not confirm a subscription; they learn of it on reconnect");
        }
    }

    /// Sends all current interests to another node, and all changes from now on.
    pub(super) fn join(&self, link: &Link) {
        let mut state = self.0.state.lock();
        state.counts.keys().chain(state.members.values()).for_each(|interest| announce(link, interest));
        state.links.insert(link.peer(), link.clone());
    }

    pub(super) fn leave(&self, link: &Link) {
        self.0.state.lock().links.remove(&link.peer());
    }
}

/// Tells the other nodes whether a subscriber keeps up. It does nothing for one without a group, or after its end.
#[derive(Clone)]
pub(super) struct MemberStatus {
    interests: Interests,
    id: u64,
}

impl MemberStatus {
    pub(super) fn set_behind(&self, is_behind: bool) {
        let mut state = self.interests.0.state.lock();
        let InterestState { members, links, .. } = &mut *state;
        let Some(interest) = members.get_mut(&self.id) else { return };

        interest.member.get_or_insert_default().is_behind = is_behind;
        links.values().for_each(|link| announce(link, interest));
    }
}

impl fmt::Debug for MemberStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberStatus").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Keeps an interest registered until it is dropped.
pub(super) struct InterestGuard {
    pub(super) status: MemberStatus,
    interest: Interest,
}

impl Drop for InterestGuard {
    fn drop(&mut self) {
        let mut state = self.status.interests.0.state.lock();
        if let Some(own) = state.members.remove(&self.status.id) {
            state.announce(&Interest { ends: true, ..own });
        }

        let Some(count) = state.counts.get_mut(&self.interest) else { return };
        debug_assert!(self.interest.group.is_empty(), "the members of a group are announced one by one, not counted");
        *count -= 1;
        if *count == 0 {
            state.counts.remove(&self.interest);
            state.announce(&Interest { ends: true, ..self.interest.clone() });
        }
    }
}
