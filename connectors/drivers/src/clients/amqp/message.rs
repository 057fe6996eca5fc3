//! Converts between AMQP 1.0 messages and bodies with tags, so that a message is unchanged after passing through a
//! channel. An application property becomes the tag `KIND.h.NAME`, and any type but string `KIND.type.NAME`. An
//! annotation becomes `KIND.a.NAME`. It is about the broker that the message came from, and so is not sent on.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use fe2o3_amqp::types::messaging::annotations::OwnedKey;
use fe2o3_amqp::types::messaging::{
    AmqpValue, ApplicationProperties, Body, Data, Header, Message, MessageId, Priority, Properties,
};
use fe2o3_amqp::types::primitives::{Binary, SimpleValue, Symbol, Timestamp, Uuid, Value};
use kubemq_connectors::content::Content;
use kubemq_connectors::{Failure, Item};
use serde_json::{Map, Value as Json, json};

use super::undecodable::{self, COMPOUND, ENCODING};
use crate::messaging::tags;

pub(crate) type AmqpMessage = Message<Body<Value>>;

/// Maximum size of a property that is restored from its AMQP encoding. The decoder has no limit for nesting.
const MAX_ENCODED_BYTES: usize = 256;
/// The annotations that have another tag, or that are only about one delivery.
const UNTAGGED_ANNOTATIONS: &[&str] =
    &["x-opt-lock-token", "x-opt-locked-until", "x-opt-offset", "x-opt-partition-key"];

pub(crate) fn annotation<'a>(message: &'a AmqpMessage, name: &str) -> Option<&'a Value> {
    message.message_annotations.as_ref()?.get(&OwnedKey::from(name))
}

/// Returns an annotation that is a string, a number or a time as text.
pub(crate) fn annotation_text(message: &AmqpMessage, name: &str) -> Option<String> {
    annotation(message, name).map(to_json).filter(|value| !value.is_null()).map(json_text)
}

fn json_text(value: Json) -> String {
    match value {
        Json::String(text) => text,
        other => other.to_string(),
    }
}

pub(super) fn uuid_text(uuid: &Uuid) -> String {
    uuid::Uuid::from_bytes(*uuid.as_inner()).to_string()
}

fn parse_uuid(text: &str) -> Option<Uuid> {
    Some(uuid::Uuid::try_parse(text).ok()?.into_bytes().into())
}

/// Converts a value. Bytes become base64, and times milliseconds since the Unix epoch.
pub(super) fn to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Bool(value) => json!(value),
        Value::Ubyte(value) => json!(value),
        Value::Ushort(value) => json!(value),
        Value::Uint(value) => json!(value),
        Value::Ulong(value) => json!(value),
        Value::Byte(value) => json!(value),
        Value::Short(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::Long(value) => json!(value),
        Value::Float(value) => json!(value.0),
        Value::Double(value) => json!(value.0),
        Value::Decimal32(value) => STANDARD.encode(value.as_inner()).into(),
        Value::Decimal64(value) => STANDARD.encode(value.as_inner()).into(),
        Value::Decimal128(value) => STANDARD.encode(value.as_inner()).into(),
        Value::Char(value) => json!(value),
        Value::Timestamp(value) => value.milliseconds().into(),
        Value::Uuid(value) => uuid_text(value).into(),
        Value::Binary(value) => STANDARD.encode(value).into(),
        Value::String(value) => value.as_str().into(),
        Value::Symbol(value) => value.as_str().into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Array(items) => items.0.iter().map(to_json).collect(),
        Value::Map(entries) => entries.iter().map(|(key, value)| (json_text(to_json(key)), to_json(value))).collect(),
        Value::Described(described) => to_json(&described.value),
    }
}

pub(crate) fn application_json(message: &AmqpMessage) -> Map<String, Json> {
    let properties = message.application_properties.iter().flat_map(|properties| properties.iter());
    properties.map(|(name, value)| (name.clone(), to_json(&value.clone().into()))).collect()
}

