//! Sending and browsing messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{ChannelKind, MessagePartition, Restriction};

/// Conditions that a message must all meet, at most 16. A key is `tags.NAME`, `id`, `metadata`, `origin`, `reason` or
/// `cause`. Its condition is a text, a list of texts, `{"prefix": TEXT}`, `{"exists": BOOLEAN}` or `{"not": CONDITION}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Filter(pub BTreeMap<String, Value>);

/// A message to send to a queue, or as an event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct NewMessage {
    /// The id. The broker generates one by default.
    pub id: Option<String>,
    /// Free text that accompanies the body.
    pub metadata: String,
    /// Headers.
    pub tags: BTreeMap<String, String>,
    /// The body as text.
    pub body: Option<String>,
    /// The body in Base64, instead of `body`.
    pub body_base64: Option<String>,
    /// When and how often a queue message is delivered.
    pub policy: Option<MessagePolicy>,
    /// The partitioning hints of a queue message. A schedule has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_hints: Option<MessagePartition>,
}

/// When a queue message is delivered, and how many times.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct MessagePolicy {
    /// The time to live; 0 means no expiration.
    pub expiration_seconds: u32,
    /// The delay before the first delivery.
    pub delay_seconds: u32,
    /// The max number of deliveries; 0 means the broker's limit.
    pub max_receive_count: u32,
    /// Where the message goes after its last delivery.
    pub dead_letter_queue: String,
}

/// The result of a send.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SentMessage {
    /// The id of the message.
    pub id: String,
    /// Whether nothing was stored, because the channel's `dedupBy` rule remembers a message with the same key.
    pub duplicate: bool,
}

/// The changes to a queue message. What is left out stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Correction {
    /// The queue that gets the corrected message. By default a dead letter goes where a redrive would return it, and
    /// any other message stays in its queue.
    pub to: Option<String>,
    /// Free text that accompanies the body.
    pub metadata: Option<String>,
    /// All headers.
    pub tags: Option<BTreeMap<String, String>>,
    /// The body as text.
    pub body: Option<String>,
    /// The body in Base64, instead of `body`.
    pub body_base64: Option<String>,
    /// The `asOf` of the search that found the message. The request fails with 409 if the queue was created again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
}

/// The result of a correction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CorrectedMessage {
    /// The id of the message, which has not changed.
    pub id: String,
    /// The queue that now holds it.
    pub queue: String,
}

/// The result of canceling a delayed message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Cancellation {
    /// True if the message will never be delivered. False if it was already released, or the key is unknown.
    pub cancelled: bool,
}

/// A search in a queue or in stored events. It changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct Browse {
    /// Where to start: by default at the oldest message, or with `reverse` at the newest.
    pub from: Option<BrowseStart>,
    /// Goes from newer messages to older ones.
    pub reverse: bool,
    /// Which messages are searched.
    pub state: BrowseState,
    /// Conditions on tags and fields.
    pub filter: Filter,
    /// Text that a message must contain in any case: in its id, metadata, body, tags or reason, also if JSON escaped it.
    pub text: Option<String>,
    /// The whole key of a Kafka record: as text, or in hexadecimal after `0x`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The `asOf` of an earlier response. The request fails with 409 if the channel was created again since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of: Option<String>,
    /// The max number of matches: by default and at most 100, or 1000 for an export. It does not apply to causes.
    pub limit: Option<usize>,
    /// The `next` of the previous response. It replaces `from`.
    pub cursor: Option<String>,
}

/// A position in a channel.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "expected a sequence, or a time in RFC 3339")]
pub enum BrowseStart {
    /// A sequence.
    Sequence(u64),
    /// A time in RFC 3339.
    Time(String),
}

/// Which messages of a channel are searched.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BrowseState {
    /// Those that wait or are in flight.
    #[default]
    Stored,
    /// Those that are not due yet.
    Delayed,
}

/// The matches of one call. A call scans a limited number of messages, so it may find none although `next` is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BrowsePage {
    /// The matching messages. Their bodies are cut at 4 KiB.
    pub items: Vec<Message>,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// The number of events that no page has yet, because they are in or behind an open Kafka transaction.
    #[serde(default)]
    pub withheld: u64,
    /// The number of delayed messages, which a search of the stored ones leaves out.
    #[serde(default)]
    pub delayed: u64,
    /// Identifies the channel and what it holds now. An action that is given this reaches nothing else.
    pub as_of: Option<String>,
    /// The `cursor` that continues the search, or null at the end of the channel.
    pub next: Option<String>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
}

/// The dead letters that have the same origin and cause.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterCause {
    /// The queue that they came from, if it is one.
    pub origin: Option<String>,
    /// Their reason without its ids and numbers. Null for messages that are not dead letters.
    pub cause: Option<String>,
    /// How many they are.
    pub count: u64,
    /// When the newest of them was stored, in RFC 3339.
    pub last_at: String,
}

/// The causes among the messages that one call has scanned. Add up the pages for those of the whole queue.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct CausePage {
    /// The 100 most common causes, in descending order.
    pub items: Vec<DeadLetterCause>,
    /// The number of matching messages, including those of rarer causes.
    pub matched: u64,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// The `cursor` that continues the count, or null at the end of the queue.
    pub next: Option<String>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
}

