//! The results of applying an entry, as plain data: an outcome for each operation, a response for each batch, and
//! effects for the caller to carry out. The error messages here are not meant for clients.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec::DecodeError;
use crate::cursors::SubscriberKey;
use crate::name::{ChannelId, Kind};
use crate::operation::{DropReason, ProducerEpoch};
use crate::quota::QuotaExceeded;
use crate::sequences::Sequences;

/// Why an operation was rejected and changed nothing. The earlier steps of a rejected chain stay applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// The bytes are not an operation that this version knows.
    #[error("the operation cannot be decoded")]
    Malformed,
    /// The channel name is empty, too long or not UTF-8.
    #[error("the channel name is not valid")]
    Name,
    /// The operation needs a new channel, but the channel limit has been reached.
    #[error("the channel limit has been reached")]
    TooManyChannels,
    /// Messages of this channel kind are not stored.
    #[error("channels of this kind do not store messages")]
    NotStored,
    /// The channel has reached its limit of cursors.
    #[error("the channel has too many subscribers")]
    TooManyCursors,
    /// The channel has run out of sequences, or the log has run out of indexes.
    #[error("the log has run out of sequence numbers or indexes")]
    Exhausted,
    /// A document has another revision than expected, or a guard of a chain does not hold.
    #[error("a concurrent change came first")]
    Conflict,
    /// The document is too large, or the catalog has reached a limit.
    #[error("the document is too large or the catalog is full")]
    CatalogFull,
    /// The message would take its queue past a bound.
    #[error("the queue is full")]
    QueueFull,
    /// The message would take its key past a bound.
    #[error("the queue is full for the message's key")]
    KeyFull,
    /// The operation would exceed a quota.
    #[error(transparent)]
    Quota(#[from] QuotaExceeded),
    /// The topic or the partition does not exist.
    #[error("the topic or partition does not exist")]
    UnknownPartition,
    /// The channel is a partition, which is written and deleted only through its topic.
    #[error("the channel is a partition of a topic")]
    IsPartition,
    /// The message would take the offset of a copy.
    #[error(
        "the topic is a mirror and accepts only copies from its source; write to the source, or end the mirror by \
         setting kubemq.mirror=false"
    )]
    IsMirror,
    /// A copy is for a topic that is not a mirror, or no longer.
    #[error("the topic is not a mirror: it was not created with kubemq.mirror=true, or its mirror was ended")]
    NotMirror,
    /// The topic cannot become a mirror, because it has assigned offsets.
    #[error("kubemq.mirror can be set only on a topic that never had records; delete the topic and create it again")]
    HasRecords,
    /// The topic already has this many partitions, or more.
    #[error("the number of partitions can only grow")]
    PartitionCount,
    /// The producer has stored a batch under a later epoch, or its transactional id has another one.
    #[error("the producer epoch is outdated")]
    StaleProducerEpoch,
    /// The batch is neither the producer's next one nor one of its latest.
    #[error("the batch does not follow the producer's previous one")]
    OutOfOrderSequence,
    /// Another group coordinator has started since the operation was proposed.
    #[error("the group coordinator has changed")]
    Fenced,
    /// A limit on Kafka groups or their members has been reached.
    #[error("a limit on Kafka groups has been reached")]
    GroupLimit,
    /// The group has Kafka members on the topic.
    #[error("the group has Kafka members on this topic; stop them first")]
    HasKafkaMembers,
    /// No transactional id has this producer id.
    #[error("the transactional id is unknown or has expired; initialize the producer again")]
    UnknownProducer,
    /// The producer has no open transaction, or its last one ended in the other way.
    #[error("the producer has no open transaction")]
    NoTransaction,
    /// A limit on transactions has been reached.
    #[error("the transaction has too many batches, partitions or offsets, or too many transactions are open")]
    TransactionLimit,
    /// A transactional producer's request may be a delayed copy of an earlier one.
    #[error("the connection is older than the producer's last request; retry")]
    OlderConnection,
    /// An open transaction has sent an offset of the group.
    #[error("an open Kafka transaction has sent an offset of this group; wait until it ends, or abort it")]
    OffsetPending,
    /// The leader found no disk space for the message.
    #[error("the disk is full")]
    NoSpace,
}

