//! Channels and their figures.

use serde::{Deserialize, Serialize};

use crate::{ChannelKind, Sample};

/// Selects, sorts and pages channels.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ChannelQuery {
    /// Only channels of this kind.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub kind: Option<ChannelKind>,
    /// Only channels whose name contains this text, ignoring case.
    pub search: Option<String>,
    /// Only queues that hold dead letters.
    pub dead_letters: bool,
    /// The order of the list.
    #[cfg_attr(feature = "openapi", param(inline))]
    pub sort: ChannelOrder,
    /// The max number of items: 100 by default, at most 1000.
    pub limit: Option<usize>,
    /// The `next` of the previous page.
    pub cursor: Option<String>,
}

/// The order of a channel list. Ties are sorted by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum ChannelOrder {
    /// By name.
    #[default]
    Name,
    /// Queues by the age of their oldest message, the oldest first, and then all other channels.
    Oldest,
    /// The most messages first.
    Messages,
    /// The largest first, by `bytes`.
    Bytes,
}

/// A channel and its current figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Channel {
    /// The kind.
    pub kind: ChannelKind,
    /// The name.
    pub name: String,
    /// Queue messages that wait for a consumer, or the number of stored events.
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
    /// The size of the stored messages before compression.
    pub bytes: u64,
    /// Their size in the log of each node.
    pub stored_bytes: u64,
    /// The size of the stored events that are in the bucket instead.
    #[serde(default)]
    pub offloaded_bytes: u64,
    /// The size of those that are not compressed yet.
    pub unpacked_bytes: u64,
    /// When the oldest message was stored, in RFC 3339.
    pub oldest_at: Option<String>,
    /// Connected consumers or subscribers.
    pub consumers: u64,
    /// Whether this is a queue that holds dead letters.
    pub dead_letters: bool,
    /// How many of the queue's messages are dead letters, including those in flight.
    #[serde(default)]
    pub dead_letter_count: u64,
    /// Whether this is a queue whose deliveries are paused.
    #[serde(default)]
    pub paused: bool,
    /// How many keys of the queue are paused.
    #[serde(default)]
    pub paused_keys: u64,
    /// Until when a consumer has postponed the whole queue, in RFC 3339.
    pub wait_until: Option<String>,
    /// Whether the channel mirrors a topic of another cluster, and so rejects every other writer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub mirror: bool,
    /// Counters since the channel was created.
    pub totals: ChannelTotals,
}

/// The counters of a channel. Those of events, commands and queries start over when a node restarts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChannelTotals {
    /// Messages sent.
    pub sent: u64,
    /// Messages settled, or delivered to subscribers. What Kafka consumers fetch from a node counts until it restarts.
    pub delivered: u64,
    /// Messages that were returned for another delivery.
    pub redelivered: u64,
    /// Messages that were moved to a dead-letter queue.
    pub dead_lettered: u64,
    /// Messages that expired, or stored events that retention removed.
    pub expired: u64,
    /// Stored events that compaction removed.
    #[serde(default)]
    pub compacted: u64,
    /// Events that a slow subscriber missed.
    pub dropped: u64,
}

/// Everything about one channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChannelDetails {
    /// The same figures as in the list.
    #[serde(flatten)]
    pub channel: Channel,
    /// Identifies a stored channel and what it holds now. An action that is given this reaches nothing else.
    pub as_of: Option<String>,
    /// The topic, if the channel is one of its partitions. Such a channel can be neither sent to nor deleted.
    pub partition_of: Option<String>,
    /// The sequence of the oldest message.
    pub first_sequence: Option<u64>,
    /// The sequence of the newest message.
    pub last_sequence: Option<u64>,
    /// For a compacted channel, what identifies the events of which the last one is kept: `key` for the keys of Kafka
    /// records, or `tags.NAME`.
    pub compacted_by: Option<String>,
    /// The limits and rule settings that apply to the channel.
    pub settings: Vec<ChannelSetting>,
    /// What an AMQP client or an import has declared about a queue.
    pub declaration: Option<crate::QueueDeclaration>,
    /// Of the first 1000 bindings to a queue, those from exchanges that the caller may see.
    #[serde(default)]
    pub exchange_bindings: Vec<crate::ExchangeBinding>,
    /// The connected clients that consume from the channel. Empty unless the caller is an admin.
    pub clients: Vec<ChannelClient>,
    /// Up to an hour of samples, the oldest first. Only the 100 busiest channels have them.
    pub history: Vec<Sample>,
    /// Whether the caller may read the channel's messages.
    pub can_read: bool,
    /// Whether the caller may send to, purge or delete the channel.
    pub can_write: bool,
    /// Whether the caller may send and import messages.
    #[serde(default)]
    pub can_send: bool,
    /// The broker's clock, in RFC 3339. Compute ages from this.
    pub now: String,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
    /// The names of the nodes that did not respond.
    pub missing: Vec<String>,
}

/// A limit or a rule's setting that applies to a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChannelSetting {
    /// The name of the setting, such as `maxAge`.
    pub name: String,
    /// The value, as it is written in a configuration file. One with several parts, such as `backoff`, is JSON.
    pub value: String,
    /// The configuration key that sets it, or `rule PATTERN` for a channel rule.
    pub rule: String,
    /// The pattern of the channel rule that sets it, or null if a configuration key does.
    pub pattern: Option<String>,
}

/// The settings that apply to a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChannelSettings {
    /// Those from rules, the most specific rule first, and then those from configuration keys.
    pub items: Vec<ChannelSetting>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
}

/// A client that consumes from a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ChannelClient {
    /// The client id.
    pub client_id: String,
    /// The name of the node that it is connected to.
    pub node: String,
    /// The messages of this channel that it has received and not settled.
    pub in_flight: u64,
}

/// Selects whose backlog is counted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct BacklogQuery {
    /// The consumer group of stored events whose lag is wanted.
    pub group: Option<String>,
}

/// The work that is left in a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Backlog {
    /// A queue's unsettled messages, except those that a limit, a wait or the pause of a key holds back, or the lag of a
    /// group. Messages in flight count. 0 for an unknown channel.
    pub backlog: u64,
}
