//! The protocol levels, and the features that each added. A cluster uses a feature only once it has reached that level,
//! because until then a node of the previous release may be a member.
//!
//! Features up to [`MIN_LEVEL`] concern only the state machine: an old log must replay to the same state, with the same
//! rejections.

/// The level of a state that was never raised, at which every log starts.
pub const FIRST_LEVEL: u32 = 2;
/// The lowest level at which a cluster serves, and the lowest that a peer must support: that of the previous release.
pub const MIN_LEVEL: u32 = 8;
/// The highest level whose operations this program can apply.
pub const NEWEST_LEVEL: u32 = 9;

/// Something that nodes of older releases cannot do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Documents, and what is kept in them: the cluster id, schedules and the bindings of the API.
    Catalog,
    /// The channel of audit records.
    AuditTrail,
    /// Operations that are applied together.
    Chains,
    /// Moving or deleting a subscriber's offset.
    OffsetResets,
    /// Moving messages between queues for an operator.
    Redrives,
    /// What channel rules need: bounds, backoff, de-duplication, delivery order and cancellation.
    Rules,
    /// Delivering or canceling delayed messages.
    WorkControl,
    /// Messages that keep their cause and their queue's rules when they are dead-lettered or returned.
    Arrivals,
    /// Deleting a queue frees the keys of its delayed messages.
    DelayKeyCleanup,
    /// Kafka's topics, producers and groups.
    Kafka,
    /// A queue counts the messages that left it without an ack.
    UnprocessedCounts,
    /// An offset remembers where its subscriber asked to start.
    StartPositions,
    /// A Kafka batch keeps its codec and may have several parts.
    KafkaBatches,
    /// More Kafka groups are stored, and resets of their offsets are audited.
    KafkaGroupHistory,
    /// Retention by size for a topic that has grown from one partition.
    KafkaSplitTrims,
    /// Kafka's transactions.
    KafkaTransactions,
    /// Compressed and compacted events.
    Packs,
    /// The history of clock offsets, which keeps the timestamps of stored messages from changing.
    ClockHistory,
    /// The leader decides whether a send fits on the disks.
    Admission,
    /// A trim can end among aborted records, and a channel remembers the time of its last abort.
    GapTrims,
    /// Topics that keep the offsets of another cluster.
    Mirrors,
    /// Packs whose blocks are in a bucket, and the rule `offloadAfter`.
    Offloading,
    /// Quotas, and sends that are stored in order.
    Quotas,
    /// A Kafka batch is stored as one part, as its producer sent it.
    WholeBatches,
    /// A delayed message can be corrected, and jobs search Kafka records and pasted text as operators see them.
    Corrections,
    /// The rule `onReceiveLimit`, and a default dead-letter queue counts in the quotas of its queue.
    DefaultDeadLetters,
    /// A channel that is deleted for being idle keeps its next sequence.
    KeptSequences,
    /// The next owner of a binding subscribes before the current one stops.
    BindingHandover,
    /// The settings of bindings that name allowed hosts and ignored fields, and `retry_after`.
    BindingLists,
    /// A skip that names its message, and a dry run of one.
    NamedSkips,
    /// A binding from the API has a URL with a path in a secret property.
    UrlPaths,
    /// A topic that is created again gets a new leader epoch.
    TopicEpochs,
    /// Each Kafka transaction ends with a new producer epoch.
    TransactionEpochs,
    /// A group member's unread events go to the other members when its connection breaks.
    GroupRewinds,
    /// A mirror knows where its source starts, and keeps the records from there on.
    SourceStarts,
    /// Requests for backups, reserved catalog space, and the deletion of objects behind those that a backup needs.
    BackupInventory,
    /// Grants of user groups.
    UserGroups,
    /// A user's previous password stays valid until it is retired.
    PreviousPasswords,
    /// Keys of full length, their turns, limits and pauses, postponed messages, and leases.
    Jobs,
    /// The rule `uniqueBy`. Replacing a delayed message is no duplicate, and canceling it ends its de-duplication window.
    UniqueKeys,
    /// Rules that read the metadata instead of a tag.
    MetadataKeys,
    /// Exchanges, the documents of channels, routes, priorities above 9, and the causes *rejected* and *overflow*.
    Topology,
}

impl Feature {
    /// Returns the level that added this feature. It never changes after a release.
    #[must_use]
    pub const fn level(self) -> u32 {
        match self {
            Self::Catalog | Self::AuditTrail | Self::Chains | Self::OffsetResets | Self::Redrives => 3,
            Self::Rules => 4,
            Self::WorkControl | Self::Arrivals | Self::DelayKeyCleanup | Self::Kafka | Self::UnprocessedCounts => 5,
            Self::StartPositions
            | Self::KafkaBatches
            | Self::KafkaGroupHistory
            | Self::KafkaSplitTrims
            | Self::KafkaTransactions
            | Self::Packs => 6,
            Self::ClockHistory => 7,
            Self::Admission | Self::GapTrims | Self::Mirrors | Self::Offloading | Self::Quotas | Self::WholeBatches => {
                8
            }
            Self::DefaultDeadLetters
            | Self::Corrections
            | Self::KeptSequences
            | Self::BindingHandover
            | Self::BindingLists
            | Self::NamedSkips
            | Self::UrlPaths
            | Self::TopicEpochs
            | Self::TransactionEpochs
            | Self::SourceStarts
            | Self::GroupRewinds
            | Self::BackupInventory
            | Self::UniqueKeys
            | Self::MetadataKeys
            | Self::Topology
            | Self::UserGroups
            | Self::PreviousPasswords
            | Self::Jobs => 9,
        }
    }
}
