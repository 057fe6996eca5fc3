//! Tracks when each follower last confirmed this node as its leader.
//!
//! A lease starts when the leader sent the request that the follower responded to. Every response is matched to its own
//! request. Otherwise a leader that was frozen could renew its lease with a response from before the freeze.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_runtime::Instant;
use kubemq_storage::LogId;
use parking_lot::Mutex;

/// The leader ends a lease early by one part in this many, because a follower's clock may run faster than its own.
const CLOCK_DRIFT_DIVISOR: u32 = 100;

/// When, and in which term, a leader sent a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct SentAt {
    /// The leader's term.
    pub(crate) term: u64,
    pub(crate) at: Instant,
}

/// The latest confirmation from each follower.
pub(crate) struct FollowerContact {
    node: u64,
    followers: Mutex<BTreeMap<u64, Follower>>,
    /// The voter sets, for the clients, which cannot read openraft's state.
    voters: Mutex<Vec<BTreeSet<u64>>>,
}

#[derive(Default)]
struct Follower {
    /// The send time of the latest request that it responded to.
    latest: Option<SentAt>,
    /// When its latest response arrived, even if that granted no lease.
    reached_at: Option<Instant>,
    /// The term of its longest lease, and when that lease ends.
    lease: (u64, Instant),
    /// Requests that were sent before this grant no lease.
    revoked_at: Instant,
    /// The term in which it last acknowledged entries, and the highest index in that term.
    acknowledged: Option<(u64, u64)>,
    /// Entries that it has reported as present in its log, the later one first.
    log_ends: [Option<LogId>; 2],
    /// When it last reported an open replication stream.
    last_receiving: Instant,
    /// The first and the last of the transfers in a row that broke although it responded to heartbeats.
    broken_transfers: Option<(SentAt, Instant)>,
}

impl Follower {
    fn grants_lease(&self, term: u64, now: Instant) -> bool {
        self.lease.0 == term && self.lease.1 > now
    }
}

/// Returns whether `counts` holds for a majority of each voter set.
pub(crate) fn is_quorum(voters: &[BTreeSet<u64>], counts: impl Fn(u64) -> bool) -> bool {
    voters.iter().all(|voters| voters.iter().filter(|id| counts(**id)).count() > voters.len() / 2)
}

impl FollowerContact {
    /// Creates the tracker for `node`, which has no followers yet.
    pub(crate) fn new(node: u64) -> Self {
        Self { node, followers: Mutex::default(), voters: Mutex::default() }
    }

    fn update<T>(&self, follower: u64, change: impl FnOnce(&mut Follower) -> T) -> T {
        change(self.followers.lock().entry(follower).or_default())
    }

    /// Records that `follower` responded to the request sent at `sent`, knew of no newer leader, and granted `lease`.
    pub(crate) fn record_response(&self, follower: u64, sent: SentAt, lease: Duration) {
        self.update(follower, |known| {
            known.latest = known.latest.max(Some(sent));
            if sent.at >= known.revoked_at {
                known.lease = known.lease.max((sent.term, sent.at + (lease - lease / CLOCK_DRIFT_DIVISOR)));
            }
        });
    }

    /// Sets the voters that [`Self::reached_quorum_within`] counts.
    pub(crate) fn set_voters(&self, voters: Vec<BTreeSet<u64>>) {
        *self.voters.lock() = voters;
    }

    /// Calls `read` with the voter sets.
    pub(crate) fn with_voters<T>(&self, read: impl FnOnce(&[BTreeSet<u64>]) -> T) -> T {
        read(&self.voters.lock())
    }

    /// Records that a response from `follower` has arrived.
    pub(crate) fn record_reached(&self, follower: u64, now: Instant) {
        self.update(follower, |known| known.reached_at = Some(now));
    }

    /// Returns whether responses from a quorum have arrived in the `period` before `now`.
    pub(crate) fn reached_quorum_within(&self, period: Duration, now: Instant) -> bool {
        self.holds_for_quorum(&self.voters.lock(), |known| known.reached_at.is_some_and(|at| now.since(at) < period))
    }

