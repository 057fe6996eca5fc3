//! The setting with which a Kafka tombstone deletes what the earlier records of its key have written.

use kubemq_connectors::template::{MessagePart, Template};
use kubemq_connectors::{Failure, Field, Message, Values};

pub(super) const DELETE: Field = Field::flag(
    "delete_on_tombstone",
    "with `key`: whether a Kafka tombstone, which is an empty message with the tag `kafka.tombstone`, deletes what is \
     stored under its key",
);

/// Returns whether the option is on. Kinds without it never have it set.
pub(super) fn deletes(values: &Values) -> bool {
    values.has(DELETE.name) && values.flag(DELETE.name)
}

pub(super) fn is_tombstone(message: &Message) -> bool {
    message.body.is_empty() && message.tags.get("kafka.tombstone").is_some_and(|flag| flag == "true")
}

/// Returns whether a part of a tombstone cannot be the same as that of the record that it deletes.
pub(super) fn differs(part: &MessagePart) -> bool {
    match part {
        MessagePart::Body
        | MessagePart::Field(_)
        | MessagePart::Id
        | MessagePart::Sequence
        | MessagePart::Time(_)
        | MessagePart::RecordTime(_) => true,
        MessagePart::Tag(name) => matches!(name.as_str(), "kafka.offset" | "kafka.timestamp_ms"),
        MessagePart::Channel | MessagePart::Client | MessagePart::Metadata => false,
    }
}

/// Rejects a template by which a tombstone would not find what it deletes.
pub(super) fn check_template(setting: &str, template: &Template) -> Result<(), Failure> {
    match template.parts().find(|part| differs(part)) {
        Some(part) => Err(Failure::permanent(format_args!(
            "`{setting}` uses `{{{part}}}`, by which a tombstone cannot find its record; with `{}`, use tags such as \
             `{{tags.kafka.key}}`",
            DELETE.name
        ))),
        None => Ok(()),
    }
}
