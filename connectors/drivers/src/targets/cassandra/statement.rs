//! CQL statements and the values for their placeholders.

use std::collections::BTreeMap;

use kubemq_connectors::template::MessagePart;
use kubemq_connectors::{Failure, Message};
use serde_json::value::RawValue;

use crate::targets::keys::Action;
use crate::targets::sql::argument::{Argument, members};
use crate::targets::sql::text::{Placeholders, Quotes, is_one_of, words};

/// The value for a placeholder; `None` leaves its column as it is.
pub(super) type Arguments = Vec<Option<Argument>>;

/// A statement with the server's own placeholders.
pub(super) struct Cql {
    pub(super) text: String,
    pub(super) is_read: bool,
    /// Whether running it again, or concurrently with others in the order of their timestamps, has the same effect.
    pub(super) is_idempotent: bool,
}

impl Cql {
    fn new(text: String) -> Result<Self, Failure> {
        let first = words(&text, Quotes::Cql).next();
        if first.is_none() {
            return Err(Failure::permanent("no query string found: put the CQL in `data`"));
        }
        if is_one_of(first, &["use"]) {
            return Err(Failure::permanent("`USE` would affect other requests: write tables as KEYSPACE.TABLE"));
        }
        // Conditions, counters and list operations depend on what is stored, and some functions on the time.
        let depends_on_state = |word: &str| {
            is_one_of(Some(word), &["if", "+", "-", "[", "now", "uuid"])
                || ["date", "time", "timestamp", "timeuuid"]
                    .iter()
                    .any(|unit| word.replace('_', "").to_ascii_lowercase().strip_prefix("current") == Some(*unit))
        };
        let is_read = is_one_of(first, &["select"]);
        let is_write = is_one_of(first, &["delete", "insert", "update"]);
        let is_idempotent = is_read || is_write && !words(&text, Quotes::Cql).any(depends_on_state);
        Ok(Self { text, is_read, is_idempotent })
    }

    /// Reads the statement in a request. Without `parameters`, it is sent as it is.
    pub(super) fn of_request(data: &[u8], parameters: Option<&str>) -> Result<(Self, Arguments), Failure> {
        let text = std::str::from_utf8(data).map_err(|_| Failure::permanent("the statement is not valid UTF-8"))?;
        let Some(parameters) = parameters else { return Ok((Self::new(text.to_owned())?, Vec::new())) };
        let parameters: BTreeMap<String, &RawValue> = members(parameters.as_bytes()).map_err(|error| {
            Failure::permanent(format_args!("`parameters` is not a JSON object such as {{\"id\": 5}}: {error}"))
        })?;
        let text = Placeholders::parse(text, Quotes::Cql);
        let named = |name: &String| match parameters.get(name) {
            Some(json) => Ok(Some(Argument::from_parameter(json.get()))),
            None => Err(Failure::permanent(format_args!("`parameters` has no `{name}`, which the statement uses"))),
        };
        Ok((Self::new(text.render(|_| "?".into()))?, text.names.iter().map(named).collect::<Result<_, _>>()?))
    }

    /// Returns the statement for an operation on a table of keys and values.
    pub(super) fn of_action(table: &str, action: &Action) -> Self {
        let text = match action {
            Action::Get => format!("SELECT value FROM {table} WHERE key = ?"),
            Action::Delete => format!("DELETE FROM {table} WHERE key = ?"),
            // A TTL of 0 would override the table's default.
            Action::Set { ttl: 0, .. } => format!("INSERT INTO {table} (key, value) VALUES (?, ?)"),
            Action::Set { .. } => format!("INSERT INTO {table} (key, value) VALUES (?, ?) USING TTL ?"),
        };
        Self { text, is_read: matches!(action, Action::Get), is_idempotent: true }
    }
}

/// Returns the values for [`Cql::of_action`].
pub(super) fn action_arguments(key: String, action: Action) -> Arguments {
    let mut arguments = vec![Some(Argument::Text(key))];
    if let Action::Set { value, ttl } = action {
        arguments.push(Some(Argument::Bytes(value)));
        arguments.extend((ttl > 0).then(|| Some(Argument::Json(ttl.to_string()))));
    }
    arguments
}

/// The statement in a binding's settings.
pub(super) struct Configured {
    pub(super) cql: Cql,
    parts: Vec<MessagePart>,
}

impl Configured {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let text = Placeholders::parse(text, Quotes::Cql);
        let parts = text.names.iter().map(|name| MessagePart::parse(name)).collect::<Result<_, _>>()?;
        Ok(Self { cql: Cql::new(text.render(|_| "?".into()))?, parts })
    }

    pub(super) fn arguments(&self, message: &Message) -> Result<Arguments, Failure> {
        let argument = |part: &MessagePart| {
            Ok(Some(Argument::of(part, message)?).filter(|value| *value != Argument::Null || part.is_null(message)))
        };
        self.parts.iter().map(argument).collect()
    }
}

/// Returns `KEYSPACE.TABLE`. A name cannot be bound as a parameter, so it may contain only what Cassandra allows.
pub(super) fn table_name(keyspace: &str, table: &str) -> Result<String, Failure> {
    for name in [keyspace, table] {
        let bare = name.strip_prefix('"').and_then(|name| name.strip_suffix('"')).unwrap_or(name);
        if bare.is_empty() || !bare.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            return Err(Failure::permanent(format_args!(
                "`{name}` is not the name of a keyspace or table, which has only letters, digits and `_`"
            )));
        }
    }
    Ok(format!("{keyspace}.{table}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_writes_are_idempotent() {
        let is_idempotent = |text| Configured::parse(text).unwrap().cql.is_idempotent;
        for text in ["INSERT INTO t (a, b) VALUES (:body, 'if + now()')", "delete from t where current = :body.a"] {
            assert!(is_idempotent(text), "{text}");
        }
        for text in [
            "INSERT INTO t (a) VALUES (:body) IF NOT EXISTS",
            "INSERT INTO t (a) VALUES (now())",
            "INSERT INTO t (a) VALUES (currentTimeUUID())",
            "UPDATE t SET n = n + 1 WHERE a = :body",
            "DELETE l[0] FROM t WHERE a = :body",
            "BEGIN BATCH INSERT INTO t (a) VALUES (1) APPLY BATCH",
        ] {
            assert!(!is_idempotent(text), "{text}");
        }
    }

    #[test]
    fn names_never_become_syntax() {
        assert_eq!(table_name("shop", "\"Orders\"").unwrap(), "shop.\"Orders\"");
        for name in ["", "\"", "a b", "a;", "a\"b", "t WHERE key = 'a' --"] {
            assert!(table_name("shop", name).is_err(), "{name}");
        }
    }
}
