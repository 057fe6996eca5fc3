//! What is stored about topics. A topic is an events-store channel with its partitions, whichever protocol reads it.

mod compaction;
pub mod config;
mod epochs;

pub use self::compaction::{Compaction, KeySource};
pub use self::epochs::{EPOCH_PREFIX, LEADER_CHANGES};

/// Where a stored event is in its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordPosition {
    /// The number of the partition.
    pub partition: u16,
    /// The offset in that partition.
    pub offset: u64,
}
