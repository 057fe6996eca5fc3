use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::wire::Field;
use super::{DecodeError, Envelope, MAX_DEPTH, Properties, Table, Value};

fn tags(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn table<const N: usize>(entries: [(&'static [u8], Value); N]) -> Table {
    entries.into_iter().map(|(name, value)| (Bytes::from_static(name), value)).collect()
}

#[test]
fn tags_are_readable_and_restore_the_envelope() {
    let binary = Bytes::from_static(b"\xff");
    let headers = table([
        (b"region", "eu".into()),
        (b"rabbitmq.priority", "9".into()),
        (b"key.1", Value::Text(binary.clone())),
        (b"count", Value::I64(5)),
        (b"tries", Value::U8(1)),
        (b"\xff", Value::Void),
    ]);
    let properties =
        Properties { headers: Some(headers), correlation_id: Some(binary), priority: Some(0), ..Properties::default() };
    let envelope = Envelope { exchange: Bytes::new(), routing_key: "orders".into(), properties };

    let expected = tags(&[
        ("rabbitmq.amqp.tries", "QgE="),
        ("rabbitmq.correlation_id64", "/w=="),
        ("rabbitmq.exchange", ""),
        ("rabbitmq.h.rabbitmq.priority", "9"),
        ("rabbitmq.h64.key.1.0", "/w=="),
        ("rabbitmq.json.count", "5"),
        ("rabbitmq.json.tries", "1"),
        ("rabbitmq.name64./w==", "Vg=="),
        ("rabbitmq.priority", "0"),
        ("rabbitmq.routing_key", "orders"),
        ("region", "eu"),
    ]);
    assert_eq!(envelope.to_tags(), expected);
    assert_eq!(Envelope::from_message(&expected, b"other", "id"), envelope);
}

#[test]
fn empty_headers_differ_from_absent_ones() {
    for headers in [None, Some(Table::default())] {
        let envelope = Envelope { properties: Properties { headers, ..Properties::default() }, ..Envelope::default() };
        assert_eq!(Envelope::from_message(&envelope.to_tags(), b"queue", "id"), envelope);
    }
}

#[test]
fn native_message_comes_from_the_default_exchange() {
    let properties = Properties {
        headers: Some(table([(b"region", "eu".into())])),
        delivery_mode: Some(2),
        message_id: Some("id".into()),
        ..Properties::default()
    };

    let envelope = Envelope::from_message(&tags(&[("region", "eu")]), b"orders", "id");
    assert_eq!(envelope, Envelope { exchange: Bytes::new(), routing_key: "orders".into(), properties });
}

#[test]
fn invalid_tag_becomes_a_text_header() {
    let long = "x".repeat(256);
    let deep = "[".repeat(MAX_DEPTH) + &"]".repeat(MAX_DEPTH);

    for (name, value) in [
        ("rabbitmq.priority", "300"),
        ("rabbitmq.timestamp", "soon"),
        ("rabbitmq.reply_to", &long),
        ("rabbitmq.h64.a", "?"),
        ("rabbitmq.json.a", "{"),
        ("rabbitmq.json.a", &deep),
        ("rabbitmq.colour", "red"),
        (&long, "a"),
    ] {
        let headers = Envelope::from_message(&tags(&[(name, value)]), b"queue", "id").properties.headers.unwrap();
        assert_eq!(headers.get(&name[..name.len().min(255)]), Some(&value.into()));
        assert_eq!(headers.len(), 1);
    }
}

#[test]
fn nesting_is_bounded() {
    let decode_nested = |depth: usize| {
        let arrays = (1..depth).fold(Value::Void, |value, _| Value::Array(vec![value]));
        let mut encoded = BytesMut::new();
        table([(b"a", arrays)]).encode(&mut encoded);
        Table::decode(&mut encoded.freeze()).map(drop)
    };

    assert_eq!(decode_nested(MAX_DEPTH), Ok(()));
    assert_eq!(decode_nested(MAX_DEPTH + 1), Err(DecodeError::TooDeep));
}

#[test]
fn long_text_is_truncated_between_characters() {
    let mut encoded = BytesMut::new();
    Bytes::from("\u{e9}".repeat(200)).put(&mut encoded);

    assert_eq!(Bytes::take(&mut encoded.freeze()).unwrap(), "\u{e9}".repeat(127));
}
