//! Tracks which members are live according to the leader. The live members share the work that must run on only one
//! node.
//!
//! Each member sends heartbeats to the leader. A member that gets no response stops its work after a timeout, and the
//! leader drops a silent member after a longer timeout. The member has therefore stopped before others take over its
//! work. A silent member also stays in the list until the leader has taken its messages back.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// How often a member sends a heartbeat.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a heartbeat response is valid.
pub(super) const LEASE_DURATION: Duration = Duration::from_millis(2500);
/// How long after its last heartbeat a member is dropped. It exceeds the lease, so that the member has stopped by then.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the first leader collects heartbeats before responding, so that work is not assigned only to be moved
/// again.
const INITIAL_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long a member stays after it was last seen silent with messages. If it has just woken up, it releases them by then.
const RELEASE_MARGIN: Duration = Duration::from_millis(1500);

/// This node's view of the live members.
pub struct LiveMembers {
    member_timeout: Duration,
    state: Mutex<LiveMembersState>,
}

#[derive(Default)]
struct LiveMembersState {
    /// The list last received from a leader.
    last_known: BTreeSet<u64>,
    /// The term in which this node is the leader, and when it started tracking heartbeats.
    leadership: Option<(u64, Instant)>,
    /// When each member is dropped.
    expiries: BTreeMap<u64, Instant>,
}

impl LiveMembers {
    /// Creates a view in which a member is dropped `member_timeout` after its last heartbeat.
    #[must_use]
    pub fn new(member_timeout: Duration) -> Self {
        debug_assert!(member_timeout > LEASE_DURATION, "a member must have stopped by the time it is dropped");
        Self { member_timeout, state: Mutex::default() }
    }

    /// Records the list received from the leader.
    pub fn update(&self, all: BTreeSet<u64>) {
        self.state.lock().last_known = all;
    }

    /// Keeps the members that may still hold messages in the list for another `RELEASE_MARGIN`. Call this before
    /// [`Self::on_heartbeat`].
    pub fn keep_holders(&self, now: Instant, is_holder: impl Fn(u64) -> bool) {
        for (member, expiry) in &mut self.state.lock().expiries {
            if *expiry < now + RELEASE_MARGIN && is_holder(*member) {
                *expiry = now + RELEASE_MARGIN;
            }
        }
    }

    /// Handles a heartbeat as the leader of the given term. Returns the live members, or `None` if they are not known
    /// yet.
    pub fn on_heartbeat(&self, member: u64, term: u64, now: Instant) -> Option<BTreeSet<u64>> {
        let mut inner = self.state.lock();
        let began = match inner.leadership {
            Some((leader_term, began)) if leader_term == term => began,
            _ => {
                inner.leadership = Some((term, now));
                // Members that were live under the previous leader keep working and get time to contact this one.
                inner.expiries = inner.last_known.iter().map(|member| (*member, now + self.member_timeout)).collect();
                now
            }
        };
        inner.expiries.insert(member, now + self.member_timeout);
        inner.expiries.retain(|_, expiry| now < *expiry);

        let is_known = !inner.last_known.is_empty() || now.since(began) >= INITIAL_GRACE_PERIOD;
        is_known.then(|| inner.expiries.keys().copied().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_member_is_dropped_after_its_lease_has_expired() {
        let live_members = LiveMembers::new(MEMBER_TIMEOUT);
        let at = |milliseconds: u64| Instant::from_nanos(milliseconds * 1_000_000);
        assert_eq!(live_members.on_heartbeat(1, 7, at(0)), None, "other members may be about to send a heartbeat");
        assert_eq!(live_members.on_heartbeat(2, 7, at(500)), None);
        let both = live_members.on_heartbeat(1, 7, at(2000)).unwrap();
        assert_eq!(both, [1, 2].into());
        live_members.update(both);
        assert_eq!(
            live_members.on_heartbeat(1, 7, at(500 + 2500)),
            Some([1, 2].into()),
            "a member works for as long as its lease is valid"
        );
        assert_eq!(live_members.on_heartbeat(1, 7, at(500 + 4000)), Some([1].into()));
    }

    #[test]
    fn silent_member_stays_until_its_messages_are_back() {
        let live_members = LiveMembers::new(MEMBER_TIMEOUT);
        live_members.update([1, 2, 3].into());
        let heartbeat = |seconds: u64, holder: Option<u64>| {
            let now = Instant::from_nanos(seconds * 1_000_000_000);
            live_members.keep_holders(now, |member| Some(member) == holder);
            live_members.on_heartbeat(1, 7, now).unwrap()
        };

        assert_eq!(heartbeat(0, None), [1, 2, 3].into());
        assert_eq!(heartbeat(10, Some(2)), [1, 2].into());
        assert_eq!(heartbeat(11, None), [1, 2].into());
        assert_eq!(heartbeat(12, None), [1].into());
    }

    #[test]
    fn new_leader_starts_from_the_previous_live_members() {
        let live_members = LiveMembers::new(MEMBER_TIMEOUT);
        let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
        live_members.update([1, 2, 3].into());
        assert_eq!(live_members.on_heartbeat(2, 8, at(100)), Some([1, 2, 3].into()));
        assert_eq!(live_members.on_heartbeat(3, 8, at(103)), Some([1, 2, 3].into()));
        assert_eq!(live_members.on_heartbeat(3, 8, at(104)), Some([3].into()), "the others are gone");
    }
}
