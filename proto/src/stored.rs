//! Converts a queue message to its stored form, and back for delivery.
//!
//! The stored form is an encoded [`QueueMessage`] without the channel and the attributes, because the broker's index
//! already has both. Delivery adds them back. A body is copied only where encoding requires it.
//!
//! [`deliver`] builds a message, and [`deliver_all`] writes the same bytes straight into a response.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::{DecodeError, Message as _};

use crate::fields::{delimited, put_nested_header};
use crate::framed::{Framed, FramedWriter, PREFIX_BYTES};
use crate::kubemq::{QueueMessage, QueueMessageAttributes, QueueMessagePolicy, QueuesDownstreamResponse};
use crate::validate::QueueLimits;
use crate::view::{MessageView, PolicyView};

/// The key of the messages in a `QueuesDownstreamResponse`.
const MESSAGE: u8 = delimited(4);

/// The broker's data about one delivery of a stored message, from which the wire attributes are built.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attributes<'a> {
    /// The sequence in its channel.
    pub sequence: u64,
    /// When it was stored, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// How many times it has been delivered, including this delivery.
    pub receive_count: u32,
    /// When it expires, in nanoseconds since the Unix epoch; zero means never.
    pub expires_at: u64,
    /// The queue that it was dead-lettered from.
    pub rerouted_from: Option<&'a str>,
    /// Whether its policy no longer applies, which is the case for every dead letter.
    pub cleared_policy: bool,
}

/// Prepares a message for storage: clears its attributes, fills in the policy's defaults, and removes and returns its
/// channel. The caller encodes the rest.
pub fn prepare(message: &mut QueueMessage, limits: &QueueLimits) -> String {
    message.attributes = None;
    let policy = message.policy.get_or_insert_default();
    if policy.max_receive_count == 0 {
        policy.max_receive_count = limits.max_receive_count;
    }
    std::mem::take(&mut message.channel)
}

/// Builds the message to deliver from its stored form.
///
/// # Errors
///
/// Fails if `stored` is not an encoded message.
pub fn deliver(stored: Bytes, channel: &str, attributes: &Attributes<'_>) -> Result<QueueMessage, DecodeError> {
    let mut message = QueueMessage::decode(stored)?;
    channel.clone_into(&mut message.channel);
    if attributes.cleared_policy {
        message.policy = Some(QueueMessagePolicy::default());
    } else if let Some(policy) = &mut message.policy {
        // A delivered message is no longer delayed.
        policy.delay_seconds = 0;
    }
    message.attributes = Some(wire_attributes(attributes));
    Ok(message)
}

/// Returns a stored message with one more tag, which replaces any of that name.
#[must_use]
pub fn with_tag(stored: &[u8], name: &str, value: &str) -> Bytes {
    // Concatenated messages decode as their merge.
    let addition = QueueMessage { tags: [(name.to_owned(), value.to_owned())].into(), ..QueueMessage::default() };

    [stored, &addition.encode_to_vec()].concat().into()
}

/// Returns a stored message with its tags as `change` leaves them, or `None` if it does not decode.
#[must_use]
pub fn with_changed_tags(stored: &Bytes, change: fn(&mut BTreeMap<String, String>)) -> Option<Bytes> {
    let mut message = QueueMessage::decode(stored.clone()).ok()?;
    change(&mut message.tags);

    Some(message.encode_to_vec().into())
}

/// Encodes `response` with `messages`, which are stored messages of `channel`. Each body is copied once, into a buffer
/// with `message_bytes` for them.
///
/// # Errors
///
/// The sequence of a message that does not decode, and the error.
pub fn deliver_all<'a>(
    response: &QueuesDownstreamResponse,
    channel: &str,
    messages: impl Iterator<Item = (&'a Bytes, Attributes<'a>)>,
    message_bytes: usize,
) -> Result<Framed, (u64, DecodeError)> {
    let mut writer = FramedWriter::with_capacity(PREFIX_BYTES + response.encoded_len() + message_bytes);
    writer.message(|out| {
        response.encode_raw(out);
        for (stored, attributes) in messages {
            put_message(out, stored, channel, &attributes).map_err(|error| (attributes.sequence, error))?;
        }
        Ok(())
    })?;
    Ok(writer.finish())
}

/// Appends the message that [`deliver`] returns.
fn put_message(
    out: &mut Vec<u8>,
    stored: &Bytes,
    channel: &str,
    attributes: &Attributes<'_>,
) -> Result<(), DecodeError> {
    let Some(mut view) = MessageView::parse(stored) else {
        let message = deliver(stored.clone(), channel, attributes)?;
        put_nested_header(out, MESSAGE, message.encoded_len());
        message.encode_raw(out);
        return Ok(());
    };
    view.channel = channel;
    if attributes.cleared_policy {
        view.policy = Some(PolicyView::default());
    } else if let Some(policy) = &mut view.policy {
        policy.delay_seconds = 0;
    }
    let attributes = wire_attributes(attributes);
    put_nested_header(out, MESSAGE, view.encoded_len(Some(&attributes)));
    view.encode(Some(&attributes), out);
    Ok(())
}

fn wire_attributes(attributes: &Attributes<'_>) -> QueueMessageAttributes {
    QueueMessageAttributes {
        timestamp: nanos(attributes.time),
        sequence: attributes.sequence,
        receive_count: i32::try_from(attributes.receive_count).unwrap_or(i32::MAX),
        re_routed: attributes.rerouted_from.is_some(),
        re_routed_from_queue: attributes.rerouted_from.unwrap_or_default().to_owned(),
        expiration_at: nanos(attributes.expires_at),
        ..QueueMessageAttributes::default()
    }
}