    /// Gives up the leases that were requested from `follower` before `now`, because a connection to it was reset or
    /// refused. The follower may take the same signs for this node's exit.
    pub(crate) fn revoke_lease(&self, follower: u64, now: Instant) {
        self.update(follower, |known| {
            known.revoked_at = known.revoked_at.max(now);
            known.lease.1 = known.lease.1.min(now);
        });
    }

    /// Records which entries `follower` says it has and, if it has an open replication stream, the current time.
    pub(crate) fn record_report(&self, follower: u64, log_ends: [Option<LogId>; 2], receiving_at: Option<Instant>) {
        self.update(follower, |known| {
            known.log_ends = log_ends;
            known.last_receiving = receiving_at.unwrap_or(known.last_receiving);
        });
    }

    /// Returns the entries of the follower's latest report, once.
    pub(crate) fn take_log_ends(&self, follower: u64) -> [Option<LogId>; 2] {
        self.update(follower, |known| std::mem::take(&mut known.log_ends))
    }

    /// Returns when `follower` last reported an open replication stream.
    pub(crate) fn last_receiving(&self, follower: u64) -> Instant {
        self.followers.lock().get(&follower).map(|known| known.last_receiving).unwrap_or_default()
    }

    /// Records that `follower` acknowledged the entries up to `index` in `term`.
    pub(crate) fn record_acknowledged(&self, follower: u64, term: u64, index: u64) {
        self.update(follower, |known| {
            if known.acknowledged < Some((term, index)) {
                known.acknowledged = Some((term, index));
                known.broken_transfers = None;
            }
        });
    }

    /// Records that a stream to `follower` broke or stalled before it had acknowledged all entries.
    pub(crate) fn record_broken_transfer(&self, follower: u64, now: Instant) {
        self.update(follower, |known| {
            let (term, lease_end) = known.lease;
            let first = known.broken_transfers.map(|(first, _)| first).filter(|first| first.term == term);
            known.broken_transfers = (lease_end > now).then(|| (first.unwrap_or(SentAt { term, at: now }), now));
        });
    }

    /// Returns whether the transfers to a whole quorum of followers have kept breaking for `timeout` in `term`.
    pub(crate) fn cannot_replicate(&self, voters: &[BTreeSet<u64>], term: u64, timeout: Duration) -> bool {
        let followers = self.followers.lock();
        is_quorum(voters, |id| {
            let broken = followers.get(&id).and_then(|known| known.broken_transfers);
            broken.is_some_and(|(first, last)| first.term == term && last.since(first.at) >= timeout)
        })
    }

    /// Returns the highest index that `follower` acknowledged in `term`.
    pub(crate) fn acknowledged(&self, follower: u64, term: u64) -> Option<u64> {
        let (acknowledged_term, index) = self.followers.lock().get(&follower)?.acknowledged?;
        (acknowledged_term == term).then_some(index)
    }

    /// Returns whether `follower` responded to a request sent at `since` or later.
    pub(crate) fn responded_since(&self, follower: u64, since: Instant) -> bool {
        self.followers.lock().get(&follower).and_then(|known| known.latest).is_some_and(|sent| sent.at >= since)
    }

    /// Returns whether a quorum has granted leases in `term` that last beyond `now`.
    pub(crate) fn has_lease(&self, voters: &[BTreeSet<u64>], term: u64, now: Instant) -> bool {
        self.holds_for_quorum(voters, |known| known.grants_lease(term, now))
    }

    /// Like [`Self::has_lease`], but counts only the followers that would keep their promise after a restart. One that
    /// has acknowledged an entry has this leader's vote on its disk.
    pub(crate) fn has_durable_lease(&self, voters: &[BTreeSet<u64>], term: u64, now: Instant) -> bool {
        self.holds_for_quorum(voters, |known| {
            known.grants_lease(term, now) && known.acknowledged.is_some_and(|(acknowledged, _)| acknowledged == term)
        })
    }

