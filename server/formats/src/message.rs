//! Messages as the node handles them, independent of any wire protocol.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::Kind;
use serde::{Deserialize, Serialize};

/// What all messaging patterns have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The id. The node generates one if it is empty.
    pub id: String,
    /// The client id of the sender.
    pub client: String,
    /// The channel.
    pub channel: String,
    /// Free text that accompanies the body.
    pub metadata: String,
    /// The payload.
    pub body: Bytes,
    /// Headers.
    pub tags: BTreeMap<String, String>,
}

/// When a queue message is delivered, and how many times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Policy {
    /// The time to live; 0 means no expiration.
    pub expiration_seconds: u32,
    /// The delay before the first delivery.
    pub delay_seconds: u32,
    /// The maximum number of deliveries; 0 means the node's limit.
    pub max_receive_count: u32,
    /// Where the message goes after its last delivery; if empty, it is discarded.
    pub dead_letter_queue: String,
}

/// Partitioning hints of a queue message. The node stores and delivers them but does not interpret them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partition {
    /// The topic.
    pub topic: String,
    /// The partition number.
    pub number: i32,
    /// The partition key.
    pub key: String,
}

/// A message to add to a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Enqueue {
    /// The message.
    pub message: Message,
    /// The delivery policy, if the sender gave one.
    pub policy: Option<Policy>,
    /// Partitioning hints.
    pub partition: Partition,
    /// Bytes that arrived with the message and are not stored. They count toward the size limit.
    pub ignored_bytes: usize,
}

impl From<Message> for Enqueue {
    fn from(message: Message) -> Self {
        Self { message, ..Self::default() }
    }
}

/// A message delivered from a queue. Times are nanoseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dequeued {
    /// The message.
    pub message: Message,
    /// The policy that still applies.
    pub policy: Option<Policy>,
    /// Partitioning hints.
    pub partition: Partition,
    /// The position in the queue, by which the message is settled.
    pub sequence: u64,
    /// The number of deliveries, including this one.
    pub receive_count: u32,
    /// When the message was stored.
    pub stored_at: i64,
    /// When the message expires; 0 means never.
    pub expires_at: i64,
    /// The queue that a dead letter came from.
    pub dead_lettered_from: Option<String>,
}

/// An event delivered to a subscriber. Its sender's client id is not kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeliveredEvent {
    /// The event.
    pub message: Message,
    /// The offset of a stored event, otherwise 0.
    pub sequence: u64,
    /// When a stored event was stored, in nanoseconds since the Unix epoch, otherwise 0.
    pub stored_at: i64,
}

/// The two request-response patterns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestKind {
    /// The response only says whether the request was executed.
    #[default]
    Command,
    /// The response carries data.
    Query,
}

impl From<RequestKind> for Kind {
    fn from(kind: RequestKind) -> Self {
        match kind {
            RequestKind::Command => Self::Commands,
            RequestKind::Query => Self::Queries,
        }
    }
}

/// A command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// Which of the two it is.
    pub kind: RequestKind,
    /// The content.
    pub message: Message,
    /// The address for the response. The node sets it before a responder sees the request.
    pub reply_to: String,
    /// How long the requester waits.
    pub timeout: Duration,
    /// The key under which the response to a query is cached; empty for no caching.
    pub cache_key: String,
    /// How long the response is cached.
    pub cache_ttl_seconds: i32,
    /// Opaque tracing context.
    pub trace: Bytes,
}

/// The response to a [`Request`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    /// The content. Its id is the id of the request, and its channel is the request's `reply_to`.
    pub message: Message,
    /// Whether the responder executed the request.
    pub executed: bool,
    /// The responder's own description of a failure.
    pub reason: String,
    /// Whether the response came from the cache.
    pub is_cached: bool,
    /// When the responder responded. The node fills in nanoseconds since the Unix epoch if it is 0.
    pub timestamp: i64,
    /// Opaque tracing context.
    pub trace: Bytes,
}

/// A subscriber to events, commands or queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscriber {
    /// The client id.
    pub client: String,
    /// The channel. It may have wildcards unless its events are stored.
    pub channel: String,
    /// The consumer group; empty to receive every message.
    pub group: String,
}