/// Returns the type of a property and its value as text, or else as bytes.
fn encode(value: &SimpleValue) -> (&'static str, Vec<u8>) {
    let (kind, text) = match value {
        SimpleValue::Null => ("null", String::new()),
        SimpleValue::Bool(value) => ("boolean", value.to_string()),
        SimpleValue::Ubyte(value) => ("ubyte", value.to_string()),
        SimpleValue::Ushort(value) => ("ushort", value.to_string()),
        SimpleValue::Uint(value) => ("uint", value.to_string()),
        SimpleValue::Ulong(value) => ("ulong", value.to_string()),
        SimpleValue::Byte(value) => ("byte", value.to_string()),
        SimpleValue::Short(value) => ("short", value.to_string()),
        SimpleValue::Int(value) => ("int", value.to_string()),
        SimpleValue::Long(value) => ("long", value.to_string()),
        SimpleValue::Float(value) => ("float", value.to_string()),
        SimpleValue::Double(value) => ("double", value.to_string()),
        SimpleValue::Char(value) => ("char", value.to_string()),
        SimpleValue::Timestamp(value) => ("timestamp", value.milliseconds().to_string()),
        SimpleValue::Uuid(value) => ("uuid", uuid_text(value)),
        SimpleValue::String(value) => ("string", value.clone()),
        SimpleValue::Symbol(value) => ("symbol", value.as_str().to_owned()),
        SimpleValue::Binary(value) => return ("binary", value.to_vec()),
        SimpleValue::Described(value) if undecodable::unwrap(value, COMPOUND).is_some() => {
            ("json", to_json(&value.value).to_string())
        }
        other => return ("encoded", serde_amqp::to_vec(other).unwrap_or_default()),
    };
    (kind, text.into_bytes())
}

/// Reverses [`encode`].
fn decode(kind: &str, bytes: &[u8]) -> Option<SimpleValue> {
    if kind == "encoded" && bytes.len() <= MAX_ENCODED_BYTES {
        return serde_amqp::from_slice(bytes).ok();
    }
    let Some(text) = std::str::from_utf8(bytes).ok().filter(|_| !matches!(kind, "binary" | "encoded")) else {
        return Some(SimpleValue::Binary(Binary::from(bytes)));
    };
    Some(match kind {
        "null" => SimpleValue::Null,
        "boolean" => SimpleValue::Bool(text.parse().ok()?),
        "ubyte" => SimpleValue::Ubyte(text.parse().ok()?),
        "ushort" => SimpleValue::Ushort(text.parse().ok()?),
        "uint" => SimpleValue::Uint(text.parse().ok()?),
        "ulong" => SimpleValue::Ulong(text.parse().ok()?),
        "byte" => SimpleValue::Byte(text.parse().ok()?),
        "short" => SimpleValue::Short(text.parse().ok()?),
        "int" => SimpleValue::Int(text.parse().ok()?),
        "long" => SimpleValue::Long(text.parse().ok()?),
        "float" => text.parse::<f32>().ok()?.into(),
        "double" => text.parse::<f64>().ok()?.into(),
        "char" => SimpleValue::Char(text.parse().ok()?),
        "timestamp" => SimpleValue::Timestamp(Timestamp::from_milliseconds(text.parse().ok()?)),
        "uuid" => SimpleValue::Uuid(parse_uuid(text)?),
        "symbol" => SimpleValue::Symbol(text.into()),
        // AMQP allows no list or map as a property.
        "string" | "json" => text.into(),
        _ => return None,
    })
}

/// Returns the text of an id, and its type unless it is a string.
fn id_text(id: &MessageId) -> (String, Option<String>) {
    match id {
        MessageId::String(text) => (text.clone(), None),
        MessageId::Ulong(number) => (number.to_string(), Some("ulong".to_owned())),
        MessageId::Uuid(uuid) => (uuid_text(uuid), Some("uuid".to_owned())),
        MessageId::Binary(bytes) => (STANDARD.encode(bytes), Some("binary".to_owned())),
    }
}

fn parse_id(text: &str, kind: Option<&str>) -> MessageId {
    let typed = match kind {
        Some("ulong") => text.parse().ok().map(MessageId::Ulong),
        Some("uuid") => parse_uuid(text).map(MessageId::Uuid),
        Some("binary") => STANDARD.decode(text).ok().map(|bytes| MessageId::Binary(bytes.into())),
        _ => None,
    };
    typed.unwrap_or_else(|| MessageId::String(text.to_owned()))
}

