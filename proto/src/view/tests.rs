//! Compares views with the generated decoder and encoder, on random messages in every encoding that protobuf allows
//! and on corrupt ones.

use kubemq_runtime::Random;
use prost::encoding::encode_varint;

use super::*;
use crate::kubemq::{QueueMessage, QueuesUpstreamRequest, QueuesUpstreamResponse};

pub(crate) const SEEDS: u64 = 20_000;

fn one_in(random: &Random, chances: u64) -> bool {
    random.below(chances) == 0
}

fn pick<T: Copy>(random: &Random, values: &[T]) -> T {
    values[random.below(values.len() as u64) as usize]
}

/// Returns a number of any magnitude, often 0.
pub(crate) fn number(random: &Random) -> u64 {
    if one_in(random, 3) { 0 } else { random.u64() >> random.below(64) }
}

/// Returns a short text, or one whose length is near a step in the size of a varint.
pub(crate) fn text(random: &Random) -> String {
    if one_in(random, 30) {
        return "x".repeat(pick(random, &[120, 125, 127, 128, 129, 16_383, 16_384]));
    }
    (0..random.below(4)).map(|_| pick(random, &['a', 'b', '.', '\0', 'é', '語'])).collect()
}

pub(crate) fn message(random: &Random) -> QueueMessage {
    let policy = QueueMessagePolicy {
        expiration_seconds: number(random) as i32,
        delay_seconds: number(random) as i32,
        max_receive_count: number(random) as i32,
        max_receive_queue: text(random),
    };
    QueueMessage {
        message_id: text(random),
        client_id: text(random),
        channel: text(random),
        metadata: text(random),
        body: text(random).bytes().map(|byte| !byte).collect(),
        tags: (0..random.below(4)).map(|_| (text(random), text(random))).collect(),
        attributes: one_in(random, 4).then(QueueMessageAttributes::default),
        policy: (!one_in(random, 3)).then_some(policy),
        topic: text(random),
        partition: number(random) as i32,
        partition_key: text(random),
    }
}

/// Writes a varint, sometimes with needless bytes.
fn put_any_varint(random: &Random, out: &mut Vec<u8>, value: u64) {
    encode_varint(value, out);
    if value < 1 << 32 && one_in(random, 15) {
        for _ in 0..=random.below(3) {
            *out.last_mut().unwrap() |= 0x80;
            out.push(0);
        }
    }
}

/// Writes a field, even if it is empty.
fn put_any_field(random: &Random, out: &mut Vec<u8>, key: u8, value: &[u8]) {
    out.push(key);
    put_any_varint(random, out, value.len() as u64);
    out.extend_from_slice(value);
}

/// Returns fields with these keys in any order, some repeated and some with default values.
fn any_fields(random: &Random, keys: &[u8], max_count: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for _ in 0..random.below(max_count + 1) {
        let key = if one_in(random, 60) { pick(random, &[varint(12), delimited(13)]) } else { pick(random, keys) };
        match key {
            TAG => (0..=random.below(4)).for_each(|_| put_any_field(random, &mut out, key, &any_tag(random))),
            ATTRIBUTES => put_any_field(random, &mut out, key, pick(random, &[&[][..], &[], &[0x10, 1]])),
            POLICY => {
                let policy = any_fields(random, &[EXPIRATION, DELAY, MAX_RECEIVE_COUNT, MAX_RECEIVE_QUEUE], 5);
                put_any_field(random, &mut out, key, &policy);
            }
            _ if key & 7 == 0 => {
                out.push(key);
                put_any_varint(random, &mut out, number(random));
            }
            _ => put_any_field(random, &mut out, key, text(random).as_bytes()),
        }
    }
    out
}

fn any_tag(random: &Random) -> Vec<u8> {
    if one_in(random, 8) {
        return any_fields(random, &[TAG_NAME, TAG_VALUE], 3);
    }
    let mut entry = Vec::new();
    for key in [TAG_NAME, TAG_VALUE] {
        put_any_field(random, &mut entry, key, text(random).as_bytes());
    }
    entry
}

/// Changes, removes or cuts off a few bytes.
fn corrupt(random: &Random, bytes: &mut Vec<u8>) {
    for _ in 0..=random.below(2) {
        let at = random.below(bytes.len() as u64) as usize;
        match random.below(4) {
            _ if bytes.is_empty() => {}
            0 => bytes[at] ^= 1 << random.below(8),
            1 => bytes[at] = 0xFF,
            2 => drop(bytes.remove(at)),
            _ => bytes.truncate(at),
        }
    }
}

/// Returns a message as the generated encoder writes it, or as another encoder might, or corrupt.
pub(crate) fn any_bytes(random: &Random) -> Vec<u8> {
    let keys = [ID, CLIENT, CHANNEL, METADATA, BODY, TAG, ATTRIBUTES, POLICY, TOPIC, PARTITION, PARTITION_KEY];
    let mut bytes = if one_in(random, 3) { message(random).encode_to_vec() } else { any_fields(random, &keys, 8) };
    if one_in(random, 4) {
        corrupt(random, &mut bytes);
    }
    bytes
}

