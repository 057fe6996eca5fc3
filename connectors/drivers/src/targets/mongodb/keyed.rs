//! The `key` mode: maps a message to an operation on one document.

use kubemq_connectors::template::{Extracted, MessagePart};
use kubemq_connectors::{Failure, Message, Values};
use mongodb::bson::{Bson, Document, doc};

use super::json;
use crate::targets::keys::{self, Action, KeyMapping};

/// MongoDB's limit for a document.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;
/// BSON is at most this many times larger than JSON, which an array of digits approaches.
const MAX_EXPANSION: usize = 8;

pub(super) struct Mapping {
    pub(super) keys: KeyMapping,
    /// Whether the key is the body's own `_id`, which then keeps its type.
    uses_own_id: bool,
}

/// An operation on the document with an id.
pub(super) struct Keyed {
    pub(super) key: String,
    pub(super) id: Bson,
    pub(super) operation: Operation,
}

pub(super) enum Operation {
    Get,
    Delete,
    Replace(Document),
}

impl Mapping {
    pub(super) fn read(values: &Values) -> Result<Option<Self>, Failure> {
        let uses_own_id = values.text(keys::KEY.name).replace(' ', "") == "{body._id}";
        Ok(KeyMapping::read(values)?.map(|keys| Self { keys, uses_own_id }))
    }

    pub(super) fn resolve(&self, message: &Message) -> Result<Keyed, Failure> {
        let (key, action) = self.keys.resolve(message)?;
        let id = if self.uses_own_id { own_id(message)? } else { key.as_str().into() };
        let operation = match action {
            Action::Get => Operation::Get,
            Action::Delete => Operation::Delete,
            Action::Set { value, .. } => {
                let mut document = replacement(&value)?;
                let own_id = document.remove("_id");
                check(&document, value.len())?;
                if own_id.is_some_and(|own| own != id) {
                    return Err(other_id());
                }
                Operation::Replace(document)
            }
        };
        Ok(Keyed { key, id, operation })
    }
}

/// Returns the failure for a body whose `_id` would be lost.
fn other_id() -> Failure {
    Failure::setup("the `_id` in the body differs from the one that `key` gives the document").partial().with_advice(
        "set `key: \"{body._id}\"`, remove the field with `transform: del(.body._id)`, or skip the message",
    )
}

fn own_id(message: &Message) -> Result<Bson, Failure> {
    let invalid = || Failure::permanent("`_id` is an array, a regular expression or a query, which no id can be");
    let Extracted::Json(id) = MessagePart::Field(vec!["_id".to_owned()]).extract(message)? else {
        return Err(Failure::permanent("the message has no body._id"));
    };
    // In a filter, these would match other documents.
    match json::document(format!(r#"{{"_id":{id}}}"#).as_bytes(), "`_id`")?.remove("_id") {
        None | Some(Bson::Array(_) | Bson::RegularExpression(_) | Bson::Undefined) => Err(invalid()),
        Some(Bson::Document(fields)) if fields.keys().any(|name| name.starts_with('$')) => Err(invalid()),
        Some(id) => Ok(id),
    }
}

/// Returns the document for a body.
fn replacement(body: &[u8]) -> Result<Document, Failure> {
    let parsed = if body.trim_ascii_start().starts_with(b"{") { json::parse(body)? } else { None };
    match parsed {
        Some(Bson::Document(fields)) => Ok(fields),
        // Extended JSON for a single value, such as a date.
        Some(value) => Ok(doc! { "value": value }),
        None => Ok(doc! { "value": json::value(body) }),
    }
}

fn check(document: &Document, body_bytes: usize) -> Result<(), Failure> {
    // In a bulk write, a field such as `$inc` would turn the replacement into an update.
    if document.keys().next().is_some_and(|name| name.starts_with('$')) {
        return Err(Failure::permanent("the first field of a document must not start with `$`"));
    }
    // The server closes the connection on a much larger command, which would look like an outage.
    if body_bytes > MAX_DOCUMENT_BYTES / MAX_EXPANSION
        && mongodb::bson::to_vec(document).map_err(Failure::permanent)?.len() > MAX_DOCUMENT_BYTES
    {
        return Err(Failure::permanent("the document is larger than MongoDB's limit of 16 MiB"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(key: &str, body: &str) -> Result<Keyed, Failure> {
        let values = Values::check(
            &[super::super::KIND.about.fields],
            [("host", "h"), ("database", "d"), ("collection", "c"), ("key", key)],
        );
        let message = Message { body: body.to_owned().into(), ..Message::default() };
        Mapping::read(&values?)?.unwrap().resolve(&message)
    }

    #[test]
    fn own_id_keeps_its_type_and_is_never_a_query() {
        assert_eq!(resolve("{body._id}", r#"{"_id":7}"#).unwrap().id, Bson::Int32(7));
        for id in [r#"{"$ne":null}"#, "[1]", r#"{"$regularExpression":{"pattern":".","options":""}}"#] {
            assert!(resolve("{body._id}", &format!(r#"{{"_id":{id}}}"#)).is_err(), "{id}");
        }
    }

    #[test]
    fn other_id_in_the_body_is_not_dropped() {
        assert!(resolve("{body.n}", r#"{"_id":7,"n":1}"#).err().unwrap().is_setup());
        assert_eq!(resolve("{body.n}", r#"{"_id":"1","n":1}"#).unwrap().id, Bson::from("1"));
    }
}
