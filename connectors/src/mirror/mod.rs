//! The two ends of a binding with `keep_offsets`: a partitioned log, and the local topics that mirror it.

mod baseline;
mod encoded;

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
pub use kubemq_proto::kafka::Record;

pub use self::baseline::Baseline;
pub use self::encoded::EncodedRecords;
use crate::Failure;

/// A partition of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The topic's name.
    pub topic: String,
    /// The partition's number, starting at 0.
    pub number: i32,
}

/// A topic that the binding's settings select.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceTopic {
    /// Its name.
    pub name: String,
    /// An id that changes when the topic is recreated; empty if the source has none.
    pub id: String,
    /// The offsets of each partition, up to its first open transaction; `None` if its leader did not report them.
    pub partitions: Vec<Option<Range<i64>>>,
    /// Why it cannot be read.
    pub problem: Option<String>,
}

/// The next committed records of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// Where they are from.
    pub partition: Partition,
    /// The records, by ascending offset. There may be none.
    pub records: EncodedRecords,
    /// The offset up to which the partition has now been read; 0 if nothing was read before the problem.
    pub next_offset: i64,
    /// Why reading failed there. Later batches may lack records until the partition is assigned again.
    pub problem: Option<String>,
}

/// Reads partitions from given offsets. After a call has failed, the reader must be replaced.
#[async_trait]
pub trait LogReader: Send + Sync + 'static {
    /// Describes the selected topics. Only this call may overlap with others.
    async fn topics(&self) -> Result<Vec<SourceTopic>, Failure>;

    /// Starts to read partitions at these offsets.
    async fn assign(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure>;

    /// Stops reading partitions. They may be assigned again after the next call of [`topics`](Self::topics).
    async fn unassign(&self, partitions: Vec<Partition>) -> Result<(), Failure>;

    /// Returns a few megabytes in at most one batch for each partition, or nothing after a short wait. A partition also
    /// gets a batch whenever reading reaches its end.
    async fn read(&self) -> Result<Vec<Batch>, Failure>;

    /// Shows the copy's progress to the source's own tools, without waiting for the source.
    async fn publish_progress(&self, offsets: Vec<(Partition, i64)>) -> Result<(), Failure>;
}

/// The topics of the local broker that have `kubemq.mirror=true`.
#[async_trait]
pub trait Mirrors: Send + Sync + 'static {
    /// Returns the next offset of each partition, with every acknowledged copy applied. It fails for a topic that is
    /// not a mirror, or that the binding may not write.
    async fn ends(&self, topic: &str) -> Result<Vec<i64>, Failure>;

    /// Returns the last few records before the offset `end`, by ascending offset.
    async fn last_records(&self, partition: &Partition, end: i64) -> Result<Vec<Record>, Failure>;

    /// Returns the first records among `offsets`, by ascending offset. It is empty only if the mirror has none there.
    async fn first_records(&self, partition: &Partition, offsets: Range<i64>) -> Result<Vec<Record>, Failure>;

    /// Returns for how long the topic keeps a tombstone, if it is compacted.
    fn tombstone_ttl(&self, topic: &str) -> Option<Duration>;

    /// Records the first offset of each of the source's partitions. The mirror keeps the records from there on.
    async fn set_source_starts(&self, topic: &str, starts: Vec<i64>) -> Result<(), Failure>;

    /// Stores all records that the source has at `offsets`. It fails if the partition ends before those. After a
    /// failure, some of the first records may be stored.
    async fn copy(&self, partition: &Partition, offsets: Range<i64>, records: Vec<Record>) -> Result<(), Failure>;

    /// Moves the partition's end past offsets that the source has deleted. A new partition then starts there.
    async fn skip_deleted(&self, partition: &Partition, offsets: Range<i64>) -> Result<(), Failure>;
}
