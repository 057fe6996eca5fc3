//! All limits of the core, in one place. They bound what the state may hold and do not depend on a node's memory. Any
//! limit that differs between nodes must be enforced before an operation is proposed, or the replicas would diverge.

/// Max length of a channel name, in bytes of UTF-8.
pub const MAX_NAME_BYTES: usize = 256;

/// Runs per block. A block is the unit that is shared, copied on write and written to the on-disk index.
pub const RUNS_PER_BLOCK: usize = 64;

/// Copies per block.
pub const COPIES_PER_BLOCK: usize = 64;

/// Timers per block.
pub const TIMERS_PER_BLOCK: usize = 64;

/// How many timers are kept sorted by due time, in addition to their blocks. The sorted set may grow to twice this size
/// before it is cut back.
pub const DUE_WINDOW_TIMERS: usize = 16_384;

/// How many queues can wait for memory for their delayed messages without holding up those of other queues.
pub const MAX_HELD_BACK_QUEUES: usize = 64;

/// Messages covered by one bitmap block.
pub const BITS_PER_BLOCK: u64 = 1024;

/// Max number of sequence ranges in one operation.
pub const MAX_SEQUENCE_RANGES: usize = 1 << 20;

/// Max number of messages in one `Move` or `Defer`.
pub const MAX_MOVE_ITEMS: usize = 4_096;

/// Max number of timers in one `Release`.
pub const MAX_RELEASE_TIMERS: usize = 1_024;

/// Max number of cursors in one events-store channel.
pub const MAX_CURSORS_PER_CHANNEL: usize = 100_000;

/// Max number of steps in one `Chain`.
pub const MAX_CHAIN_STEPS: usize = 64;

/// Max number of publishes or routes that one `AllOrNone` makes atomic.
pub const MAX_ATOMIC_PUBLISHES: u16 = 64;

/// Max number of queues in one `Route`.
pub const MAX_ROUTE_TARGETS: usize = 10_000;

/// The highest priority of a message. The lowest, and the default, is 0.
pub const MAX_PRIORITY: u8 = 127;

/// The highest priority that a rule gives, and the highest among the messages of one key.
pub const MAX_RULE_PRIORITY: u8 = 9;

/// Max length of the name of a channel's document.
pub const MAX_CHANNEL_DOCUMENT_NAME_BYTES: usize = 1 << 10;

/// Max size of a channel's document.
pub const MAX_CHANNEL_DOCUMENT_BYTES: usize = 4 << 10;

/// Max number of documents in one `PutDocuments`.
pub const MAX_PUT_DOCUMENTS: usize = 10_000;

/// Max size of one catalog document.
pub const MAX_DOCUMENT_BYTES: usize = 64 << 10;

/// Max number of catalog documents.
pub const MAX_DOCUMENTS: usize = 10_000;

/// Max total size of the names and contents of all catalog documents.
pub const MAX_CATALOG_BYTES: usize = 16 << 20;

/// By how many documents the cluster's own records may exceed [`MAX_DOCUMENTS`].
pub const RESERVED_DOCUMENTS: usize = 1_000;

/// By how much the cluster's own records may exceed [`MAX_CATALOG_BYTES`].
pub const RESERVED_CATALOG_BYTES: usize = 8 << 20;

/// Max size of the record of the backups, which has an entry for each backup in the bucket.
pub const MAX_BACKUP_RECORD_BYTES: usize = 2 << 20;

/// Max number of quotas.
pub const MAX_QUOTAS: usize = 100;

/// Max number of channel patterns in one quota.
pub const MAX_QUOTA_PATTERNS: usize = 16;

/// Max length of a quota's name.
pub const MAX_QUOTA_NAME_BYTES: usize = 30;

/// Max number of records in one `Append`. With its head, they must fit into one log entry.
pub const MAX_APPEND_RECORDS: usize = 60_000;

/// Max number of records in a producer's batch, which bounds the memory to decode it. From level 6, a batch may take
/// several `Append`s.
pub const MAX_BATCH_RECORDS: usize = 500_000;

/// Max size of the part of a batch that is stored whole. A run states it in 16 bits.
pub const MAX_BATCH_PART_BYTES: usize = u16::MAX as usize * BATCH_UNIT_BYTES;

/// The unit in which a run states that size.
pub(crate) const BATCH_UNIT_BYTES: usize = 64;

/// The highest offset that a mirror takes from its source. It leaves sequences for the records after the cutover.
pub const MAX_COPIED_OFFSET: u64 = 1 << 53;

/// The number of offsets that a mirror skips if it ends without its source, which may have assigned them.
pub const FAILOVER_GAP: u64 = 1_000_000_000_000;

/// The min number of sequences that a restore skips.
pub const MIN_RESTORE_GAP: u64 = 1_000_000_000;

