//! The settings that map messages to operations on a key-value target.

use bytes::Bytes;
use kubemq_connectors::template::Template;
use kubemq_connectors::{Failure, Field, Message, Values};

use super::tombstone;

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
    Field::seconds("ttl", 0, i32::MAX as u64, "the key's TTL, such as `10m`; 0 means that it never expires")
        .default("0")
        .deletes_data();

/// The operation to perform for each message.
pub(super) struct KeyMapping {
    key: Template,
    method: Method,
    value: Option<Template>,
    ttl: i64,
    deletes_on_tombstone: bool,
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
            return match [METHOD, VALUE, TTL, tombstone::DELETE].iter().find(|field| values.has(field.name)) {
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
        let key = Template::parse(key)?;
        let deletes_on_tombstone = tombstone::deletes(values);
        if deletes_on_tombstone {
            if method == Method::Get {
                return Err(Failure::permanent("`delete_on_tombstone` does not apply to `method: get`"));
            }
            tombstone::check_template(KEY.name, &key)?;
        }
        Ok(Some(Self { key, method, value, ttl, deletes_on_tombstone }))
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
            _ if self.deletes_on_tombstone && tombstone::is_tombstone(message) => Action::Delete,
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

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<KeyMapping, String> {
        let values = Values::check(&[&[KEY, METHOD, tombstone::DELETE]], settings.iter().copied()).unwrap();
        KeyMapping::read(&values).map(Option::unwrap).map_err(|failure| failure.to_string())
    }

    #[test]
    fn only_a_tombstone_deletes_and_only_with_the_option() {
        let deletes = |option: &str, body: &'static str, flag: &str| {
            let tags = [("kafka.key", "a"), ("kafka.tombstone", flag)].map(|(name, value)| (name.into(), value.into()));
            let message = Message { body: body.into(), tags: tags.into(), ..Message::default() };
            let mapping = read(&[("key", "{tags.kafka.key}"), ("delete_on_tombstone", option)]).unwrap();
            matches!(mapping.resolve(&message).unwrap(), (key, Action::Delete) if key == "a")
        };
        assert!(deletes("true", "", "true"));
        assert!(!deletes("false", "", "true") && !deletes("true", "{}", "true") && !deletes("true", "", "false"));
    }

    #[test]
    fn settings_under_which_a_tombstone_cannot_delete_are_rejected() {
        for (settings, error) in [
            (&[("key", "{body.id}")][..], "`key` uses `{body.id}`"),
            (&[("key", "{message_id}")], "`key` uses `{message_id}`"),
            (&[("key", "{tags.kafka.offset}")], "`key` uses `{tags.kafka.offset}`"),
            (&[("key", "{date}/{tags.kafka.key}")], "`key` uses `{date}`"),
            (&[("key", "{tags.kafka.key}"), ("method", "get")], "`delete_on_tombstone` does not apply"),
            (&[], "`delete_on_tombstone` has no effect"),
        ] {
            let settings = [settings, &[("delete_on_tombstone", "true")]].concat();
            assert!(read(&settings).err().unwrap().starts_with(error), "{error}");
        }
    }
}
