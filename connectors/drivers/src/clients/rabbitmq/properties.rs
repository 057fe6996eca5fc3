//! Maps AMQP 0-9-1 properties and headers to and from tags.
//!
//! A header that is not a string becomes the tag `rabbitmq.json.NAME`. If JSON cannot express its type or its bytes,
//! the tag `rabbitmq.amqp.NAME` also holds it in the protocol's encoding, from which a target restores it exactly.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::Failure;
use kubemq_connectors::content::Content;
use lapin::BasicProperties;
use lapin::types::generation::gen_value;
use lapin::types::parsing::parse_value;
use lapin::types::{AMQPValue, FieldTable, LongString, ShortString};
use serde_json::{Map, Value};

use super::short_string;
use crate::messaging::tags;

/// The header in which a stream queue states a message's offset. It describes the delivery, not the message.
pub(crate) const STREAM_OFFSET: &str = "x-stream-offset";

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

/// Rebuilds properties from the tags that [`push_headers`] and a source created. All other tags become headers.
pub(crate) fn from_tags(message_tags: &BTreeMap<String, String>, body: &[u8]) -> Result<BasicProperties, Failure> {
    let tag = |name: &str| message_tags.get(&format!("rabbitmq.{name}")).map(String::as_str);
    let declared = Content::from_tags(message_tags, body);
    let text = |name: &str| tag(name).or(declared.property(name)).map(|value| short_string(name, value)).transpose();
    let number = |name: &str| {
        let invalid =
            || Failure::permanent(format_args!("the tag `rabbitmq.{name}` is not a number in the valid range"));
        tag(name).map(|value| value.parse::<u64>().map_err(|_| invalid())).transpose()
    };
    let small = |name: &str| {
        let invalid = |_| Failure::permanent(format_args!("the tag `rabbitmq.{name}` is not between 0 and 255"));
        number(name)?.map(u8::try_from).transpose().map_err(invalid)
    };
    let mut properties = BasicProperties::default();
    macro_rules! set {
        ($($with:ident = $value:expr;)*) => { $(if let Some(value) = $value { properties = properties.$with(value); })* };
    }
    set! {
        with_delivery_mode = small("delivery_mode")?;
        with_priority = small("priority")?;
        with_correlation_id = text("correlation_id")?;
        with_reply_to = text("reply_to")?;
        with_message_id = text("message_id")?;
        with_timestamp = number("timestamp")?;
        with_type = text("type")?;
        with_app_id = text("app_id")?;
        with_content_type = text("content_type")?;
        with_content_encoding = text("content_encoding")?;
    }
    let mut headers = FieldTable::default();
    for (name, value) in tags::headers(message_tags, "rabbitmq")? {
        headers.insert(short_string("a header name", &name)?, AMQPValue::LongString(LongString::from(value.to_vec())));
    }
    for (tag, value) in message_tags {
        if let Some(name) = tag.strip_prefix("rabbitmq.json.").filter(|name| *name != STREAM_OFFSET) {
            let value: Value = serde_json::from_str(value)
                .map_err(|_| Failure::permanent(format_args!("the tag `{tag}` is not JSON")))?;
            // The exact form applies only as long as the readable one was not edited.
            let exact = message_tags.get(&format!("rabbitmq.amqp.{name}")).and_then(|text| decode(text));
            let exact = exact.filter(|exact| {
                serde_json::from_str::<Value>(&to_json(exact).to_string()).is_ok_and(|json| json == value)
            });
            headers.insert(short_string("a header name", name)?, exact.map_or_else(|| from_json(value), Ok)?);
        }
    }
    if !headers.inner().is_empty() {
        properties = properties.with_headers(headers);
    }
    Ok(properties)
}

/// Adds headers as tags. Non-string headers get a separate tag prefix, so that a number is restored as a number.
pub(crate) fn push_headers(message_tags: &mut Vec<(String, String)>, headers: &FieldTable) {
    for (name, value) in headers {
        match value {
            AMQPValue::LongString(text) => {
                tags::push_header(message_tags, "rabbitmq", name.as_str(), 0, text.as_bytes())
            }
            other => {
                let json = to_json(other).to_string();
                let restored = serde_json::from_str(&json).ok().and_then(|json| from_json(json).ok());
                if restored.as_ref() != Some(other) {
                    message_tags.push((format!("rabbitmq.amqp.{name}"), STANDARD.encode(encode(other))));
                }
                message_tags.push((format!("rabbitmq.json.{name}"), json));
            }
        }
    }
}