/// Which events a live tail shows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct TailRequest {
    /// Conditions on tags and fields.
    pub filter: Filter,
    /// Text that an event must contain, as for browsing.
    pub text: Option<String>,
}

/// One line of a live tail. The first is empty, and so is one every five seconds while nothing arrives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TailUpdate {
    /// The events since the previous update, the oldest first.
    pub items: Vec<TailEvent>,
    /// How many events are left out, because they arrived faster than the tail or its client can show them.
    pub skipped: u64,
    /// Why the tail ends with this update.
    pub error: Option<String>,
}

/// An event in a live tail.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct TailEvent {
    /// The channel that it was sent to.
    pub channel: String,
    /// The event. Its body is cut at 4 KiB. If it is not stored, `time` is when the tail received it.
    pub message: Message,
}

/// Where a dead letter came from.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterSource {
    /// The kind of the channel. It is null for a source outside this broker, and if it was not recorded.
    pub kind: Option<ChannelKind>,
    /// The channel, or the name of the external source.
    pub channel: String,
    /// The binding that gave up on the message.
    pub binding: Option<String>,
}

/// What a queue message is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum MessageStatus {
    /// It waits for a consumer.
    Ready,
    /// It was delivered and is not settled yet.
    InFlight,
    /// It waits until an earlier message of its key is settled.
    BehindKey,
    /// It waits for its next delivery after a failed one.
    BackingOff,
    /// It is not due yet.
    Delayed,
    /// A limit, a wait or the pause of its key holds it back.
    Limited,
}

/// The client that holds a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct MessageHolder {
    /// The client id.
    pub client_id: String,
    /// The name of the node that it is connected to.
    pub node: String,
    /// Its IP address. A binding has none.
    pub address: Option<String>,
    /// When the message was delivered, in RFC 3339.
    pub since: String,
}

/// What a Kafka consumer gets with the value of a record. Binary keys and values are in hexadecimal after `0x`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KafkaRecord {
    /// The key. An empty one is two quotation marks.
    pub key: Option<String>,
    /// The time that its producer gave it, in RFC 3339.
    pub time: Option<String>,
    /// The headers, in order.
    pub headers: Vec<KafkaHeader>,
}

/// A header of a Kafka record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KafkaHeader {
    /// The name, which may be repeated.
    pub name: String,
    /// The value, unless it is null.
    pub value: Option<String>,
}

/// A stored message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Message {
    /// The position in the channel. A delayed message has none yet.
    pub sequence: Option<u64>,
    /// Names a delayed message in place of a sequence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delayed_id: Option<String>,
    /// The Kafka partition of a stored event. An event that was deleted from its partition may have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// The event's offset in that partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The id.
    pub id: String,
    /// When the message was stored in this channel, in RFC 3339.
    pub time: String,
    /// When a delayed message is due, in RFC 3339.
    pub due_at: Option<String>,
    /// When the message expires, in RFC 3339.
    pub expires_at: Option<String>,
    /// What a queue message is waiting for. Null for a stored event.
    pub status: Option<MessageStatus>,
    /// The client that holds a message in flight. Null unless the caller is an admin.
    pub holder: Option<MessageHolder>,
    /// For a message behind its key: the sequence of the oldest message of that key, which must be settled first.
    pub blocked_by: Option<u64>,
    /// When the backoff or the wait of a message ends, in RFC 3339.
    pub next_attempt_at: Option<String>,
    /// The limit, wait or pause that holds back a waiting message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limited_by: Option<Restriction>,
    /// When the lease of a message in flight ends unless it is extended, in RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_until: Option<String>,
    /// The client id of the sender.
    pub client_id: String,
    /// The number of deliveries so far.
    pub receive_count: u32,
    /// The queue that a dead letter came from, and to which a redrive returns it.
    pub origin: Option<String>,
    /// Why the message became a dead letter.
    pub reason: Option<String>,
    /// The part of `reason` that says what went wrong.
    pub summary: Option<String>,
    /// `summary` with `*` for its ids and numbers, by which dead letters are grouped.
    pub cause: Option<String>,
    /// How many times a dead letter was delivered before it died, if that was recorded.
    pub attempts: Option<u32>,
    /// Where a dead letter came from, whether or not that is a queue.
    pub source: Option<DeadLetterSource>,
    /// Free text that accompanies the body.
    pub metadata: String,
    /// Headers.
    pub tags: BTreeMap<String, String>,
    /// The Kafka record that those tags store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<KafkaRecord>,
    /// The TTL, the receive limit and the dead-letter queue that a queue message was sent with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<MessagePolicy>,
    /// The partitioning hints of a queue message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_hints: Option<MessagePartition>,
    /// The body, if it is UTF-8.
    pub body: Option<String>,
    /// The body in Base64, if it is not UTF-8.
    pub body_base64: Option<String>,
    /// The size of the whole body.
    pub size: u64,
    /// Whether the body is cut.
    pub truncated: bool,
}

/// Ties a request to the channel that the caller saw.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct AsOfQuery {
    /// The `asOf` of the channel or of a search. The request fails with 409 if the channel was deleted or created again
    /// since. A purge leaves the messages that arrived later.
    pub as_of: Option<String>,
}
