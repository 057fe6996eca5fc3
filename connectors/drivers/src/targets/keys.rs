//! The settings that map messages to operations on a key-value target.

use bytes::Bytes;
use kubemq_connectors::template::Template;
use kubemq_connectors::{Failure, Field, Message, Values};

/// The key for each message.
pub(super) const KEY: Field = Field::text(
    "key",
    "the key for each message, with placeholders; use it when senders send plain messages instead of requests",
)
.example("orders/{body.id}");
/// The operation on the key.
pub(super) const METHOD: Field =
    Field::choice("method", &["set", "get", "delete"], "the operation to perform on that key").default("set");
/// The value to write.
pub(super) const VALUE: Field =
    Field::text("value", "the value that `set` writes; defaults to the whole body").example("{body.name}");
/// The key's TTL.
pub(super) const TTL: Field =
    Field::seconds("ttl", 0, i32::MAX as u64, "the key's TTL in seconds; 0 means that it never expires").default("0");

/// The operation to perform for each message.
pub(super) struct KeyMapping {
    key: Template,
    method: Method,
    value: Option<Template>,
    ttl: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Set,
    Get,
    Delete,
}

/// The operation for one message.
pub(super) enum Action {
    Set { value: Bytes, ttl: i64 },
    Get,
    Delete,
}

impl KeyMapping {
    /// Reads a binding's settings. Returns `None` if they have no `key`, in which case each request specifies its
    /// operation.
    pub(super) fn read(values: &Values) -> Result<Option<Self>, Failure> {
        let Some(key) = values.optional(KEY.name) else {
            return match [METHOD, VALUE, TTL].iter().find(|field| values.has(field.name)) {
                Some(field) => Err(Failure::permanent(format_args!("`{}` has no effect without `key`", field.name))),
                None => Ok(None),
            };
        };
        let method = match values.text(METHOD.name) {
            "get" => Method::Get,
            "delete" => Method::Delete,
            _ => Method::Set,
        };
        // Some kinds lack these fields.
        let value = if values.has(VALUE.name) { Some(Template::parse(values.text(VALUE.name))?) } else { None };
        let ttl = if values.has(TTL.name) { values.number(TTL.name) } else { 0 };
        Ok(Some(Self { key: Template::parse(key)?, method, value, ttl }))
    }

    /// Returns the batches for a target that can write several keys in one call.
    #[cfg(any(feature = "http", feature = "mongodb", feature = "redis"))]
    pub(super) fn batching(mapping: Option<&Self>) -> kubemq_connectors::Batching {
        let writes = mapping.is_some_and(|mapping| mapping.method != Method::Get);
        if writes { kubemq_connectors::Batching::WAITING } else { kubemq_connectors::Batching::NONE }
    }

    /// Returns the key and the operation for a message.
    pub(super) fn resolve(&self, message: &Message) -> Result<(String, Action), Failure> {
        let action = match (self.method, &self.value) {
            (Method::Get, _) => Action::Get,
            (Method::Delete, _) => Action::Delete,
            (Method::Set, None) => Action::Set { value: message.body.clone(), ttl: self.ttl },
            (Method::Set, Some(value)) => {
                Action::Set { value: value.render(message, str::to_owned)?.into(), ttl: self.ttl }
            }
        };
        Ok((self.key.render(message, str::to_owned)?, action))
    }
}