/// Converts nanoseconds to the signed type that the wire format uses.
#[must_use]
pub fn nanos(nanos: u64) -> i64 {
    i64::try_from(nanos).unwrap_or(i64::MAX)
}

/// A [`QueueMessage`] with only its policy. Decoding skips all other fields without copying them.
#[derive(Clone, PartialEq, prost::Message)]
struct PolicyOnly {
    #[prost(message, optional, tag = "8")]
    policy: Option<QueueMessagePolicy>,
}

/// Reads only the policy of a stored message.
///
/// # Errors
///
/// Fails if `stored` is not an encoded message.
pub fn policy(stored: &[u8]) -> Result<QueueMessagePolicy, DecodeError> {
    Ok(PolicyOnly::decode(stored)?.policy.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use kubemq_runtime::Random;

    use super::*;
    use crate::view::tests::{SEEDS, any_bytes, number, text};

    fn sent() -> QueueMessage {
        QueueMessage {
            message_id: "m1".to_owned(),
            client_id: "c".to_owned(),
            channel: "q".to_owned(),
            metadata: "meta".to_owned(),
            body: Bytes::from_static(b"body"),
            tags: BTreeMap::from([("k".to_owned(), "v".to_owned())]),
            attributes: Some(QueueMessageAttributes { sequence: 99, re_routed: true, ..Default::default() }),
            policy: Some(QueueMessagePolicy { delay_seconds: 5, expiration_seconds: 10, ..Default::default() }),
            topic: "t".to_owned(),
            partition: 3,
            partition_key: "p".to_owned(),
        }
    }

    #[test]
    fn a_message_is_delivered_with_the_servers_attributes() {
        let mut message = sent();
        assert_eq!(prepare(&mut message, &QueueLimits::default()), "q");
        let stored = Bytes::from(message.encode_to_vec());
        let attributes = Attributes { sequence: 7, time: 1, receive_count: 2, expires_at: 3, ..Attributes::default() };
        let delivered = deliver(stored, "q", &attributes).unwrap();
        let expected = QueueMessage {
            attributes: Some(QueueMessageAttributes {
                timestamp: 1,
                sequence: 7,
                receive_count: 2,
                expiration_at: 3,
                ..Default::default()
            }),
            policy: Some(QueueMessagePolicy { expiration_seconds: 10, max_receive_count: 1024, ..Default::default() }),
            ..sent()
        };
        assert_eq!(delivered, expected);
    }

    #[test]
    fn a_dead_letter_has_no_policy_and_names_its_source_queue() {
        let mut message = sent();
        prepare(&mut message, &QueueLimits::default());
        let attributes = Attributes { rerouted_from: Some("q"), cleared_policy: true, ..Attributes::default() };
        let delivered = deliver(message.encode_to_vec().into(), "d", &attributes).unwrap();
        assert_eq!(delivered.policy, Some(QueueMessagePolicy::default()));
        let attributes = delivered.attributes.unwrap();
        assert!(attributes.re_routed);
        assert_eq!(attributes.re_routed_from_queue, "q");
        assert_eq!(delivered.channel, "d");
    }

    #[test]
    fn the_policy_can_be_decoded_without_the_rest() {
        let mut message = sent();
        prepare(&mut message, &QueueLimits::default());
        assert_eq!(Some(policy(&message.encode_to_vec()).unwrap()), message.policy);
        assert_eq!(policy(&[]).unwrap(), QueueMessagePolicy::default());
        assert!(policy(&[0x42, 0x7F]).is_err());
    }

    #[test]
    fn a_delivered_body_is_a_slice_of_the_stored_bytes() {
        let stored = Bytes::from(QueueMessage { body: Bytes::from(vec![7; 1000]), ..sent() }.encode_to_vec());
        let delivered = deliver(stored.clone(), "q", &Attributes::default()).unwrap();
        let range = stored.as_ptr_range();
        assert!(range.contains(&delivered.body.as_ptr()));
    }

    #[test]
    fn a_response_has_the_bytes_of_the_generated_encoder() {
        let mut failures = 0;
        for seed in 0..SEEDS {
            let random = Random::from_seed(seed);
            let channel = text(&random);
            let origin = text(&random);
            let message = |_| {
                let attributes = Attributes {
                    sequence: number(&random),
                    time: number(&random),
                    receive_count: number(&random) as u32,
                    expires_at: number(&random),
                    rerouted_from: (random.below(3) == 0).then_some(origin.as_str()),
                    cleared_policy: random.below(3) == 0,
                };
                (Bytes::from(any_bytes(&random)), attributes)
            };
            let stored: Vec<_> = (0..random.below(3)).map(message).collect();
            let response = QueuesDownstreamResponse {
                transaction_id: text(&random),
                ref_request_id: text(&random),
                request_type_data: 1,
                ..QueuesDownstreamResponse::default()
            };
            let deliver_one = |(bytes, attributes): &(Bytes, Attributes<'_>)| {
                deliver(bytes.clone(), &channel, attributes).map_err(|error| (attributes.sequence, error))
            };
            let messages: Result<Vec<_>, _> = stored.iter().map(deliver_one).collect();
            let expected =
                messages.map(|messages| Framed::of(&QueuesDownstreamResponse { messages, ..response.clone() }));
            let messages = stored.iter().map(|(bytes, attributes)| (bytes, *attributes));
            assert_eq!(deliver_all(&response, &channel, messages, 0), expected, "seed {seed}");
            failures += u64::from(expected.is_err());
        }
        assert!((SEEDS / 20..SEEDS / 2).contains(&failures), "{failures} responses have a malformed message");
    }
}