    /// This node counts as part of the quorum.
    fn holds_for_quorum(&self, voters: &[BTreeSet<u64>], holds: impl Fn(&Follower) -> bool) -> bool {
        let followers = self.followers.lock();
        is_quorum(voters, |id| id == self.node || followers.get(&id).is_some_and(&holds))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(term: u64, at: u64) -> SentAt {
        SentAt { term, at: Instant::from_nanos(at) }
    }

    #[test]
    fn a_quorum_needs_a_majority_of_each_voter_set() {
        let contact = FollowerContact::new(1);
        let has_lease = |voters: &[BTreeSet<u64>]| contact.has_lease(voters, 1, Instant::from_nanos(9));
        let five = || BTreeSet::from([1, 2, 3, 4, 5]);
        assert!(has_lease(&[BTreeSet::from([1])]), "a single voter is its own quorum");

        contact.record_response(2, sent(1, 7), Duration::from_nanos(10));
        assert!(!has_lease(&[five()]), "two of five is not a quorum");

        contact.record_response(3, sent(1, 8), Duration::from_nanos(10));
        assert!(has_lease(&[five()]));
        assert!(!has_lease(&[five(), BTreeSet::from([1, 6, 7])]), "none of the added voters responded");
        assert!(!has_lease(&[BTreeSet::from([2, 4])]), "a leader that is not a voter does not count");
    }

    #[test]
    fn broken_transfers_count_only_while_heartbeats_pass_and_no_entry_does() {
        let contact = FollowerContact::new(1);
        let cannot_replicate =
            |term| contact.cannot_replicate(&[BTreeSet::from([1, 2, 3])], term, Duration::from_nanos(10));
        let fail = |follower, at| contact.record_broken_transfer(follower, Instant::from_nanos(at));
        for follower in [2, 3] {
            contact.record_response(follower, sent(1, 0), Duration::from_nanos(100));
            contact.record_acknowledged(follower, 1, 7);
            fail(follower, 1);
        }
        fail(2, 11);
        fail(3, 10);
        assert!(!cannot_replicate(1), "one follower alone could elect no other leader");
        contact.record_acknowledged(3, 1, 7);
        fail(3, 11);
        assert!(cannot_replicate(1) && !cannot_replicate(2));
        contact.record_acknowledged(3, 1, 8);
        fail(3, 30);
        assert!(!cannot_replicate(1), "an entry has arrived");
        fail(3, 100);
        assert!(!cannot_replicate(1), "the follower no longer responds");
    }

    #[test]
    fn a_lease_lasts_as_long_as_it_was_granted_for() {
        let contact = FollowerContact::new(1);
        let three = [BTreeSet::from([1, 2, 3])];
        contact.record_response(2, sent(1, 10), Duration::from_nanos(20));
        contact.record_response(2, sent(1, 11), Duration::from_nanos(5));
        assert!(contact.has_lease(&three, 1, Instant::from_nanos(29)), "a shorter lease does not cut a longer one");
        assert!(!contact.has_lease(&three, 1, Instant::from_nanos(30)));
        assert!(!contact.has_lease(&three, 2, Instant::from_nanos(12)));
    }

    #[test]
    fn a_lease_leaves_a_margin_for_clock_drift_and_ends_with_the_connection() {
        let contact = FollowerContact::new(1);
        let has_lease = |at| contact.has_lease(&[BTreeSet::from([1, 2, 3])], 1, Instant::from_nanos(at));
        let lease = Duration::from_nanos(1000);
        contact.record_response(2, sent(1, 0), lease);
        assert!(has_lease(989) && !has_lease(990));

        contact.revoke_lease(2, Instant::from_nanos(100));
        contact.record_response(2, sent(1, 99), lease);
        assert!(!has_lease(101), "that response was already in transit");

        contact.record_response(2, sent(1, 101), lease);
        assert!(has_lease(102));
    }

    #[test]
    fn a_late_response_does_not_undo_a_newer_one() {
        let contact = FollowerContact::new(1);
        contact.record_response(2, sent(1, 9), Duration::ZERO);
        contact.record_response(2, sent(1, 5), Duration::ZERO);

        assert!(contact.responded_since(2, sent(1, 9).at));
        assert!(!contact.responded_since(2, sent(1, 10).at));
        assert!(!contact.responded_since(3, sent(1, 0).at));
    }
}
