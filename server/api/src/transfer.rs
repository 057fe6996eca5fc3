//! Exporting and importing messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::{DeadLetterSource, MessagePolicy};

/// A whole message, which is one line of an exported file. Empty fields are left out.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct ExportedMessage {
    /// The id. An import generates one if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The channel that it was exported from. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// Its position there. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    /// When it was stored there, in RFC 3339. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// When a delayed message is due, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_at: Option<String>,
    /// The client id of the sender. An import by an authenticated caller uses that caller's name instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// Why it became a dead letter. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// How many times a dead letter was delivered. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Where a dead letter came from. An import ignores it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<DeadLetterSource>,
    /// The TTL, the receive limit and the dead-letter queue of a queue message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<MessagePolicy>,
    /// The partitioning hints of a queue message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<MessagePartition>,
    /// The partition of a record whose topic has several. An import keeps it if its topic has as many.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kafka_partition: Option<RecordPartition>,
    /// Free text that accompanies the body.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// Headers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The body, if it is text in UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body, in Base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
}

/// Partitioning hints, which the broker passes from the sender to the consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct MessagePartition {
    /// The topic.
    pub topic: String,
    /// The partition number.
    pub number: i32,
    /// The partition key.
    pub key: String,
}

/// The partition of a Kafka record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RecordPartition {
    /// Its number, from 0.
    pub number: u16,
    /// The number of partitions of the topic.
    pub of: u16,
}

/// The next matches of an export. A page may be empty although `next` is set.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ExportPage {
    /// The matching messages.
    // They stay as they were written, so that an older command line keeps the fields of a newer broker.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<ExportedMessage>))]
    pub items: Vec<Box<RawValue>>,
    /// The number of messages that were looked at.
    pub scanned: u64,
    /// How many of those could not be read, because they are corrupt or were removed at that moment.
    pub unreadable: u64,
    /// On the first page, the number of events that the export leaves out because they are in or behind an open Kafka
    /// transaction.
    #[serde(default)]
    pub withheld: u64,
    /// The number of delayed messages, which an export of the stored ones leaves out.
    #[serde(default)]
    pub delayed: u64,
    /// The `cursor` that continues the export, or null at its end.
    pub next: Option<String>,
    /// Whether the node had no leader and responded from its own state, which may be outdated.
    pub stale: bool,
}

/// Messages to send to a queue, or to store as events.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct MessageImport {
    /// At most 1000 messages, in order. If one is malformed, none is stored.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<ExportedMessage>))]
    pub messages: Vec<Box<RawValue>>,
}

/// What became of the messages of an import. After a dry run the counts are 0.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct ImportResult {
    /// The number of messages that were stored.
    pub stored: u64,
    /// The number of messages that were not stored, because the channel's `dedupBy` rule remembers their keys.
    pub duplicates: u64,
    /// The other messages, in order.
    pub rejected: Vec<RejectedMessage>,
}

/// A message that an import could not store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RejectedMessage {
    /// Its index in `messages`, from 0.
    pub index: usize,
    /// Why it was rejected, or that its outcome is unknown.
    pub error: String,
}

/// Says which part of a file a request has. The first part starts at the start of the file, and may have any size from 2
/// bytes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
pub struct FilePartQuery {
    /// Whether the file ends with this part.
    pub is_last: bool,
    /// The `cursor` of the previous response's `next`.
    pub cursor: Option<String>,
    /// The lines before this one are skipped.
    pub from_line: u64,
    /// Checks the messages, but stores none.
    pub dry_run: bool,
}

/// What became of the messages at the start of a part, at most 1000. After a dry run, only `messages` is counted.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct FilePartResult {
    /// The number of messages that were read.
    pub messages: u64,
    /// How many of them were stored.
    pub stored: u64,
    /// How many were not stored, because the channel's `dedupBy` rule remembers their keys.
    pub duplicates: u64,
    /// The others, in order.
    pub rejected: Vec<RejectedLines>,
    /// The `fromLine` that continues an import which stops here. If messages were rejected, it is the first of those.
    pub resume_line: u64,
    /// How many messages after that line were accepted. An import that continues there sends them again.
    pub accepted_after: u64,
    /// The next part to send, or null at the end of the file.
    pub next: Option<NextFilePart>,
}

/// Consecutive messages of a file that were rejected for the same reason.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct RejectedLines {
    /// The line of the first.
    pub first: u64,
    /// The line of the last.
    pub last: u64,
    /// Why they were rejected, or that their outcome is unknown.
    pub error: String,
}

/// Where the next part of a file starts, and how large it should be.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct NextFilePart {
    /// It starts this many bytes after the start of the part that was sent.
    pub consumed: usize,
    /// Its size, unless the file ends earlier.
    pub bytes: usize,
    /// Its `cursor`.
    pub cursor: String,
}