impl From<DecodeError> for OperationError {
    fn from(error: DecodeError) -> Self {
        match error {
            DecodeError::Name(_) => Self::Name,
            _ => Self::Malformed,
        }
    }
}

/// The result of one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A message was stored. For an `Append`, the first record of its batch, with its sequence in the partition.
    Stored {
        /// Its sequence.
        sequence: u64,
        /// Its store time, in nanoseconds.
        time: u64,
    },
    /// A delayed message was accepted.
    Scheduled {
        /// When it was accepted, in nanoseconds.
        time: u64,
        /// When it is due, in nanoseconds.
        due: u64,
    },
    /// A message with the same de-duplication key was accepted earlier, so nothing was stored.
    Duplicate {
        /// When that message was accepted, in nanoseconds.
        time: u64,
    },
    /// A `Route` was applied. Queues that do not exist are in none of the counts.
    Routed {
        /// Number of queues that stored or delayed the message, or have a duplicate of it.
        stored: u16,
        /// Number of those that have a duplicate.
        duplicates: u16,
        /// Number of queues that were at a bound, for all messages or for the key.
        full: u16,
        /// Has a bit for each of the first 64 queues that got no new message, starting with the lowest bit.
        unchanged: u64,
    },
    /// An `Ack`, `Drop` or `Cancel` was applied.
    Settled {
        /// Number of messages settled, excluding those that were already gone.
        count: u64,
    },
    /// A `Move` was applied.
    Moved {
        /// Number of messages moved, excluding those that were already gone.
        count: u64,
    },
    /// A `Purge` was applied.
    Purged {
        /// Number of messages purged.
        count: u64,
    },
    /// A `Release` was applied.
    Released {
        /// Number of delayed messages stored.
        count: u64,
    },
    /// The channel exists.
    Created {
        /// Its id.
        channel: ChannelId,
        /// Whether this operation created it.
        new: bool,
    },
    /// The channel no longer exists, or never did.
    Deleted {
        /// Whether it existed before this operation.
        existed: bool,
    },
    /// A `DeleteIfIdle` kept its channel because the channel is in use.
    Kept,
    /// An operation without a result was applied, such as a `Tick`, a `Defer` or a `Raise`.
    Recorded,
    /// A `Put` was applied.
    Written {
        /// The document's new revision; 0 if it was removed.
        revision: u64,
    },
    /// A `Trim` was applied.
    Trimmed {
        /// Number of events removed.
        count: u64,
    },
    /// The subscriber has a cursor.
    Opened {
        /// The channel.
        channel: ChannelId,
        /// The subscriber has received everything up to this sequence.
        after: u64,
    },
    /// A cursor was advanced or reset, or left alone because it was further ahead or of a later generation. For a
    /// `CopyRecords` that stored no record, `after` is the partition's next offset.
    Advanced {
        /// The subscriber has received everything up to this sequence; 0 if the channel no longer exists.
        after: u64,
    },
    /// A `RemoveStaleCursors` was applied, or a `ResetCursor` that removes its cursor.
    CursorsRemoved {
        /// Number of cursors removed.
        count: u64,
    },
    /// An `Append` repeats a batch of its producer, so nothing was stored.
    AlreadyAppended {
        /// The sequence of that batch's first record in the partition.
        sequence: u64,
        /// When it was stored, in nanoseconds.
        time: u64,
    },
    /// A `NewProducer` was applied.
    ProducerId {
        /// The new id.
        id: u64,
    },
    /// A transactional id was initialized.
    Initialized {
        /// Its producer.
        producer: ProducerEpoch,
    },
    /// The operation was rejected and changed nothing.
    Rejected(OperationError),
}

/// The result of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The batch was applied, now or earlier. There is one outcome per operation.
    Results(Arc<[Outcome]>),
    /// The batch was not applied, because earlier batches are missing or because it is a retry whose results are no
    /// longer kept.
    Gap {
        /// The batch number that this origin must send next.
        expected: u64,
    },
    /// The batch was not applied, because a later epoch of its node has been seen.
    Retired {
        /// That epoch.
        epoch: u64,
    },
}