/// Returns a message's standard properties that are set.
pub(crate) fn properties(message: &AmqpMessage) -> BTreeMap<&'static str, String> {
    let header = message.header.clone().unwrap_or_default();
    let all = message.properties.clone().unwrap_or_default();
    let (id, id_type) = all.message_id.as_ref().map(id_text).unzip();
    let (correlation_id, correlation_id_type) = all.correlation_id.as_ref().map(id_text).unzip();
    let pairs = [
        ("message_id", id),
        ("message_id_type", id_type.flatten()),
        ("correlation_id", correlation_id),
        ("correlation_id_type", correlation_id_type.flatten()),
        ("to", all.to),
        ("subject", all.subject),
        ("reply_to", all.reply_to),
        ("content_type", all.content_type.map(|symbol| symbol.0)),
        ("content_encoding", all.content_encoding.map(|symbol| symbol.0)),
        ("creation_time", all.creation_time.map(|time| time.milliseconds().to_string())),
        ("group_id", all.group_id),
        ("group_sequence", all.group_sequence.map(|number| number.to_string())),
        ("reply_to_group_id", all.reply_to_group_id),
        ("priority", (header.priority != Priority::default()).then(|| header.priority.0.to_string())),
        ("delivery_count", (header.delivery_count > 0).then(|| header.delivery_count.to_string())),
    ];
    pairs.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// Returns an item with the body and the tags of a message from an address.
pub(crate) fn to_item(message: AmqpMessage, kind: &str, address: &str) -> Item {
    let mut named = properties(&message);
    named.insert("address", address.to_owned());
    named.extend(annotation_text(&message, "x-opt-partition-key").map(|key| ("partition_key", key)));
    let (data, body_type): (Vec<u8>, _) = match message.body {
        Body::Data(sections) => (sections.iter().map(|data| &data.0[..]).collect::<Vec<_>>().concat(), None),
        Body::Empty | Body::Value(AmqpValue(Value::Null)) => (Vec::new(), None),
        Body::Value(AmqpValue(Value::Binary(bytes))) => (bytes.into_vec(), None),
        Body::Value(AmqpValue(Value::String(text))) => (text.into(), Some("text")),
        Body::Value(AmqpValue(Value::Described(value))) => match undecodable::unwrap(&value, ENCODING) {
            Some(Value::Binary(bytes)) => (bytes.to_vec(), Some("amqp")),
            _ => (to_json(&value.value).to_string().into(), Some("json")),
        },
        Body::Value(AmqpValue(value)) => (to_json(&value).to_string().into(), Some("json")),
        Body::Sequence(sections) => {
            let items: Json = sections.iter().flat_map(|section| &section.0).map(to_json).collect();
            (items.to_string().into(), Some("json"))
        }
    };
    named.extend(body_type.map(|body_type| ("body_type", body_type.to_owned())));
    let mut all: Vec<_> = named.into_iter().map(|(name, value)| (format!("{kind}.{name}"), value)).collect();
    for (name, value) in message.application_properties.iter().flat_map(|properties| properties.iter()) {
        let (value_type, bytes) = encode(value);
        tags::push_header(&mut all, kind, name, 0, &bytes);
        if value_type != "string" {
            all.push((format!("{kind}.type.{name}"), value_type.to_owned()));
        }
    }
    for (key, value) in message.message_annotations.iter().flat_map(|annotations| annotations.iter()) {
        let name = match key {
            OwnedKey::Symbol(name) => name.as_str().to_owned(),
            OwnedKey::Ulong(code) => code.to_string(),
        };
        if !UNTAGGED_ANNOTATIONS.contains(&name.as_str()) {
            all.push((format!("{kind}.a.{name}"), json_text(to_json(value))));
        }
    }
    Item { data: data.into(), tags: all, ..Item::default() }
}

