//! What the tasks that evict, load and rebuild index blocks work on.

use kubemq_raft::Node as Raft;
use kubemq_runtime::{Clock, Random};

use crate::dispatch::SharedState;

/// Where index blocks come from, apart from the on-disk index.
#[derive(Clone)]
pub(crate) struct IndexSource {
    /// Holds the blocks that are in memory.
    pub(super) shared_state: SharedState,
    /// Its newest snapshot holds the evicted blocks.
    pub(super) raft: Raft,
    pub(super) clock: Clock,
    pub(super) random: Random,
}
