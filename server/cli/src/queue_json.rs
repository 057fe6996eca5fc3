//! The fields that are printed for a queue message besides its body, and for the result of a send. Their names, order
//! and time format match KubeMQ's command-line tool.

use std::collections::BTreeMap;

use kubemq_proto::kubemq as proto;
use serde::Serialize;

/// A queue message as KubeMQ's tool prints it. Empty fields are omitted.
#[derive(Debug, Serialize)]
pub struct MessageView<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    id: &'a str,
    channel: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    client_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<String>,
    #[serde(skip_serializing_if = "is_zero")]
    sequence: u64,
    #[serde(skip_serializing_if = "is_zero")]
    receive_count: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    rerouted_from: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    metadata: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    delay_to: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expire_at: Option<String>,
    // The misspelling comes from KubeMQ's tool, and scripts rely on it.
    #[serde(skip_serializing_if = "is_zero")]
    max_dead_letter_queue_retires: u64,
    #[serde(skip_serializing_if = "is_zero")]
    max_receive_count: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    dead_letter_queue: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: &'a BTreeMap<String, String>,
}

/// The result of a send as KubeMQ's tool prints it.
#[derive(Debug, Serialize)]
pub struct ResultView<'a> {
    message_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    sent_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expiration_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delayed_to: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_error: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    error: &'a str,
}

impl<'a> MessageView<'a> {
    /// Returns the view of `message`.
    #[must_use]
    pub fn new(message: &'a proto::QueueMessage) -> Self {
        let attributes = message.attributes.as_ref();
        let policy = message.policy.as_ref();
        Self {
            id: &message.message_id,
            channel: &message.channel,
            client_id: &message.client_id,
            timestamp: attributes.and_then(|a| time(a.timestamp)),
            sequence: attributes.map_or(0, |a| a.sequence),
            receive_count: attributes.map_or(0, |a| positive(a.receive_count)),
            rerouted_from: attributes.map_or("", |a| &a.re_routed_from_queue),
            metadata: &message.metadata,
            delay_to: attributes.and_then(|a| time(a.delayed_to)),
            expire_at: attributes.and_then(|a| time(a.expiration_at)),
            max_dead_letter_queue_retires: policy.map_or(0, |p| positive(p.max_receive_count)),
            max_receive_count: 0,
            dead_letter_queue: policy.map_or("", |p| &p.max_receive_queue),
            tags: &message.tags,
        }
    }

    /// Gives the receive limit its usual name.
    pub(crate) fn for_terminal(self) -> Self {
        Self { max_receive_count: self.max_dead_letter_queue_retires, max_dead_letter_queue_retires: 0, ..self }
    }
}

impl<'a> ResultView<'a> {
    /// Returns the view of `result`.
    #[must_use]
    pub fn new(result: &'a proto::SendQueueMessageResult, duplicate: bool) -> Self {
        Self {
            message_id: &result.message_id,
            sent_at: time(result.sent_at),
            expiration_at: time(result.expiration_at),
            delayed_to: time(result.delayed_to),
            duplicate,
            is_error: result.is_error,
            error: &result.error,
        }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(super) fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn positive(count: i32) -> u64 {
    u64::try_from(count).unwrap_or(0)
}

/// Formats a time in UTC as `YYYY-MM-DD HH:MM:SS.mmm`. Returns `None` for zero.
pub(super) fn time(unix_nanos: i64) -> Option<String> {
    let time = jiff::Timestamp::from_nanosecond(unix_nanos.into()).ok().filter(|_| unix_nanos > 0)?;
    Some(time.strftime("%Y-%m-%d %H:%M:%S%.3f").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_utc_to_the_millisecond() {
        assert_eq!(time(0), None);
        assert_eq!(time(951_825_599_999_000_000).as_deref(), Some("2000-02-29 11:59:59.999"));
        assert_eq!(time(1_704_067_199_001_000_000).as_deref(), Some("2023-12-31 23:59:59.001"));
        assert_eq!(time(4_107_542_400_000_000_000).as_deref(), Some("2100-03-01 00:00:00.000"));
    }

    #[test]
    fn empty_fields_are_omitted() {
        let message = proto::QueueMessage { channel: "orders".into(), ..proto::QueueMessage::default() };
        assert_eq!(serde_json::to_string(&MessageView::new(&message)).unwrap(), r#"{"channel":"orders"}"#);
    }
}