/// Builds a durable message. `given` returns the standard properties that override those in the tags.
pub(crate) fn from_tags<'a>(
    data: &Bytes,
    all: &'a BTreeMap<String, String>,
    kind: &str,
    given: impl Fn(&str) -> Option<&'a str>,
) -> Result<AmqpMessage, Failure> {
    let tag = |name: &str| all.get(&format!("{kind}.{name}")).map(String::as_str);
    let declared = Content::from_tags(all, data);
    let either = |name: &str| given(name).or_else(|| tag(name)).or(declared.property(name));
    let text = |name: &str| either(name).map(str::to_owned);
    let id = |name: &str| match given(name) {
        Some(text) => Some(MessageId::String(text.to_owned())),
        None => tag(name).map(|text| parse_id(text, tag(&format!("{name}_type")))),
    };
    let symbol = |name: &str| match either(name) {
        Some(text) if !text.is_ascii() => Err(Failure::permanent(format_args!("`{name}` is not ASCII"))),
        text => Ok(text.map(Symbol::from)),
    };
    let properties = Properties {
        message_id: id("message_id"),
        correlation_id: id("correlation_id"),
        // The tag names where the message was, not where it goes.
        to: given("to").map(str::to_owned),
        subject: text("subject"),
        reply_to: text("reply_to"),
        content_type: symbol("content_type")?,
        content_encoding: symbol("content_encoding")?,
        creation_time: tag("creation_time").and_then(|time| time.parse().ok()).map(Timestamp::from_milliseconds),
        group_id: text("group_id"),
        group_sequence: either("group_sequence").and_then(|number| number.parse().ok()),
        reply_to_group_id: text("reply_to_group_id"),
        ..Properties::default()
    };
    let mut application = ApplicationProperties::default();
    for (name, bytes) in tags::headers(all, kind)? {
        let value_type = tag(&format!("type.{name}")).unwrap_or("string");
        let invalid = || Failure::permanent(format_args!("the property `{name}` is not of the type `{value_type}`"));
        let value = decode(value_type, &bytes).ok_or_else(invalid)?;
        application.insert(name, value);
    }
    let priority = either("priority").and_then(|number| number.parse().ok()).map(Priority).unwrap_or_default();
    let as_text = || std::str::from_utf8(data).ok().filter(|_| tag("body_type") == Some("text"));
    Ok(Message {
        header: Some(Header { durable: true, priority, ..Header::default() }),
        delivery_annotations: None,
        message_annotations: None,
        properties: Some(properties),
        application_properties: Some(application).filter(|properties| !properties.is_empty()),
        body: as_text().map_or_else(|| Data::from(&data[..]).into(), |text| Body::Value(AmqpValue(text.into()))),
        footer: None,
    })
}

#[cfg(test)]
mod tests {
    use fe2o3_amqp::types::primitives::OrderedMap;
    use serde_amqp::described::Described;
    use serde_amqp::descriptor::Descriptor;

    use super::*;

    fn empty() -> AmqpMessage {
        from_tags(&Bytes::new(), &BTreeMap::new(), "amqp", |_| None).unwrap()
    }

    #[test]
    fn types_survive_a_channel() {
        let span = Described { descriptor: Descriptor::Name("com.microsoft:timespan".into()), value: Value::Long(7) };
        let values = [
            SimpleValue::Null,
            true.into(),
            u64::MAX.into(),
            (-7_i32).into(),
            0.1_f32.into(),
            Timestamp::from_milliseconds(5).into(),
            Uuid::from([7; 16]).into(),
            Binary::from(&b"text"[..]).into(),
            Binary::from(&b"\xff"[..]).into(),
            "007".into(),
            SimpleValue::Described(Box::new(span)),
        ];
        let mut message = empty();
        let named = values.into_iter().zip('a'..).map(|(value, name)| (name.to_string(), value));
        message.application_properties = Some(ApplicationProperties(named.collect()));
        let ids = Properties::builder().message_id(Uuid::from([1; 16])).correlation_id(Binary::from(&b"\0\xff"[..]));
        message.properties = Some(ids.subject("s").group_sequence(3).build());
        message.body = Body::Value(AmqpValue("hello".into()));
        let item = to_item(message.clone(), "amqp", "orders");
        assert_eq!(from_tags(&item.data, &item.tags.into_iter().collect(), "amqp", |_| None).unwrap(), message);
    }

    #[test]
    fn bodies_of_any_form_keep_their_content() {
        let data = |body| to_item(Message { body, ..empty() }, "amqp", "orders").data;
        assert_eq!(data(Body::Data(vec![Data::from(*b"ab"), Data::from(*b"c")].into())), "abc");
        let map = OrderedMap::from_iter([(Value::Int(1), Value::List(vec![Value::Ulong(u64::MAX), Value::Null]))]);
        assert_eq!(data(Body::Value(AmqpValue(Value::Map(map)))), r#"{"1":[18446744073709551615,null]}"#);
    }
}
