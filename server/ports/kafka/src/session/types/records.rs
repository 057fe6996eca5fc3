//! Producing, fetching and searching for offsets.

use std::time::Duration;

use kubemq_broker::BatchCodec;
use kubemq_formats::batches::{MalformedBatch, NewBatch, ProducerSequence, WholeBatch};

use super::{Isolation, Record, TopicPartition};

/// The records of one partition in a produce request. If they fit into one log entry, they get consecutive
/// offsets or none is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProduceBatch {
    /// Where they go.
    pub to: TopicPartition,
    /// `None` unless the producer is idempotent.
    pub producer: Option<ProducerSequence>,
    /// Whether it joins the open transaction of its producer.
    pub is_transactional: bool,
    /// Whether such a batch begins a transaction if none is open, as it does in transaction version 2.
    pub may_begin: bool,
    /// The size of the batch as the client sent it, which `max.message.bytes` limits.
    pub wire_bytes: usize,
    /// How the client had compressed it.
    pub codec: Option<BatchCodec>,
    /// The decompressed records, with absolute timestamps. Their offsets are ignored.
    pub records: Vec<Record>,
    /// The batch as it was sent. If it is set, `records` are ignored.
    pub whole: Option<NewBatch>,
}

impl ProduceBatch {
    /// Returns the number of records.
    #[must_use]
    pub fn count(&self) -> usize {
        self.whole.as_ref().map_or(self.records.len(), |whole| whole.batch.count().into())
    }

    pub(crate) fn has_keyless(&self) -> bool {
        match &self.whole {
            Some(whole) => whole.has_keyless,
            None => self.records.iter().any(|record| record.key.is_none()),
        }
    }
}

/// All records that the source of a mirror has among the offsets `from..next` of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyBatch {
    /// Where they go.
    pub to: TopicPartition,
    /// The `next` of the batch before, or the mirror's end.
    pub from: i64,
    /// The records by ascending offset. There may be gaps, or no records at all.
    pub records: Vec<Record>,
    /// The offset at which the copy continues.
    pub next: i64,
    /// The source's first offset. A partition whose end is still 0 starts there.
    pub log_start: i64,
}

/// A batch that was stored, now or by an earlier attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The offset of its first record, or -1 if its records do not have consecutive offsets.
    pub base_offset: i64,
    /// The timestamp of its records, if the topic has `message.timestamp.type=LogAppendTime`.
    pub log_append_time: Option<i64>,
    /// The partition's first offset.
    pub log_start_offset: i64,
}

/// A fetch from several partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchRequest {
    /// The partitions, which are served in this order.
    pub partitions: Vec<FetchPartition>,
    /// How long to wait for `min_bytes`.
    pub max_wait: Duration,
    /// The size at which the fetch stops waiting.
    pub min_bytes: u64,
    /// The max size of all records. The first record may exceed it.
    pub max_bytes: u64,
    /// Whether it reads the records of open transactions.
    pub isolation: Isolation,
}

/// One partition of a fetch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchPartition {
    /// The partition.
    pub from: TopicPartition,
    /// The offset of the first record.
    pub offset: i64,
    /// The max size of its records. The first record of the whole fetch may exceed it.
    pub max_bytes: u64,
    /// The leader epoch that the client takes for the current one.
    pub known_epoch: Option<i32>,
}

/// What a fetch read from one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FetchedPartition {
    /// The partition's next offset.
    pub high_watermark: i64,
    /// The offset of the first record of the oldest open transaction, or else the next offset.
    pub last_stable_offset: i64,
    /// The partition's first offset.
    pub log_start_offset: i64,
    /// The leader epoch that the records carry, however old they are. A consumer uses it only to check its position, and
    /// a position that it reached in this epoch is valid up to this epoch's end.
    pub leader_epoch: i32,
    /// The records, by ascending offset. There is a gap where records were aborted or compacted, or where no node can
    /// read one.
    pub records: Vec<Record>,
    /// Further records, in batches that were not decoded, by ascending offset. They may lie between the others.
    pub batches: Vec<FetchedBatch>,
    /// The offset at which the consumer continues. If it is beyond the requested offset, the response needs a batch
    /// whose last offset is just before it, even without records.
    pub next_offset: i64,
    /// Whether a gap may be that of an aborted transaction, so that the consumer can be expected to know abort markers.
    pub has_aborts: bool,
    /// Whether the topic has `message.timestamp.type=LogAppendTime`.
    pub is_log_append_time: bool,
    /// The codec with which the records may be compressed.
    pub codec: Option<BatchCodec>,
    /// Whether the topic's `compression.type` names that codec. Otherwise it is that of the producers.
    pub topic_sets_codec: bool,
}

impl FetchedPartition {
    /// Moves the records of the batches to the others.
    ///
    /// # Errors
    ///
    /// If a batch cannot be decoded.
    pub fn decoded(mut self) -> Result<Self, MalformedBatch> {
        for FetchedBatch { offset, batch } in std::mem::take(&mut self.batches) {
            let records = batch.records()?.into_iter();
            self.records.extend(records.map(|record| Record { offset: offset + record.offset, ..record }));
        }

        self.records.sort_by_key(|record| record.offset);
        Ok(self)
    }
}

/// Consecutive records as they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchedBatch {
    /// The offset of the first one.
    pub offset: i64,
    /// The records.
    pub batch: WholeBatch,
}

/// Which offset of a partition a client looks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetQuery {
    /// The first offset.
    Earliest,
    /// The next offset, or the last stable one for a consumer that reads only committed records.
    Latest,
    /// That of the first record with this timestamp or a later one.
    Time(i64),
    /// That of the first record with the greatest timestamp.
    MaxTimestamp,
}

/// The result of an [`OffsetQuery`], with Kafka's -1 for a value that does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset; -1 if no record matches the time.
    pub offset: i64,
    /// The timestamp of the record that matches the time, otherwise -1.
    pub timestamp: i64,
}
