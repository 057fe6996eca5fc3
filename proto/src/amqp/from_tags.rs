//! Restores an envelope from tags, which a rule, a transform or an operator may have edited.

use std::collections::BTreeMap;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use serde_json::Value as Json;

use super::wire::{MAX_SHORT_STRING_BYTES, expect_end};
use super::{DecodeError, Envelope, PREFIX, Properties, Table, Value, without_repetition};

type Tags = BTreeMap<String, String>;

/// The delivery mode of a message that survives a restart.
const PERSISTENT: u8 = 2;

/// A tag that is neither a valid property nor a valid header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tag `{name}` {problem}")]
pub struct InvalidTag<'a> {
    /// The tag's name.
    pub name: &'a str,
    /// The tag's value.
    pub value: &'a str,
    /// What is wrong with it.
    pub problem: TagProblem,
}

/// What is wrong with a tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TagProblem {
    /// It starts with `rabbitmq.`, but the rest has no meaning.
    #[error("is not a property or a header")]
    Unknown,
    /// A timestamp is not a number.
    #[error("is not a number in the valid range")]
    NotNumber,
    /// A priority or a delivery mode is not a byte.
    #[error("is not between 0 and 255")]
    NotByte,
    /// A property is too long for a short string.
    #[error("is longer than {MAX_SHORT_STRING_BYTES} bytes")]
    TooLong,
    /// A binary value is not base64.
    #[error("is not base64")]
    NotBase64,
    /// A header under `rabbitmq.json.` is not JSON.
    #[error("is not JSON")]
    NotJson,
    /// AMQP cannot carry the header.
    #[error("is not a valid header: {0}")]
    Header(#[from] DecodeError),
}

impl Envelope {
    /// Returns the envelope in which the AMQP port delivers a message of `queue`.
    ///
    /// A message without an exchange tag was not published by AMQP. It comes from the default exchange, is persistent,
    /// and has `id` as its message id. An invalid tag becomes a text header, whose name is truncated if necessary.
    #[must_use]
    pub fn from_message(tags: &Tags, queue: &[u8], id: &str) -> Self {
        let mut reader = Reader::new(tags, queue.len() + id.len());
        for tag in reader.read_all() {
            let name = reader.copy(&tag.name.as_bytes()[..tag.name.floor_char_boundary(MAX_SHORT_STRING_BYTES)]);
            let value = reader.copy(tag.value.as_bytes());
            reader.push_header(name, Value::Text(value));
        }

        if reader.routing_key.is_none() {
            reader.routing_key = Some(reader.copy(queue));
        }

        if reader.exchange.is_none() {
            let id = reader.short_string(id.as_bytes()).ok().filter(|id| !id.is_empty());
            reader.properties.message_id = reader.properties.message_id.take().or(id);
            reader.properties.delivery_mode.get_or_insert(PERSISTENT);
        }

        reader.finish()
    }

    /// Returns what the valid tags describe, and the other tags. Tags without the prefix become text headers.
    #[must_use]
    pub fn from_tags(tags: &Tags) -> (Self, Vec<InvalidTag<'_>>) {
        let mut reader = Reader::new(tags, 0);
        let invalid = reader.read_all();

        (reader.finish(), invalid)
    }
}

struct Reader<'a> {
    tags: &'a Tags,
    /// One allocation for all strings.
    strings: BytesMut,
    exchange: Option<Bytes>,
    routing_key: Option<Bytes>,
    properties: Properties,
}

impl<'a> Reader<'a> {
    fn new(tags: &'a Tags, extra_bytes: usize) -> Self {
        let tag_bytes: usize = tags.iter().map(|(name, value)| name.len() + value.len()).sum();
        let strings = BytesMut::with_capacity(tag_bytes + extra_bytes);

        Self { tags, strings, exchange: None, routing_key: None, properties: Properties::default() }
    }

    fn finish(self) -> Envelope {
        Envelope {
            exchange: self.exchange.unwrap_or_default(),
            routing_key: self.routing_key.unwrap_or_default(),
            properties: self.properties,
        }
    }

    fn read_all(&mut self) -> Vec<InvalidTag<'a>> {
        let mut invalid = Vec::new();
        for (name, value) in self.tags {
            if let Err(problem) = self.read(name, value) {
                invalid.push(InvalidTag { name, value, problem });
            }
        }

