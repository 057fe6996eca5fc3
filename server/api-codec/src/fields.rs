//! The fields of a message whose types differ between the broker and the API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_api::{ChannelKind, DeadLetterSource, MessagePartition, MessagePolicy};
use kubemq_broker::Kind;
use kubemq_formats::{Partition, Policy};
use kubemq_gateway::send::DeadLetter;
use kubemq_proto::validate::QueueLimits;

/// Why the field `bodyBase64` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum BodyError {
    /// The message has a body as text too.
    #[error("give either this or `body`")]
    Ambiguous,
    /// It cannot be decoded.
    #[error("is not Base64: {0}")]
    NotBase64(#[from] base64::DecodeError),
}

/// Converts the broker's kind of channel to the API's.
#[must_use]
pub fn api_kind(kind: Kind) -> ChannelKind {
    match kind {
        Kind::Queue => ChannelKind::Queues,
        Kind::EventsStore => ChannelKind::EventsStore,
        Kind::Events => ChannelKind::Events,
        Kind::Commands => ChannelKind::Commands,
        Kind::Queries => ChannelKind::Queries,
        Kind::Exchange => ChannelKind::Exchanges,
    }
}

/// Returns the policy that would send a message again without its delay, unless that is the default.
#[must_use]
pub fn api_policy(policy: &Policy, limits: &QueueLimits) -> Option<MessagePolicy> {
    let Policy { expiration_seconds, max_receive_count, dead_letter_queue, .. } = policy.clone();
    // A message without a receive limit is stored with this broker's, which must not follow it to another broker.
    let is_default_limit = max_receive_count == limits.max_receive_count.unsigned_abs();
    let max_receive_count = if is_default_limit { 0 } else { max_receive_count };

    let policy = MessagePolicy { expiration_seconds, delay_seconds: 0, max_receive_count, dead_letter_queue };
    Some(policy).filter(|policy| *policy != MessagePolicy::default())
}

/// Returns the partitioning hints of a message that has any.
#[must_use]
pub fn api_partition(partition: &Partition) -> Option<MessagePartition> {
    let Partition { topic, number, key } = partition.clone();
    Some(MessagePartition { topic, number, key }).filter(|hints| *hints != MessagePartition::default())
}

/// Returns where a dead letter came from.
#[must_use]
pub fn api_source(DeadLetter { origin, .. }: &DeadLetter) -> DeadLetterSource {
    DeadLetterSource {
        kind: origin.kind.map(api_kind),
        channel: origin.channel.clone(),
        binding: origin.binding.clone(),
    }
}

/// Returns the body that a request gives as text or in Base64.
///
/// # Errors
///
/// If it gives both, or invalid Base64.
pub fn broker_body(text: Option<String>, base64: Option<String>) -> Result<Option<Vec<u8>>, BodyError> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(BodyError::Ambiguous),
        (None, Some(text)) => {
            // The `base64` program wraps its lines.
            let unwrapped = |_| STANDARD.decode(text.split_ascii_whitespace().collect::<String>());
            Ok(Some(STANDARD.decode(&text).or_else(unwrapped)?))
        }
        (text, None) => Ok(text.map(String::into_bytes)),
    }
}

/// Returns the policy that a request gives.
#[must_use]
pub fn broker_policy(policy: MessagePolicy) -> Policy {
    let MessagePolicy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue } = policy;
    Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }
}

/// Returns the partitioning hints that a request gives.
#[must_use]
pub fn broker_partition(hints: Option<MessagePartition>) -> Partition {
    let MessagePartition { topic, number, key } = hints.unwrap_or_default();
    Partition { topic, number, key }
}
