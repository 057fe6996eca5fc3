//! `kubemq doctor export`: writes a stopped node's messages as JSON Lines.
//!
//! An unreadable message gets a line with the reason. Warnings go to standard error. The command changes nothing and
//! imports nothing.

use std::collections::BTreeMap;

use base64::Engine as _;
use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_proto::kubemq::{EventReceive, QueueMessage, QueueMessagePolicy};
use prost::Message as _;
use serde::Serialize;

use super::recovery::{Content, RecoveredMessage};

/// An exported message. Empty fields are omitted.
#[derive(Debug, Default, Serialize)]
pub(super) struct ExportLine<'a> {
    channel: &'a str,
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<u64>,
    /// When the message was stored. All times are Unix nanoseconds.
    #[serde(skip_serializing_if = "is_zero")]
    time: u64,
    /// When a delayed message is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    due: Option<u64>,
    #[serde(skip_serializing_if = "is_zero")]
    expires_at: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    client_id: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    metadata: String,
    /// Base64-encoded.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
    /// How many times the message was delivered.
    #[serde(skip_serializing_if = "is_zero")]
    receive_count: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    rerouted_from: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<Policy>,
    /// Why the message could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    unreadable: Option<String>,
}

#[derive(Debug, Serialize)]
struct Policy {
    max_receive_count: i32,
    max_receive_queue: String,
    expiration_seconds: i32,
}

impl<'a> ExportLine<'a> {
    pub(super) fn new(item: &RecoveredMessage<'a>) -> Self {
        let mut line = Self {
            channel: item.channel,
            kind: item.kind.name(),
            sequence: item.sequence,
            due: item.due,
            ..Self::default()
        };
        let filled = match &item.content {
            Ok(content) => line.fill(item, content).map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        line.unreadable = filled.err();

        // A delayed message counts as stored at its due time.
        line.time = if line.due.is_some() { item.clock.future(line.time) } else { item.clock.past(line.time) };
        line.due = line.due.map(|due| item.clock.future(due));
        line.expires_at = item.clock.future(line.expires_at);
        line
    }

    pub(super) fn is_readable(&self) -> bool {
        self.unreadable.is_none()
    }

    fn fill(&mut self, item: &RecoveredMessage<'_>, content: &Content) -> Result<(), prost::DecodeError> {
        if item.kind == Kind::EventsStore {
            let event = EventReceive::decode(content.message.clone())?;
            (self.id, self.metadata, self.tags) = (event.event_id, event.metadata, event.tags);
            self.time = content.time;
            self.body = body(&event.body);
            return Ok(());
        }
        let message = QueueMessage::decode(content.message.clone())?;
        (self.id, self.client_id) = (message.message_id, message.client_id);
        (self.metadata, self.tags) = (message.metadata, message.tags);
        self.body = body(&message.body);
        // A delayed message counts as stored at its due time.
        let stored = item.due.unwrap_or(content.time);
        (self.time, self.expires_at) = (stored, 0);
        if content.expiration_ms > 0 {
            self.expires_at = stored.saturating_add(content.expiration_ms.saturating_mul(1_000_000));
        }
        self.policy = message.policy.map(Policy::from);
        if let Some(copy) = item.copy {
            (self.time, self.expires_at) = (copy.time, copy.expires_at);
            self.receive_count = u64::from(copy.receive_count);
            self.rerouted_from = copy.rerouted_from().map(AsRef::as_ref).unwrap_or_default().to_owned();
            self.policy = self.policy.take().filter(|_| !copy.cleared_policy);
        }
        Ok(())
    }
}

impl From<QueueMessagePolicy> for Policy {
    fn from(policy: QueueMessagePolicy) -> Self {
        let QueueMessagePolicy { max_receive_count, max_receive_queue, expiration_seconds, .. } = policy;
        Self { max_receive_count, max_receive_queue, expiration_seconds }
    }
}

fn body(body: &Bytes) -> Option<String> {
    (!body.is_empty()).then(|| base64::engine::general_purpose::STANDARD.encode(body))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
const fn is_zero(number: &u64) -> bool {
    *number == 0
}
