//! The state of the whole broker at a glance.

use serde::{Deserialize, Serialize};

use crate::{Backups, ChannelKind};

/// The state of the whole broker. Totals and history count only the channels that the caller may see.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Overview {
    /// The name of the node that responded.
    pub node: String,
    /// The name of the leader, or null if there is none.
    pub leader: Option<String>,
    /// The number of nodes; 1 for a standalone node.
    pub nodes: u64,
    /// The broker's clock, in RFC 3339. Compute ages from this.
    pub now: String,
    /// What needs attention, the most severe first.
    pub problems: Vec<Finding>,
    /// Current figures.
    pub totals: OverviewTotals,
    /// Up to an hour of samples, the oldest first. Empty if a policy limits what the caller sees.
    pub history: Vec<Sample>,
    /// The backups in the bucket, or null if none is scheduled and none was ever requested.
    pub backups: Option<Backups>,
    /// Whether the node has a bucket.
    #[serde(default)]
    pub has_bucket: bool,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
    /// The names of the nodes that did not respond.
    pub missing: Vec<String>,
}

/// Sums over all channels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct OverviewTotals {
    /// The number of channels.
    pub channels: u64,
    /// Queue messages that wait for a consumer.
    pub ready: u64,
    /// Queue messages that were delivered and are not settled yet.
    pub in_flight: u64,
    /// Queue messages that wait for their next delivery after a failed one. They do not count as `ready`.
    #[serde(default)]
    pub backing_off: u64,
    /// Queue messages that wait until an earlier one of their key is settled. They do not count as `ready`.
    #[serde(default)]
    pub behind_key: u64,
    /// Queue messages that a limit, a wait or the pause of a key holds back. They do not count as `ready`.
    #[serde(default)]
    pub limited: u64,
    /// Messages that are not due yet.
    pub delayed: u64,
    /// Messages in dead-letter queues. They also count as `ready`.
    pub dead_letters: u64,
    /// The size of the stored messages before compression.
    pub bytes: u64,
    /// Their size in the log of each node.
    pub stored_bytes: u64,
    /// The size of the stored events that are in the bucket instead.
    #[serde(default)]
    pub offloaded_bytes: u64,
    /// Connected consumers and subscribers.
    pub consumers: u64,
    /// Messages sent so far. The difference between two responses gives a live rate.
    pub sent: u64,
    /// Messages settled or delivered to subscribers so far.
    pub delivered: u64,
}

/// Rates and backlog during ten seconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Sample {
    /// The end of the interval, in RFC 3339.
    pub time: String,
    /// Messages sent per second.
    pub sent: f64,
    /// Messages settled or delivered to subscribers per second.
    pub delivered: f64,
    /// Unsettled queue messages.
    pub backlog: u64,
}

/// Something that needs attention.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// What kind of problem it is.
    pub code: FindingCode,
    /// How urgent it is.
    pub severity: Severity,
    /// One sentence that says what is wrong.
    pub summary: String,
    /// One sentence that says what to do.
    pub advice: String,
    /// The name of the channel, binding or node that it concerns.
    pub subject: Option<String>,
    /// The kind of the channel, if the subject is one.
    pub kind: Option<ChannelKind>,
    /// Set if it stands for this many problems that are not listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<u64>,
}

/// The kinds of problem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum FindingCode {
    /// No node leads, so nothing can be stored.
    #[default]
    NoLeader,
    /// A node does not respond or reports a problem. The subject is the node.
    UnhealthyNode,
    /// A disk is full or nearly so. The subject is the node.
    DiskFull,
    /// The wall clocks of two nodes differ by more than a second.
    ClocksDiffer,
    /// A certificate has expired, or expires within two weeks. The subject is the node.
    CertificateExpiring,
    /// The cluster was restored or started on hold, and has not been resumed.
    OnHold,
    /// The last attempt at a scheduled backup failed.
    BackupFailing,
    /// A scheduled backup should be complete by now.
    BackupLate,
    /// The bucket lacks something that a kept backup names.
    BackupIncomplete,
    /// The bucket lacks objects of the cluster's offloaded events.
    ObjectsMissing,
    /// Nodes differ in a setting that matters, or in their policy.
    SettingsDiffer,
    /// A node cannot load its changed configuration file, its policy or its keys. The subject is the node.
    ReloadFailed,
    /// A schedule has a step that cron cannot express, or the clock was set far back. The subject is the schedule.
    ScheduleWarning,
    /// A binding is not moving messages. The subject is the binding.
    BindingWaiting,
    /// A queue holds dead letters. The subject is the queue.
    DeadLetters,
    /// Messages wait in a queue that has no consumer. The subject is the queue.
    NoConsumers,
    /// Dead letters have waited for a minute to be forwarded to their exchange. The subject is the queue that holds them.
    ForwardingStuck,
    /// An operator has paused a queue. The subject is the queue.
    QueuePaused,
    /// Sends were rejected in the last minute. The subject is the channel.
    SendsRejected,
    /// Messages were dropped unprocessed in the last minute, or a mirror has missed offsets. The subject is the channel
    /// or the binding.
    MessagesDropped,
    /// Consumers have settled nothing for a minute, or hold one message unusually long. The subject is the queue.
    ConsumersStuck,
    /// The lag of a consumer group has grown over the last minute. The subject is the channel.
    GroupBehind,
    /// A schedule cannot send its ticks. The subject is the schedule.
    ScheduleWaiting,
    /// A job cannot go on. The subject is its queue.
    JobWaiting,
    /// Kafka groups or their offsets are near a limit.
    TooManyGroups,
    /// A quota is above 80% of its `maxBytes` or `maxChannels`. The subject is the quota.
    QuotaNearlyFull,
    /// A quota has delayed or rejected clients in the last minute. The subject is the quota.
    ClientsThrottled,
    /// The packing, compaction or offloading of stored events fails or lags. The subject is the channel.
    PackingBehind,
    /// Requests to the bucket fail, or a node has no bucket although events are offloaded.
    BucketFailing,
    /// The cluster may not write to its bucket, so it neither offloads events nor makes scheduled backups.
    BucketNotOwned,
    /// A topic that version 0.4.0 stored with `cleanup.policy=compact` keeps every value. The subject is the channel.
    CompactionUnconfirmed,
    /// A Kafka transaction has been open for 30 seconds, and readers cannot pass it. The subject is the topic.
    TransactionBlocking,
    /// A topic's configuration asks for a feature of Kafka that this broker lacks. The subject is the topic.
    TopicSettingIgnored,
    /// Retention deletes a channel's events before they are old enough to be offloaded.
    ExpiresBeforeOffload,
    /// A source accepts messages from anyone, although the broker authenticates. The subject is the binding.
    UnauthenticatedSource,
    /// A node has set aside a log that may hold messages that the cluster lacks. The subject is the node.
    DivergedData,
    /// A rule for a dead-letter queue has settings that dead letters are exempt from, and the subject is the queue.
    /// Or a rule in a file has settings that need an upgrade to be finalized.
    RuleCannotAct,
    /// A node's worker threads have been fully busy for ten seconds or more. The subject is the node.
    WorkersSaturated,
    /// Events are older than the default retention, and stay because an offset has not read them. The subject is the
    /// channel.
    RetentionHeld,
    /// A stored document cannot be read, so nothing acts on it. The subject is the document. Only admins get it.
    UnreadableDocument,
}

/// How urgent a problem is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Clients are affected now.
    #[default]
    Error,
    /// Clients may be affected later.
    Warning,
}