/// Returns an upper bound for the size of the frame that carries these properties.
pub(crate) fn frame_bytes(properties: &BasicProperties) -> usize {
    /// The frame's own fields, the flags, the fixed-size properties and the length prefixes.
    const OVERHEAD: usize = 48;
    let headers = properties.headers().iter().flatten();
    let headers: usize = headers.map(|(name, value)| 1 + name.as_str().len() + encode(value).len()).sum();
    OVERHEAD + headers + property_strings(properties).iter().map(|(_, value)| value.len()).sum::<usize>()
}

fn encode(value: &AMQPValue) -> Vec<u8> {
    gen_value(value)(Vec::new().into()).map(|written| written.write).unwrap_or_default()
}

fn decode(text: &str) -> Option<AMQPValue> {
    let bytes = STANDARD.decode(text).ok()?;
    parse_value(bytes.as_slice()).ok().map(|(_, value)| value)
}

/// Converts a table to JSON.
pub(crate) fn table_to_json(table: &FieldTable) -> Value {
    Value::Object(table.into_iter().map(|(name, value)| (name.to_string(), to_json(value))).collect::<Map<_, _>>())
}

fn to_json(value: &AMQPValue) -> Value {
    match value {
        AMQPValue::Boolean(value) => (*value).into(),
        AMQPValue::ShortShortInt(value) => (*value).into(),
        AMQPValue::ShortShortUInt(value) => (*value).into(),
        AMQPValue::ShortInt(value) => (*value).into(),
        AMQPValue::ShortUInt(value) => (*value).into(),
        AMQPValue::LongInt(value) => (*value).into(),
        AMQPValue::LongUInt(value) => (*value).into(),
        AMQPValue::LongLongInt(value) => (*value).into(),
        AMQPValue::Float(value) => (*value).into(),
        AMQPValue::Double(value) => (*value).into(),
        AMQPValue::DecimalValue(value) => (f64::from(value.value) / 10_f64.powi(i32::from(value.scale))).into(),
        AMQPValue::ShortString(value) => value.as_str().into(),
        AMQPValue::LongString(value) => String::from_utf8_lossy(value.as_bytes()).into(),
        AMQPValue::FieldArray(values) => values.as_slice().iter().map(to_json).collect(),
        AMQPValue::Timestamp(value) => (*value).into(),
        AMQPValue::FieldTable(table) => table_to_json(table),
        AMQPValue::ByteArray(value) => String::from_utf8_lossy(value.as_slice()).into(),
        AMQPValue::Void => Value::Null,
    }
}

fn from_json(value: Value) -> Result<AMQPValue, Failure> {
    Ok(match value {
        Value::Null => AMQPValue::Void,
        Value::Bool(value) => AMQPValue::Boolean(value),
        Value::Number(value) => match value.as_i64() {
            Some(value) => AMQPValue::LongLongInt(value),
            None => AMQPValue::Double(value.as_f64().unwrap_or_default()),
        },
        Value::String(value) => AMQPValue::LongString(value.into()),
        Value::Array(values) => {
            let values: Result<Vec<AMQPValue>, Failure> = values.into_iter().map(from_json).collect();
            AMQPValue::FieldArray(values?.into())
        }
        Value::Object(values) => {
            let mut table = FieldTable::default();
            for (name, value) in values {
                table.insert(short_string("a header name", &name)?, from_json(value)?);
            }
            AMQPValue::FieldTable(table)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let mut tags = vec![("rabbitmq.exchange".to_owned(), "x".to_owned())];
        tags.extend(property_strings(&properties).into_iter().map(|(name, value)| (format!("rabbitmq.{name}"), value)));
        push_headers(&mut tags, &headers);
        assert_eq!(from_tags(&tags.into_iter().collect(), b"").unwrap(), properties);
    }

    #[test]
    fn edited_header_is_sent_as_edited() {
        let mut headers = FieldTable::default();
        headers.insert("tries".into(), AMQPValue::LongInt(1));
        let mut tags = Vec::new();
        push_headers(&mut tags, &headers);
        let mut tags: BTreeMap<String, String> = tags.into_iter().collect();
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
}
