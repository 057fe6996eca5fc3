//! Checks that this node's log agrees with each leader, before openraft sees the leader's requests.
//!
//! They can disagree only if a data directory was restored or copied. This node then rejects everything from that
//! leader: its applied entries are never truncated, and it does not count toward that leader's quorum. The caller
//! decides which side has to resync; see [`Node::mismatches`](crate::Node::mismatches).

use std::collections::BTreeMap;

use kubemq_runtime::Instant;
use kubemq_storage::LogId;
use parking_lot::Mutex;

use crate::error::PeerError;
use crate::history::History;

/// How many rejected leaders are remembered.
const MAX_REJECTED_LEADERS: usize = 64;

/// How this node's log disagrees with a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// This node has applied entries that differ from the leader's.
    #[error("its history differs from the leader's")]
    Diverged,
    /// This node lacks entries that it acknowledged to the leader.
    #[error("it has lost entries that it acknowledged")]
    LostEntries,
}

/// Compares the logs of leaders and candidates with this node's, and remembers a mismatch.
#[derive(Default)]
pub(crate) struct LeaderCheck(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// A copy of the state machine's history, so that checks do not wait while entries are applied.
    history: History,
    rejected: BTreeMap<u64, Mismatch>,
    /// When a leader's request was last accepted.
    last_contact: Option<Instant>,
}

impl LeaderCheck {
    pub(crate) fn set_history(&self, history: History) {
        self.0.lock().history = history;
    }

    pub(crate) fn history(&self) -> History {
        self.0.lock().history.clone()
    }

    /// Fails if `leader` has been rejected. A node that has lost entries rejects all leaders: it no longer votes, so it
    /// must resync instead of catching up with the next leader and appearing healthy.
    pub(crate) fn check(&self, leader: u64) -> Result<(), PeerError> {
        let rejected = &self.0.lock().rejected;
        let lost = || rejected.values().find(|mismatch| **mismatch == Mismatch::LostEntries);
        rejected.get(&leader).or_else(lost).map_or(Ok(()), |mismatch| Err(to_error(*mismatch)))
    }

    /// Rejects `leader` from now on, and returns the error for its current request.
    pub(crate) fn reject(&self, leader: u64, mismatch: Mismatch) -> PeerError {
        let rejected = &mut self.0.lock().rejected;
        if rejected.len() >= MAX_REJECTED_LEADERS {
            rejected.pop_first();
        }
        to_error(*rejected.entry(leader).or_insert(mismatch))
    }

    /// Fails for a candidate whose log certainly lacks an applied entry, although Raft would find it more up to date.
    pub(crate) fn check_candidate(&self, candidate: u64, last: Option<LogId>) -> Result<(), PeerError> {
        self.check(candidate)?;
        match (last, self.history().last()) {
            (Some(last), Some(applied)) if last > applied && last.index <= applied.index => {
                Err(to_error(Mismatch::Diverged))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the history of a leader's snapshot contradicts this node's.
    pub(crate) fn check_snapshot(&self, leader: u64, other: &History) -> Result<(), PeerError> {
        self.check(leader)?;
        let own = self.history();
        let differs = |one: &History, another: &History| another.last().is_some_and(|last| one.contradicts(last));
        if differs(&own, other) || differs(other, &own) { Err(self.reject(leader, Mismatch::Diverged)) } else { Ok(()) }
    }

    pub(crate) fn mismatches(&self) -> BTreeMap<u64, Mismatch> {
        self.0.lock().rejected.clone()
    }

    pub(crate) fn record_contact(&self, now: Instant) {
        self.0.lock().last_contact = Some(now);
    }

    pub(crate) fn last_contact(&self) -> Option<Instant> {
        self.0.lock().last_contact
    }
}

fn to_error(mismatch: Mismatch) -> PeerError {
    PeerError::Rejected(mismatch.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_entries_rule_out_every_leader_and_divergence_only_one() {
        let check = LeaderCheck::default();
        check.reject(1, Mismatch::Diverged);
        assert!(check.check(1).is_err() && check.check(2).is_ok());
        check.reject(3, Mismatch::LostEntries);
        assert!(check.check(2).is_err());
    }
}