        invalid
    }

    fn read(&mut self, tag: &str, text: &str) -> Result<(), TagProblem> {
        let Some(rest) = tag.strip_prefix(PREFIX) else {
            let value = Value::Text(self.copy(text.as_bytes()));
            return self.add_header(tag.as_bytes(), value);
        };
        let Some((form, name)) = rest.split_once('.') else { return self.read_property(rest, text) };

        match form {
            "h" | "h64" => {
                let value = if form == "h" { self.copy(text.as_bytes()) } else { from_base64(text)? };
                self.add_header(without_repetition(name).unwrap_or(name).as_bytes(), Value::Text(value))
            }
            "json" => {
                let value = self.json_header(name, text)?;
                self.add_header(name.as_bytes(), value)
            }
            // It is read with its JSON, and deleting that tag deletes the header.
            "amqp" => Ok(()),
            "name64" => self.add_header(&from_base64(name)?, from_wire_form(text)?),
            _ => Err(TagProblem::Unknown),
        }
    }

    fn read_property(&mut self, name: &str, text: &str) -> Result<(), TagProblem> {
        match name {
            "delivery_mode" => self.properties.delivery_mode = Some(byte(text)?),
            "priority" => self.properties.priority = Some(byte(text)?),
            "timestamp" => self.properties.timestamp = Some(number(text)?),
            "headers" if text == "{}" => {
                self.properties.headers.get_or_insert_default();
            }
            // The notes of the source connector about its own delivery, and of the port about a dead letter.
            "redelivered" | "forwarded" => {}
            _ => return self.read_string(name, text),
        }

        Ok(())
    }

    fn read_string(&mut self, name: &str, text: &str) -> Result<(), TagProblem> {
        let (name, value) = match name.strip_suffix("64") {
            Some(name) => (name, from_base64(text).and_then(|bytes| self.short_string(&bytes))),
            None => (name, self.short_string(text.as_bytes())),
        };

        let properties = &mut self.properties;
        let field = match name {
            "exchange" => &mut self.exchange,
            "routing_key" => &mut self.routing_key,
            "content_type" => &mut properties.content_type,
            "content_encoding" => &mut properties.content_encoding,
            "correlation_id" => &mut properties.correlation_id,
            "reply_to" => &mut properties.reply_to,
            "expiration" => &mut properties.expiration,
            "message_id" => &mut properties.message_id,
            "type" => &mut properties.kind,
            "user_id" => &mut properties.user_id,
            "app_id" => &mut properties.app_id,
            "cluster_id" => &mut properties.cluster_id,
            _ => return Err(TagProblem::Unknown),
        };

        // The text form sorts first, so it wins if it was added to a message with a binary value.
        field.get_or_insert(value?);
        Ok(())
    }

    /// The wire form applies only as long as the JSON was not edited.
    fn json_header(&self, name: &str, text: &str) -> Result<Value, TagProblem> {
        let json: Json = serde_json::from_str(text).map_err(|_| TagProblem::NotJson)?;
        let exact = self.tags.get(&[PREFIX, "amqp.", name].concat()).and_then(|text| from_wire_form(text).ok());

        match exact {
            Some(exact) if is_described_by(&exact, &json) => Ok(exact),
            _ => Ok(Value::from_json(&json)?),
        }
    }

    fn add_header(&mut self, name: &[u8], value: Value) -> Result<(), TagProblem> {
        let name = self.short_string(name).map_err(|_| DecodeError::NameTooLong)?;
        self.push_header(name, value);

        Ok(())
    }

    fn push_header(&mut self, name: Bytes, value: Value) {
        let new_table = || Table { entries: Vec::with_capacity(self.tags.len()) };
        self.properties.headers.get_or_insert_with(new_table).entries.push((name, value));
    }

    fn short_string(&mut self, bytes: &[u8]) -> Result<Bytes, TagProblem> {
        if bytes.len() > MAX_SHORT_STRING_BYTES { Err(TagProblem::TooLong) } else { Ok(self.copy(bytes)) }
    }

    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if bytes.is_empty() {
            return Bytes::new();
        }

        self.strings.extend_from_slice(bytes);
        self.strings.split().freeze()
    }
}

fn is_described_by(value: &Value, json: &Json) -> bool {
    let own = value.to_json();

    // Parsing can change the last digit of a float, so a difference is checked again after both were parsed.
    own == *json || serde_json::from_str::<Json>(&own.to_string()).is_ok_and(|parsed| parsed == *json)
}

fn number(text: &str) -> Result<u64, TagProblem> {
    u64::from_str(text).map_err(|_| TagProblem::NotNumber)
}

fn byte(text: &str) -> Result<u8, TagProblem> {
    u8::try_from(number(text)?).map_err(|_| TagProblem::NotByte)
}

fn from_base64(text: &str) -> Result<Bytes, TagProblem> {
    STANDARD.decode(text).map(Bytes::from).map_err(|_| TagProblem::NotBase64)
}

fn from_wire_form(text: &str) -> Result<Value, TagProblem> {
    let mut encoded = from_base64(text)?;
    let value = Value::decode(&mut encoded)?;
    expect_end(&encoded)?;

    Ok(value)
}
