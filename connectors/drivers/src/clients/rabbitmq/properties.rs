//! Converts between lapin's message properties and tags, by the mapping in [`kubemq_proto::amqp`].
//!
//! lapin's types and ours are converted through their wire encoding.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, path};
use kubemq_proto::amqp::{Envelope, InvalidTag, Properties, Table, TagProblem, TextHeaders, Value};
use lapin::BasicProperties;
use lapin::protocol::basic::{gen_properties, parse_properties};
use lapin::types::ShortString;

use super::short_string;

/// The header in which a stream queue states a message's offset. It describes the delivery, not the message.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";

/// The tags that a target ignores, even if they are invalid. They apply only to the server that the message came from.
const IGNORED_TAGS: [&str; 6] = [
    "rabbitmq.cluster_id",
    "rabbitmq.exchange",
    "rabbitmq.expiration",
    "rabbitmq.json.x-stream-offset",
    "rabbitmq.routing_key",
    "rabbitmq.user_id",
];

/// Returns a message's properties as strings, under their names in the protocol.
pub(crate) fn property_strings(properties: &BasicProperties) -> Vec<(&'static str, String)> {
    let text = |value: &Option<ShortString>| value.as_ref().map(ToString::to_string);
    let number = |value: Option<u64>| value.map(|value| value.to_string());
    [
        ("delivery_mode", number(properties.delivery_mode().map(u64::from))),
        ("priority", number(properties.priority().map(u64::from))),
        ("correlation_id", text(properties.correlation_id())),
        ("reply_to", text(properties.reply_to())),
        ("expiration", text(properties.expiration())),
        ("message_id", text(properties.message_id())),
        ("timestamp", number(*properties.timestamp())),
        ("type", text(properties.kind())),
        ("user_id", text(properties.user_id())),
        ("app_id", text(properties.app_id())),
        ("content_type", text(properties.content_type())),
        ("content_encoding", text(properties.content_encoding())),
    ]
    .into_iter()
    .filter_map(|(name, value)| Some((name, value?)))
    .collect()
}

/// Converts the properties of a delivery.
pub(crate) fn from_lapin(properties: &BasicProperties) -> Result<Properties, Failure> {
    Properties::decode(&mut encode(properties).into())
        .map_err(|error| Failure::permanent(format_args!("the message's headers are invalid: {error}")))
}

/// Returns the tags of a delivery.
pub(crate) fn to_tags(exchange: &str, routing_key: &str, mut properties: Properties) -> BTreeMap<String, String> {
    // A message has a single bridge path, even if it passes through different broker products.
    let mut headers = properties.headers.take().unwrap_or_default();
    let bridge_path = headers.get(path::TAG).and_then(Value::as_str).map(str::to_owned);
    if bridge_path.is_some() {
        headers.remove(path::TAG);
    }

    let envelope = Envelope {
        exchange: Bytes::copy_from_slice(exchange.as_bytes()),
        routing_key: Bytes::copy_from_slice(routing_key.as_bytes()),
        properties: Properties { headers: unless_empty(headers), cluster_id: None, ..properties },
    };

    let mut tags = envelope.to_tags_with(TextHeaders::Prefixed);
    tags.extend(bridge_path.map(|bridge_path| (path::TAG.to_owned(), bridge_path)));
    tags
}

/// Rebuilds properties from the tags that a source or the AMQP port created. All other tags become headers.
pub(crate) fn from_tags(tags: &BTreeMap<String, String>, body: &[u8]) -> Result<BasicProperties, Failure> {
    let (envelope, invalid) = Envelope::from_tags(tags);
    let is_fatal = |tag: &&InvalidTag<'_>| tag.problem != TagProblem::Unknown && !IGNORED_TAGS.contains(&tag.name);
    if let Some(tag) = invalid.iter().find(is_fatal) {
        return Err(Failure::permanent(tag));
    }

    let mut properties = Properties { expiration: None, user_id: None, cluster_id: None, ..envelope.properties };
    let declared = Content::from_tags(tags, body);
    let copy = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    properties.content_type = properties.content_type.or_else(|| declared.media_type.map(copy));
    properties.content_encoding = properties.content_encoding.or_else(|| declared.encoding.map(copy));

    let mut headers = outgoing_headers(&properties.headers.take().unwrap_or_default());
    check_strings(&mut properties, &mut headers)?;
    check_names(&headers)?;
    properties.headers = unless_empty(headers);

    let mut encoded = BytesMut::new();
    properties.encode(&mut encoded);
    let (_, converted) = parse_properties(&encoded[..])
        .map_err(|_| Failure::permanent("the client library cannot send the message's headers"))?;

    Ok(converted)
}

