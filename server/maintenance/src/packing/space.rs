//! Whether the disk or the index runs out of space, which makes packing urgent.

use kubemq_replica::dispatch::SharedState;
use kubemq_replica::{IndexMemory, Proposer, Replica};
use kubemq_storage::log::Log;

/// The space on the disks and in the index.
pub(super) struct Space {
    log: Log,
    shared_state: SharedState,
    index_memory: IndexMemory,
    proposer: Proposer,
}

impl Space {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            log: replica.log().clone(),
            shared_state: replica.shared_state().clone(),
            index_memory: replica.status().index_memory().clone(),
            proposer: replica.proposer(),
        }
    }

    /// Returns whether sends are going to be rejected unless packing frees disk space or index memory.
    pub(super) fn is_short(&self) -> bool {
        self.is_short_of_disk() || self.is_short_of_index()
    }

    /// Returns whether the disk is nearly full, or soon will be.
    pub(super) fn is_short_of_disk(&self) -> bool {
        self.log.is_disk_low() || self.proposer.lacks_disk_space()
    }

    /// Returns whether half of the index's limit is taken by what cannot be evicted.
    pub(super) fn is_short_of_index(&self) -> bool {
        let resident = self.shared_state.read(|state| state.index_bytes().saturating_sub(state.sealed_bytes()));

        resident >= self.index_memory.max_bytes() / 2
    }
}