/// The highest sequence that a restore skips to. Kafka's offsets are signed.
pub const MAX_SKIPPED_SEQUENCE: u64 = 1 << 62;

/// Max number of deleted idle channels whose next sequence is kept. Beyond it, all new channels start higher.
pub const MAX_KEPT_SEQUENCES: usize = 100_000;

/// Max number of partitions of a topic.
pub const MAX_PARTITIONS: u16 = 1_024;

/// Max number of parts of a pack.
pub const MAX_PACK_PARTS: u16 = 4_096;

/// Max number of packs that one rewrite replaces.
pub const MAX_REPLACED_PACKS: usize = 64;

/// Max number of deleted objects that one operation reports.
pub const MAX_FORGOTTEN_OBJECTS: usize = 256;

/// Max number of topics with a configuration of their own, each of which is a catalog document.
pub const MAX_TOPIC_DOCUMENTS: usize = 5_000;

/// Max number of producer states, one for each idempotent producer and partition. Beyond it, the oldest is evicted.
pub const MAX_PRODUCER_STATES: usize = 100_000;

/// How many of a producer's latest batches in a partition are recognized when they are sent again.
pub const PRODUCER_BATCHES_KEPT: usize = 5;

/// Max number of transactional ids. Beyond it, the one that has been idle longest is forgotten.
pub const MAX_TRANSACTIONAL_IDS: usize = 100_000;

/// Max number of open transactions.
pub const MAX_OPEN_TRANSACTIONS: usize = 10_000;

/// Max number of partitions that open transactions have written to, added up over all of them. Their producer states
/// are never evicted, so this leaves space for other producers.
pub const MAX_OPEN_PARTITIONS: usize = MAX_PRODUCER_STATES / 2;

/// Max number of sequence ranges of one transaction. A batch takes up to two, and none where it continues the last one.
pub const MAX_TRANSACTION_RANGES: usize = 100_000;

/// Max number of offsets of one transaction.
pub const MAX_TRANSACTION_OFFSETS: usize = 10_000;

/// How many of the topics of its last transaction a transactional id remembers.
pub const MAX_PROTECTING_TOPICS: usize = 16;

/// Max size of the metadata of a committed offset.
pub const MAX_COMMIT_METADATA_BYTES: usize = 4 << 10;

/// Max number of Kafka groups with members. Below protocol level 6, empty groups count too.
pub const MAX_GROUPS: usize = 10_000;

/// Max number of Kafka groups, including the empty ones.
pub const MAX_STORED_GROUPS: usize = 100_000;

/// Max number of members of a Kafka group.
pub const MAX_GROUP_MEMBERS: usize = 1_000;

/// Max size of a Kafka group's header, and of the part of a member that one snapshot record holds.
pub const MAX_GROUP_RECORD_BYTES: usize = 240 << 10;

/// Max size of what is stored about one member of a Kafka group.
pub const MAX_STORED_MEMBER_BYTES: usize = 2 << 20;

/// Max total size of all Kafka groups.
pub const MAX_GROUP_STATE_BYTES: usize = 256 << 20;

/// How many of an origin's latest batches have their results kept, so that a retry gets the same response.
pub const BATCHES_KEPT: usize = 4;

/// Entry indexes stay below this bound so that entry and part fit in one word.
pub const ENTRY_BOUND: u64 = 1 << 48;

/// Max size of a snapshot chunk.
pub const MAX_SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Max size of a record in a snapshot. A record that claims to be larger is corrupt.
pub const MAX_SNAPSHOT_RECORD_BYTES: usize = 256 << 10;

/// How much of the previous snapshot a walk over the referenced bodies reads ahead, for all channels together. It holds
/// at least one block for each channel.
pub const WALK_READ_AHEAD_BYTES: u64 = 4 << 20;

/// The limits that `apply` enforces by rejecting operations.
///
/// They must be equal on all nodes. A snapshot includes them, so a node that restores it continues with the same
/// limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Max number of channels of all kinds.
    pub channels: u64,
    /// Max number of origins whose batches are remembered. Beyond it, the origin that has been idle longest is evicted.
    pub origins: u64,
}

/// The initial [`Limits::channels`], which [`Operation::LimitChannels`](crate::Operation::LimitChannels) changes.
pub const MAX_CHANNELS: u64 = 100_000;

/// The default of [`Limits::origins`].
pub const MAX_ORIGINS: u64 = 256;

impl Default for Limits {
    fn default() -> Self {
        Self { channels: MAX_CHANNELS, origins: MAX_ORIGINS }
    }
}

/// Max number of changes of the clock offset that are remembered.
pub const MAX_CLOCK_CHANGES: usize = 16_384;
