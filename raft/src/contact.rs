//! Tracks when each follower last confirmed this node as its leader.
//!
//! A leader's lease starts when it sent the requests that a quorum responded to. openraft tracks these times too, but
//! it matches a response to a request by the last entry in the response. A response to a request sent before a process
//! freeze can then be matched to an empty request sent after it, and the frozen leader would wrongly renew its lease.
//! Here every response is matched to its own request.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_runtime::Instant;
use parking_lot::Mutex;

/// When, and in which term, a leader sent a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SentAt {
    /// The leader's term.
    pub(crate) term: u64,
    pub(crate) at: Instant,
}

/// The latest confirmation from each follower; see the module documentation.
pub(crate) struct FollowerContact {
    node: u64,
    /// For each follower, the send time of the latest request that it acknowledged.
    latest: Mutex<BTreeMap<u64, SentAt>>,
    /// For each follower, the term in which it last acknowledged entries, and the highest index in that term.
    acknowledged: Mutex<BTreeMap<u64, (u64, u64)>>,
}

impl FollowerContact {
    /// Creates the tracker for `node`, which has no followers yet.
    pub(crate) fn new(node: u64) -> Self {
        Self { node, latest: Mutex::default(), acknowledged: Mutex::default() }
    }

    /// Records that `follower` responded to the request sent at `sent` and knew of no newer leader.
    pub(crate) fn record_response(&self, follower: u64, sent: SentAt) {
        let mut all = self.latest.lock();
        let latest = all.entry(follower).or_insert(sent);
        *latest = sent.max(*latest);
    }

    /// Records that `follower` acknowledged the entries up to `index` in `term`.
    pub(crate) fn record_acknowledged(&self, follower: u64, term: u64, index: u64) {
        let mut all = self.acknowledged.lock();
        let highest = all.entry(follower).or_default();
        *highest = (term, index).max(*highest);
    }

    /// Returns whether `follower` acknowledged the entry at `index` in `term`.
    pub(crate) fn has_acknowledged(&self, follower: u64, term: u64, index: u64) -> bool {
        self.acknowledged.lock().get(&follower).is_some_and(|highest| highest.0 == term && highest.1 >= index)
    }

    /// Returns whether `follower` responded to a request sent at `since` or later.
    pub(crate) fn responded_since(&self, follower: u64, since: Instant) -> bool {
        self.latest.lock().get(&follower).is_some_and(|sent| sent.at >= since)
    }

    /// Returns whether a majority of each voter set responded to a request sent at `since` or later in the same term.
    /// This node counts as having responded.
    pub(crate) fn has_quorum(&self, voters: &[BTreeSet<u64>], since: SentAt) -> bool {
        let latest = self.latest.lock();
        let confirmed = |id: &u64| {
            *id == self.node || latest.get(id).is_some_and(|sent| sent.term == since.term && sent.at >= since.at)
        };
        voters.iter().all(|voters| voters.iter().filter(|id| confirmed(id)).count() > voters.len() / 2)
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
        assert!(contact.has_quorum(&[BTreeSet::from([1])], sent(1, 9)), "a single voter is its own quorum");
        let five = BTreeSet::from([1, 2, 3, 4, 5]);
        contact.record_response(2, sent(1, 7));
        assert!(!contact.has_quorum(std::slice::from_ref(&five), sent(1, 7)), "two of five is not a quorum");
        contact.record_response(3, sent(1, 8));
        assert!(contact.has_quorum(std::slice::from_ref(&five), sent(1, 7)));
        assert!(!contact.has_quorum(std::slice::from_ref(&five), sent(1, 8)), "node 2 responded to an earlier request");
        assert!(
            !contact.has_quorum(&[five, BTreeSet::from([1, 6, 7])], sent(1, 7)),
            "none of the added voters responded"
        );
        assert!(
            !contact.has_quorum(&[BTreeSet::from([2, 4])], sent(1, 7)),
            "a leader that is not a voter does not count"
        );
    }

    #[test]
    fn responses_count_only_in_their_term_and_never_move_back() {
        let contact = FollowerContact::new(1);
        let three = [BTreeSet::from([1, 2, 3])];
        contact.record_response(2, sent(1, 9));
        contact.record_response(2, sent(1, 5));
        assert!(contact.has_quorum(&three, sent(1, 9)), "a late response does not undo a newer one");
        assert!(
            contact.responded_since(2, sent(1, 9).at)
                && !contact.responded_since(2, sent(1, 10).at)
                && !contact.responded_since(3, sent(1, 0).at)
        );
        assert!(!contact.has_quorum(&three, sent(3, 8)), "the response was from term 1");
        contact.record_response(2, sent(3, 10));
        assert!(contact.has_quorum(&three, sent(3, 10)) && !contact.has_quorum(&three, sent(1, 9)));
    }
}