/// A batch's result together with the batch's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchResponse {
    /// Node that the batch came from.
    pub origin: u64,
    /// Epoch of that node's process.
    pub epoch: u64,
    /// Number of the batch.
    pub number: u64,
    /// The batch's result.
    pub outcome: BatchOutcome,
}

/// The key of a block in the on-disk index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockKey {
    /// A block of runs.
    Runs {
        /// The channel.
        channel: ChannelId,
        /// First sequence in the block.
        first_sequence: u64,
    },
    /// A block of delayed messages.
    Timers {
        /// The time bucket in which they are due.
        bucket: u64,
        /// The body reference of the first message.
        first: u64,
    },
}

impl BlockKey {
    /// Encodes the key so that the blocks of one channel or bucket sort together and in order.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 17] {
        let (tag, high, low) = match self {
            Self::Runs { channel, first_sequence } => (b'r', channel.0, first_sequence),
            Self::Timers { bucket, first } => (b't', bucket, first),
        };
        let mut key = [0; 17];
        key[0] = tag;
        key[1..9].copy_from_slice(&high.to_be_bytes());
        key[9..].copy_from_slice(&low.to_be_bytes());
        key
    }
}

/// Something that the caller of `apply` must act on or know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A channel was created.
    Created {
        /// Its id.
        channel: ChannelId,
        /// Its kind.
        kind: Kind,
        /// Its name.
        name: Arc<str>,
    },
    /// Messages were stored, or their transaction has ended. Emitted once per channel per call of `apply`.
    Ready {
        /// The channel.
        channel: ChannelId,
    },
    /// Messages were removed: acked, moved, dropped, purged, trimmed or aborted.
    Settled {
        /// The channel.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Messages were removed from a queue without being processed.
    Lost {
        /// Name of the queue, which may have been deleted.
        queue: Arc<str>,
        /// Why they were removed.
        reason: DropReason,
        /// Number of messages, including delayed ones.
        count: u64,
    },
    /// Messages were leased. They are in flight until they are settled or their leases end.
    LeasesBegan {
        /// The queue.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Leases ended, and left their messages in the queue.
    LeasesEnded {
        /// The queue.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Sequences,
    },
    /// Postponed messages may be delivered earlier than was known.
    WaitsEnded {
        /// The queue.
        channel: ChannelId,
    },
    /// A channel was deleted with all its messages.
    Deleted {
        /// Its id.
        channel: ChannelId,
    },
    /// Documents of a channel were written or removed.
    DocumentsChanged {
        /// The channel.
        channel: ChannelId,
    },
    /// The set of channels with documents has changed: one got its first document, lost its last one, or was deleted.
    DeclarationsChanged,
    /// A cursor was reset or removed. Subscriptions that started before must end.
    CursorReset {
        /// The channel.
        channel: ChannelId,
    },
    /// A member of a group has lost events that were delivered to it. The group must get them again.
    GroupRewound {
        /// The channel.
        channel: ChannelId,
        /// The group.
        group: SubscriberKey,
        /// The last sequence that need not be delivered again.
        after: u64,
    },
    /// Delayed messages were accepted. Emitted once per call of `apply`.
    TimerSet {
        /// When the earliest of them is due, in nanoseconds.
        due: u64,
    },
    /// Messages with a TTL were stored in a queue that has declared arguments.
    Expiring {
        /// The queue.
        channel: ChannelId,
        /// The sequences of the messages.
        sequences: Range<u64>,
        /// When they expire, in nanoseconds.
        at: u64,
    },
    /// A block is full and will not change again. It should be written to the on-disk index.
    Sealed {
        /// Its key.
        key: BlockKey,
        /// Its bytes.
        block: Bytes,
    },
    /// A sealed block is no longer needed.
    Dropped {
        /// Its key.
        key: BlockKey,
    },
}

/// The results of one call of `apply`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct Applied {
    /// One response per batch, in order.
    pub responses: Vec<BatchResponse>,
    /// The effects for the caller to carry out.
    pub effects: Vec<Effect>,
}
