//! Converts an envelope to tags.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;

use super::{Envelope, PREFIX, Table, Value, without_repetition};

type Tags = BTreeMap<String, String>;

/// Which tag a text header becomes. Both forms convert back to the same header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextHeaders {
    /// The tag of its own name, so that rules can read it. A name that is empty or starts with `rabbitmq.` is prefixed.
    Plain,
    /// `rabbitmq.h.NAME`, as a connector names the headers of another broker.
    Prefixed,
}

impl Envelope {
    /// Returns the tags of a message that was published on the AMQP port.
    #[must_use]
    pub fn to_tags(&self) -> Tags {
        self.to_tags_with(TextHeaders::Plain)
    }

    /// Returns the tags of a message.
    #[must_use]
    pub fn to_tags_with(&self, text_headers: TextHeaders) -> Tags {
        let properties = &self.properties;
        let mut tags = Tags::new();

        let strings = [
            ("exchange", Some(&self.exchange)),
            ("routing_key", Some(&self.routing_key)),
            ("content_type", properties.content_type.as_ref()),
            ("content_encoding", properties.content_encoding.as_ref()),
            ("correlation_id", properties.correlation_id.as_ref()),
            ("reply_to", properties.reply_to.as_ref()),
            ("expiration", properties.expiration.as_ref()),
            ("message_id", properties.message_id.as_ref()),
            ("type", properties.kind.as_ref()),
            ("user_id", properties.user_id.as_ref()),
            ("app_id", properties.app_id.as_ref()),
            ("cluster_id", properties.cluster_id.as_ref()),
        ];
        for (name, value) in strings {
            let Some(value) = value else { continue };
            let (suffix, text) = text_or_base64(value);
            tags.insert([PREFIX, name, suffix].concat(), text);
        }

        let numbers = [
            ("delivery_mode", properties.delivery_mode.map(u64::from)),
            ("priority", properties.priority.map(u64::from)),
            ("timestamp", properties.timestamp),
        ];
        for (name, value) in numbers {
            let Some(value) = value else { continue };
            tags.insert([PREFIX, name].concat(), value.to_string());
        }

        if let Some(headers) = &properties.headers {
            insert_headers(&mut tags, headers, text_headers);
        }

        tags
    }
}

fn insert_headers(tags: &mut Tags, headers: &Table, text_headers: TextHeaders) {
    if headers.is_empty() {
        tags.insert([PREFIX, "headers"].concat(), "{}".to_owned());
    }

    // In reverse, so that the first entry of a repeated name remains.
    for (name, value) in headers.iter().rev() {
        match (std::str::from_utf8(name), value) {
            (Ok(name), Value::Text(text)) => insert_text(tags, name, text, text_headers),
            (Ok(name), _) => insert_json(tags, name, value),
            (Err(_), _) => {
                tags.insert([PREFIX, "name64.", &STANDARD.encode(name)].concat(), wire_form(value));
            }
        }
    }
}

fn insert_text(tags: &mut Tags, name: &str, value: &[u8], text_headers: TextHeaders) {
    let (suffix, text) = text_or_base64(value);
    let is_plain =
        text_headers == TextHeaders::Plain && suffix.is_empty() && !name.is_empty() && !name.starts_with(PREFIX);
    if is_plain {
        tags.insert(name.to_owned(), text);
        return;
    }

    let repetition = if without_repetition(name).is_some() { ".0" } else { "" };
    tags.insert([PREFIX, "h", suffix, ".", name, repetition].concat(), text);
}

fn insert_json(tags: &mut Tags, name: &str, value: &Value) {
    let json = value.to_json().to_string();
    if !is_exact(value, &json) {
        tags.insert([PREFIX, "amqp.", name].concat(), wire_form(value));
    }

    tags.insert(json_tag(name), json);
}

/// Returns the tag of a header that is not text.
#[must_use]
pub fn json_tag(header: &str) -> String {
    [PREFIX, "json.", header].concat()
}

/// Returns whether the value can be restored from its JSON alone.
fn is_exact(value: &Value, json: &str) -> bool {
    match value {
        Value::Bool(_) | Value::I64(_) | Value::Void => true,
        Value::F64(_) | Value::Array(_) | Value::Table(_) => {
            let restored = serde_json::from_str(json).ok().and_then(|json| Value::from_json(&json).ok());
            restored.as_ref() == Some(value)
        }
        _ => false,
    }
}

/// Returns the suffix for the tag's name, and its value.
fn text_or_base64(value: &[u8]) -> (&'static str, String) {
    match std::str::from_utf8(value) {
        Ok(text) => ("", text.to_owned()),
        Err(_) => ("64", STANDARD.encode(value)),
    }
}

fn wire_form(value: &Value) -> String {
    let mut encoded = BytesMut::with_capacity(16);
    value.encode(&mut encoded);
    STANDARD.encode(encoded)
}
