//! Keeps a term from being used twice when data directories are restored from copies.
//!
//! Raft identifies an entry by its term, leader and index. A node on an old copy has forgotten the terms in which it
//! led since, and could lead one of them again with other entries. No node could tell those from the first ones. A node
//! that campaigns before it has heard from any leader therefore skips a random number of terms. That happens only after
//! a majority was down, and only once a pre-vote has succeeded, so it never disrupts a leader.

use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::watch;

use crate::core::Engine;
use crate::machine::Shared;

/// The max number of terms that are skipped, and so the odds against a reused term.
const MAX_SKIPPED_TERMS: u64 = 1 << 16;
/// How often, and for how long, a node checks whether openraft has adopted the new term.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_POLLS: usize = 250;

/// See the module documentation. Clones share their state.
#[derive(Clone)]
pub(crate) struct TermSkip {
    shared: Arc<Shared>,
    /// The term to skip to. It is 0 for a node that starts without a log, which has nothing to forget.
    target: u64,
    has_skipped: watch::Sender<bool>,
}

impl TermSkip {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let stored = shared.log.state();
        let skipped = || 2 + shared.runtime.random.branch("term").below(MAX_SKIPPED_TERMS);
        let target = stored.last.map_or(0, |_| stored.vote.term + skipped());
        Self { shared, target, has_skipped: watch::channel(false).0 }
    }

    /// Returns the term to skip to, if this node must not ask for votes in `term`.
    pub(crate) fn instead_of(&self, term: u64) -> Option<u64> {
        let must_skip = term <= self.target && self.shared.leaders.last_contact().is_none();
        must_skip.then(|| self.has_skipped.send(true)).map(|_| self.target)
    }

    /// Campaigns again right after the skip, instead of after another election timeout.
    pub(crate) async fn campaign_after_skip(self, engine: Arc<dyn Engine>) {
        self.has_skipped.subscribe().wait_for(|has_skipped| *has_skipped).await.ok();
        for _ in 0..MAX_POLLS {
            if engine.status().term >= self.target {
                // This fails only if the node has stopped.
                engine.elect().await.ok();
                return;
            }
            self.shared.runtime.clock.sleep(POLL_INTERVAL).await;
        }
    }
}
