//! Bindings, from files and from the API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::ChannelKind;

/// Where a binding, a rule or a schedule is defined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BindingOrigin {
    /// In a file. The API does not change it.
    #[default]
    File,
    /// By the API.
    Api,
}

/// A binding and its state in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    /// The name.
    pub name: String,
    /// The definition, as in a bindings file. The secrets of one from a file are masked.
    pub spec: BTreeMap<String, Value>,
    /// Where it is defined.
    pub source: BindingOrigin,
    /// The value for `If-Match`. Null for a binding from a file.
    pub revision: Option<u64>,
    /// Whether a definition by the API exists and is ignored, because a file has a binding of this name.
    pub shadowed: bool,
    /// Whether the caller may pause it, try it and skip its messages.
    #[serde(default)]
    pub can_control: bool,
    /// What it is doing.
    pub status: BindingStatus,
}

/// What a binding is doing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BindingStatus {
    /// The same state as in `GET /bindings`, such as `running`, `waiting`, `paused` or `idle`.
    pub state: String,
    /// Why it is not running, or its last error.
    pub error: Option<String>,
    /// Whether a failed message waits for its retry, and so can be skipped.
    #[serde(default)]
    pub blocked: bool,
    /// The names of the nodes that run it.
    pub nodes: Vec<String>,
    /// The kind of its source.
    pub source_kind: String,
    /// The kind of its target.
    pub target_kind: String,
    /// Calls of the target since the binding started on those nodes. A message counts once for each attempt.
    pub requests: u64,
    /// Messages that the target has accepted since then.
    #[serde(default)]
    pub delivered: u64,
    /// Failed calls of the target since then.
    pub errors: u64,
    /// Its dead letters that wait in its dead-letter queues.
    pub dead_letters: u64,
    /// Whether `deadLetters` may be too low, because the node has not read all of those queues yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dead_letters_partial: bool,
    /// Messages for which its transform had no output.
    #[serde(default)]
    pub dropped: u64,
    /// Messages in progress.
    pub in_flight: u64,
    /// With `keep_offsets`: how many offsets remain to be copied. It is absent while the source is not connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<u64>,
    /// With `keep_offsets`: the first 1,000 topics that cannot be copied, by name. It is known only while `lag` is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stuck_topics: Vec<String>,
    /// With `keep_offsets`: the first 1,000 topics that the binding retries after a temporary error, or whose keys it has yet
    /// to compare with the source. They need no operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_topics: Vec<String>,
    /// With `keep_offsets`: how many offsets the source deleted before they were copied, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missed_offsets: Option<u64>,
}

/// Creates or replaces a binding.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewBinding {
    /// The definition, as in a bindings file; `name` may be left out. Write secrets as `secret:NAME`.
    #[serde(default)]
    pub spec: BTreeMap<String, Value>,
    /// The definition as text in YAML, instead of `spec`. It may also be a bindings file that has one binding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yaml: Option<String>,
}

/// What a binding does with a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BindingChannelRole {
    /// It reads the channel.
    Source,
    /// It sends to the channel.
    Target,
    /// It puts the messages that it gives up on into the queue.
    DeadLetters,
    /// Its redriven dead letters wait in the queue, because its source is not one.
    Redriven,
}

/// A channel of this broker that a binding uses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BindingChannel {
    /// What the binding does with it.
    pub role: BindingChannelRole,
    /// The kind of the channel.
    pub kind: ChannelKind,
    /// The name of the channel. That of events, commands or queries may have wildcards.
    pub name: String,
    /// The unsettled messages of a queue, or the stored events that a source has not confirmed. Null for other
    /// channels, and while the queue or the offset does not exist.
    pub messages: Option<u64>,
}

/// The channels of this broker that a binding uses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BindingChannels {
    /// The channels.
    pub items: Vec<BindingChannel>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
}

/// A test request. The target really executes it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BindingTest {
    /// The request, as for `POST /bindings/request`: its `data` is decoded if it is valid Base64.
    // It is kept as it was written, because encoding it again could change numbers.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Value>))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Box<RawValue>>,
    /// Instead of `payload`: the request's data as text, which the target gets unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text: Option<String>,
    /// With `text`: the request's `method` and that operation's fields.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
}

/// One row for each binding on each node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BindingRows {
    /// The state and the masked configuration, as in `GET /bindings?scope=cluster`.
    pub list: Vec<Value>,
    /// The counters of the bindings that run, as in `GET /bindings/stats?scope=cluster`.
    pub stats: Vec<Value>,
}

/// Which messages to skip.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct SkipQuery {
    /// The max number of messages; 1 by default. A message is skipped only if it has failed, and the rest of the count
    /// is discarded once the target accepts one.
    pub count: Option<u32>,
    /// The `token` of a dry run. If that message no longer blocks the binding, nothing is skipped.
    pub token: Option<String>,
    /// Returns the message, but does not skip it.
    pub dry_run: bool,
}

/// The first message of a skip.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SkippedMessage {
    /// The id of the message.
    pub message_id: String,
    /// Why its last attempt failed.
    pub error: String,
    /// Names this message in a later request.
    #[serde(default)]
    pub token: String,
    /// The size of its body.
    #[serde(default)]
    pub size: u64,
    /// In a dry run, the first 1 KiB of its body as text, if the caller may read the binding's source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preview: Option<String>,
    /// What became of it.
    #[serde(default)]
    pub outcome: SkipOutcome,
}

/// What became of a message that was to be skipped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum SkipOutcome {
    /// It goes to the dead-letter queue.
    Skipped,
    /// An attempt was in progress, and the target accepted it.
    Delivered,
    /// The binding or its queue was paused or stopped first, so it stays in its source.
    Canceled,
    /// Nothing yet. Unless this is a dry run, it is skipped if its current or next attempt fails.
    #[default]
    Pending,
}