fn is_copied(view: &MessageView<'_>) -> bool {
    view.has_tags() && matches!(view.tags, Cow::Owned(_))
}

fn encode(view: &MessageView<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    view.encode(None, &mut bytes);
    assert_eq!(bytes.len(), view.encoded_len(None));
    bytes
}

#[test]
fn what_the_generated_encoder_writes_is_parsed_without_a_copy() {
    for seed in 0..SEEDS {
        let message = message(&Random::from_seed(seed));
        let bytes = message.encode_to_vec();
        let view = MessageView::parse(&bytes).unwrap();
        assert!(!is_copied(&view), "seed {seed}");
        assert_eq!(PolicyView::of_message(&bytes), Some(view.policy.unwrap_or_default()), "seed {seed}");
        assert_eq!(encode(&view), QueueMessage { attributes: None, ..message }.encode_to_vec(), "seed {seed}");
    }
}

#[test]
fn a_view_of_any_bytes_agrees_with_the_generated_decoder() {
    let [mut parsed, mut sorted, mut unsupported, mut malformed] = [0; 4];
    for seed in 0..5 * SEEDS {
        let bytes = any_bytes(&Random::from_seed(seed));
        let Ok(message) = QueueMessage::decode(bytes.as_slice()) else {
            assert!(MessageView::parse(&bytes).is_none(), "seed {seed}");
            malformed += 1;
            continue;
        };
        if let Some(found) = PolicyView::of_message(&bytes) {
            let mut encoded = Vec::new();
            found.encode(&mut encoded);
            assert_eq!(encoded, message.policy.clone().unwrap_or_default().encode_to_vec(), "seed {seed}");
        }
        let Some(view) = MessageView::parse(&bytes) else {
            unsupported += 1;
            continue;
        };
        parsed += 1;
        sorted += u64::from(is_copied(&view));
        assert_eq!(view.encoded_len(None) + view.ignored_bytes(), message.encoded_len(), "seed {seed}");
        assert_eq!(view.has_content(), !message.metadata.is_empty() || !message.body.is_empty(), "seed {seed}");
        assert_eq!(view.has_tags(), !message.tags.is_empty(), "seed {seed}");
        assert_eq!(encode(&view), QueueMessage { attributes: None, ..message }.encode_to_vec(), "seed {seed}");
    }
    let counts = [parsed, sorted, unsupported, malformed];
    assert!(counts.iter().all(|count| *count > SEEDS / 5), "a case is too rare: {counts:?}");
}

#[test]
fn every_string_must_be_utf8() {
    let text = |key| vec![key, 1, 0xFF];
    let nested = |outer, key| [vec![outer, 3], text(key)].concat();
    let texts = [ID, CLIENT, CHANNEL, METADATA, TOPIC, PARTITION_KEY].map(text);
    let nested = [nested(TAG, TAG_NAME), nested(TAG, TAG_VALUE), nested(POLICY, MAX_RECEIVE_QUEUE)];
    for bytes in texts.iter().chain(&nested) {
        assert!(MessageView::parse(bytes).is_none(), "{bytes:?}");
    }
    assert!(MessageView::parse(&text(BODY)).is_some());
}

#[test]
fn a_view_of_any_request_agrees_with_the_generated_decoder() {
    let mut parsed = 0;
    for seed in 0..SEEDS {
        let random = Random::from_seed(seed);
        let mut bytes = Vec::new();
        for _ in 0..random.below(5) {
            match random.below(3) {
                0 => put_any_field(&random, &mut bytes, REQUEST_ID, text(&random).as_bytes()),
                _ => put_any_field(&random, &mut bytes, MESSAGE, &any_bytes(&random)),
            }
        }
        if random.below(4) == 0 {
            corrupt(&random, &mut bytes);
        }
        let Some(view) = RequestView::parse(&bytes) else { continue };
        parsed += 1;
        let messages = view.messages().map(|message| QueueMessage::decode(message.source()).unwrap()).collect();
        let request = QueuesUpstreamRequest { request_id: view.id.to_owned(), messages };
        assert_eq!(view.message_count(), request.messages.len(), "seed {seed}");
        assert_eq!(QueuesUpstreamRequest::decode(bytes.as_slice()), Ok(request), "seed {seed}");
    }
    assert!((SEEDS / 4..SEEDS * 9 / 10).contains(&parsed), "{parsed} requests were parsed");
}

#[test]
fn a_response_has_the_bytes_of_the_generated_encoder() {
    for seed in 0..SEEDS / 10 {
        let random = Random::from_seed(seed);
        let result = |_| SendQueueMessageResult {
            message_id: text(&random),
            sent_at: number(&random).cast_signed(),
            error: text(&random),
            ..SendQueueMessageResult::default()
        };
        let results: Vec<_> = (0..random.below(4)).map(result).collect();
        let ref_request_id = text(&random);
        let mut bytes = Vec::new();
        put_upstream_response(&mut bytes, &ref_request_id, results.iter().cloned());
        let expected = QueuesUpstreamResponse { ref_request_id, results, ..QueuesUpstreamResponse::default() };
        assert_eq!(bytes, expected.encode_to_vec(), "seed {seed}");
    }
}
