//! Writes stored messages as the lines of an exported file.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{ExportedMessage, RecordPartition};
use kubemq_formats::Message;
use kubemq_management::scan::StoredMessage;
use kubemq_proto::validate::QueueLimits;
use serde_json::value::RawValue;

use crate::fields::{api_partition, api_policy, api_source};
use crate::time;

/// Returns a line for each message of a channel that has `partitions` partitions.
#[must_use]
pub fn lines(messages: Vec<StoredMessage>, channel: &str, partitions: u16, limits: &QueueLimits) -> Vec<Box<RawValue>> {
    let line = |stored| serde_json::value::to_raw_value(&exported(stored, channel, partitions, limits));

    messages.into_iter().map(|stored| line(stored).unwrap_or_default()).collect()
}

fn exported(stored: StoredMessage, channel: &str, partitions: u16, limits: &QueueLimits) -> ExportedMessage {
    let Message { id, client, metadata, body, tags, .. } = stored.message;
    let text = std::str::from_utf8(&body).ok().filter(|text| !has_control_characters(text));
    let position = stored.position.filter(|_| partitions > 1);
    let letter = stored.dead_letter.as_ref();
    ExportedMessage {
        id: Some(id),
        channel: Some(channel.to_owned()),
        sequence: stored.sequence,
        time: Some(time::format(stored.stored_at)),
        due_at: stored.due_at.map(time::format),
        client_id: Some(client).filter(|client| !client.is_empty()),
        reason: letter.map(|letter| letter.reason.clone()),
        attempts: letter.and_then(|letter| letter.attempts),
        source: letter.map(api_source),
        policy: api_policy(&stored.policy, limits),
        partition: api_partition(&stored.partition),
        kafka_partition: position.map(|position| RecordPartition { number: position.partition, of: partitions }),
        metadata,
        tags,
        body: text.map(str::to_owned),
        body_base64: text.is_none().then(|| STANDARD.encode(&body)),
    }
}

/// JSON needs six bytes for a control character, so Base64 is the shorter form of such a body.
fn has_control_characters(text: &str) -> bool {
    // A loop without an early exit is vectorized.
    text.bytes().fold(false, |found, byte| found | (byte < b' ' && byte != b'\t' && byte != b'\n' && byte != b'\r'))
}
