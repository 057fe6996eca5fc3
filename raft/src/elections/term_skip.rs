//! Keeps a term from being used twice when data directories are restored from copies.
//!
//! Raft identifies an entry by its term, leader and index. A node on an old copy has forgotten the terms in which it
//! led since, and could lead one of them again with other entries. No node could tell those from the first ones. A node
//! that campaigns before it has heard from any leader therefore skips a random number of terms. That happens only after
//! a majority was down, and only once a pre-vote has succeeded, so it never disrupts a leader.

use std::collections::BTreeSet;
use std::sync::Arc;

use kubemq_runtime::Random;
use parking_lot::Mutex;

use crate::elections::contact::is_quorum;
use crate::types::Vote;

/// The max number of terms that are skipped, and so the odds against a reused term.
const MAX_SKIPPED_TERMS: u64 = 1 << 16;

/// The terms that a node must skip before its first election. Clones share their state. The default skips nothing.
#[derive(Clone, Default)]
pub(crate) struct TermSkip(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The highest term in which this node must not ask for votes.
    last_skipped: u64,
    /// This node's vote during the latest pre-vote, and the nodes that granted that pre-vote.
    grants: Option<(Vote, BTreeSet<u64>)>,
}

impl TermSkip {
    /// Creates the state of a node that starts with a log, in `term`.
    pub(crate) fn new(term: u64, random: &Random) -> Self {
        let last_skipped = term + 2 + random.below(MAX_SKIPPED_TERMS);
        Self(Arc::new(Mutex::new(State { last_skipped, grants: None })))
    }

    /// Records that this node has heard from a leader, and so knows the current term.
    pub(crate) fn cancel(&self) {
        *self.0.lock() = State::default();
    }

    /// Returns whether this node must not ask for votes in `term`.
    pub(crate) fn skips(&self, term: u64) -> bool {
        term <= self.0.lock().last_skipped
    }

    /// Records that `voter` granted a pre-vote while this node's vote was `own`. Returns whether that is news.
    pub(crate) fn record_grant(&self, own: Vote, voter: u64) -> bool {
        let grants = &mut self.0.lock().grants;
        grants.take_if(|(vote, _)| *vote != own);
        grants.get_or_insert((own, BTreeSet::new())).1.insert(voter)
    }

    /// Returns the term to skip to, if a quorum of `voters` would elect `node`, whose vote is `own`.
    pub(crate) fn due(&self, node: u64, own: Vote, voters: &[BTreeSet<u64>]) -> Option<u64> {
        let state = self.0.lock();
        let grants = state.grants.as_ref().filter(|(vote, _)| *vote == own);
        let would_win = is_quorum(voters, |id| id == node || grants.is_some_and(|(_, ids)| ids.contains(&id)));
        (would_win && own.leader_id.term < state.last_skipped).then_some(state.last_skipped)
    }
}
