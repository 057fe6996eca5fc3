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

/// See the module documentation. Clones share their state. The default skips nothing.
#[derive(Clone, Default)]
pub(crate) struct TermSkip(Option<Arc<Skip>>);

struct Skip {
    shared: Arc<Shared>,
    /// The term to skip to.
    target: u64,
    is_done: watch::Sender<bool>,
}

impl TermSkip {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let stored = shared.log.state();
        // A node that starts without a log has nothing to forget.
        Self(stored.last.map(|_| {
            let target = stored.vote.term + 2 + shared.runtime.random.branch("term").below(MAX_SKIPPED_TERMS);
            Arc::new(Skip { shared, target, is_done: watch::channel(false).0 })
        }))
    }

    /// Returns the term to skip to, if this node must not ask for votes in `term`.
    pub(crate) fn instead_of(&self, term: u64) -> Option<u64> {
        let skip =
            self.0.as_ref().filter(|skip| term <= skip.target && skip.shared.leaders.last_contact().is_none())?;
        skip.is_done.send(true);
        Some(skip.target)
    }

    /// Campaigns again right after the skip, instead of after another election timeout.
    pub(crate) async fn campaign_after_skip(self, engine: Arc<dyn Engine>) {
        let Some(skip) = self.0 else { return };
        skip.is_done.subscribe().wait_for(|is_done| *is_done).await.ok();
        for _ in 0..MAX_POLLS {
            if engine.status().term >= skip.target {
                // This fails only if the node has stopped.
                engine.elect().await.ok();
                return;
            }
            skip.shared.runtime.clock.sleep(POLL_INTERVAL).await;
        }
    }
}