/// lapin keeps the last header of a name, so typed headers come last and replace a plain tag of the same name.
fn outgoing_headers(headers: &Table) -> Table {
    let is_text = |value: &Value| matches!(value, Value::Text(_));
    let texts = headers.iter().filter(|(_, value)| is_text(value));
    let others = headers.iter().filter(|(name, value)| !is_text(value) && *name != STREAM_OFFSET);

    texts.chain(others).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Checks that lapin can send each property. A binary one moves to a header, as it does in a delivery.
fn check_strings(properties: &mut Properties, headers: &mut Table) -> Result<(), Failure> {
    let strings = [
        ("correlation_id", &mut properties.correlation_id),
        ("reply_to", &mut properties.reply_to),
        ("message_id", &mut properties.message_id),
        ("type", &mut properties.kind),
        ("app_id", &mut properties.app_id),
        ("content_type", &mut properties.content_type),
        ("content_encoding", &mut properties.content_encoding),
    ];

    for (name, property) in strings {
        let Some(value) = property else { continue };
        if let Ok(text) = std::str::from_utf8(value) {
            short_string(name, text)?;
        } else {
            headers.insert(&format!("x-kubemq-base64-{name}"), STANDARD.encode(value).as_str());
            *property = None;
        }
    }

    Ok(())
}

/// Checks that lapin can send the names in a table, and in the tables inside it.
fn check_names(table: &Table) -> Result<(), Failure> {
    fn check_value(value: &Value) -> Result<(), Failure> {
        match value {
            Value::Table(table) => check_names(table),
            Value::Array(values) => values.iter().try_for_each(check_value),
            _ => Ok(()),
        }
    }

    for (name, value) in table.iter() {
        let name = std::str::from_utf8(name).map_err(|_| Failure::permanent("a header name is not UTF-8"))?;
        short_string("a header name", name)?;
        check_value(value)?;
    }

    Ok(())
}

fn unless_empty(headers: Table) -> Option<Table> {
    (!headers.is_empty()).then_some(headers)
}

/// Returns the size of the frame that carries these properties.
pub(crate) fn frame_bytes(properties: &BasicProperties) -> usize {
    /// The frame's own fields, the class, the weight and the size of the body.
    const OVERHEAD: usize = 20;

    OVERHEAD + encode(properties).len()
}

fn encode(properties: &BasicProperties) -> Vec<u8> {
    gen_properties(properties)(Vec::new().into()).map(|written| written.write).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use lapin::types::{AMQPValue, FieldTable};

    use super::*;

    fn tags_of(properties: &BasicProperties) -> BTreeMap<String, String> {
        to_tags("x", "key", from_lapin(properties).unwrap())
    }

    #[test]
    fn properties_round_trip_through_tags() {
        let mut headers = FieldTable::default();
        headers.insert("text".into(), AMQPValue::LongString("a".into()));
        headers.insert("bytes".into(), AMQPValue::LongString(vec![0xff, 0].into()));
        headers.insert("number".into(), AMQPValue::LongLongInt(5));
        headers.insert("yes".into(), AMQPValue::Boolean(true));
        headers.insert("list".into(), AMQPValue::FieldArray(vec![AMQPValue::Void, AMQPValue::Double(0.5)].into()));
        headers.insert("array".into(), AMQPValue::ByteArray(vec![0xff, 0, 0x80].into()));
        headers.insert("small".into(), AMQPValue::LongInt(-5));
        headers.insert("time".into(), AMQPValue::Timestamp(1_700_000_000));
        headers.insert("float".into(), AMQPValue::Float(0.1));
        headers.insert("nested".into(), AMQPValue::FieldTable(headers.clone()));
        let properties = BasicProperties::default()
            .with_headers(headers.clone())
            .with_content_type("application/json".into())
            .with_priority(7)
            .with_timestamp(1_700_000_000)
            .with_type("order".into());
        assert_eq!(from_tags(&tags_of(&properties), b"").unwrap(), properties);
    }

    #[test]
    fn edited_header_is_sent_as_edited() {
        let mut headers = FieldTable::default();
        headers.insert("tries".into(), AMQPValue::LongInt(1));
        let mut tags = tags_of(&BasicProperties::default().with_headers(headers.clone()));
        tags.insert("rabbitmq.json.tries".into(), "2".into());
        headers.insert("tries".into(), AMQPValue::LongLongInt(2));
        assert_eq!(from_tags(&tags, b"").unwrap().headers(), &Some(headers));
    }

    #[test]
    fn error_names_the_out_of_range_tag() {
        let tags = |name: &str, value: &str| [(name.to_owned(), value.to_owned())].into();
        let invalid = |name, value| from_tags(&tags(name, value), b"").unwrap_err().to_string();
        assert_eq!(invalid("rabbitmq.priority", "300"), "the tag `rabbitmq.priority` is not between 0 and 255");
        assert!(invalid("rabbitmq.reply_to", &"x".repeat(256)).contains("255 bytes"));
    }

    #[test]
    fn text_headers_are_prefixed_except_for_the_bridge_path() {
        let mut headers = FieldTable::default();
        for name in ["region", "version.2", path::TAG] {
            headers.insert(name.into(), AMQPValue::LongString("a".into()));
        }

        let tags = tags_of(&BasicProperties::default().with_headers(headers).with_cluster_id("c".into()));
        let expected = ["rabbitmq.exchange", "rabbitmq.h.region", "rabbitmq.h.version.2.0", "rabbitmq.routing_key"];
        assert_eq!(tags.into_keys().collect::<Vec<_>>(), [&expected[..], &[path::TAG]].concat());
    }

    #[test]
    fn tags_that_describe_the_first_delivery_are_not_sent() {
        let names = ["expiration", "user_id", "routing_key", "redelivered", "json.x-stream-offset", "other"];
        let tags = names.map(|name| (format!("rabbitmq.{name}"), "1".repeat(300))).into();
        assert_eq!(from_tags(&tags, b"").unwrap(), BasicProperties::default());
    }

    #[test]
    fn binary_property_is_sent_as_a_base64_header() {
        let tags = [("rabbitmq.correlation_id64".to_owned(), "////".to_owned())].into();
        let mut headers = FieldTable::default();
        headers.insert("x-kubemq-base64-correlation_id".into(), AMQPValue::LongString("////".into()));
        assert_eq!(from_tags(&tags, b"").unwrap(), BasicProperties::default().with_headers(headers));
    }
}
