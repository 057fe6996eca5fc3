//! Maps tags to the message attributes of SQS and SNS.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::{Failure, Field, Message};
use serde_json::{Map, Value, json};

use crate::messaging::tags;

const MAX_ATTRIBUTES: usize = 10;

pub(crate) const SEND_TAGS: Field = Field::flag(
    "send_tags",
    "whether a message's tags become its attributes, and are then limited to ten with valid names; tags \
     without a value are omitted",
)
.default("true");
pub(crate) const GROUP_ID: Field = Field::text("message_group_id", "for FIFO: the group within which order is kept");
pub(crate) const DEDUPLICATION_ID: Field = Field::text(
    "message_deduplication_id",
    "for FIFO: the id by which duplicates are dropped for five minutes; a message from a queue, from stored events \
     or from a source with stable ids gets one by default",
);

/// The prefix of the tags that the SQS source writes.
pub(crate) const TAG_PREFIX: &str = "sqs";

/// Returns the attributes by name.
pub(crate) fn from_tags(all: &BTreeMap<String, String>) -> Result<Map<String, Value>, Failure> {
    let mut attributes = Map::new();
    for (name, value) in tags::headers(all, TAG_PREFIX)?.into_iter().filter(|(_, value)| !value.is_empty()) {
        let data_type = all.get(&format!("{TAG_PREFIX}.type.{name}")).map_or("String", String::as_str);
        let attribute = match crate::cloud::xml_text(&value, "") {
            Ok(text) if !data_type.starts_with("Binary") => json!({"DataType": data_type, "StringValue": text}),
            _ => {
                let data_type = if data_type.starts_with("Binary") { data_type } else { "Binary" };
                json!({"DataType": data_type, "BinaryValue": STANDARD.encode(&value)})
            }
        };
        if !is_valid_name(&name) {
            return Err(Failure::permanent(format_args!(
                "the tag `{name}` is not a valid attribute name; rename it, or set `send_tags: false`"
            )));
        }
        attributes.insert(name, attribute);
    }
    if attributes.len() > MAX_ATTRIBUTES {
        return Err(Failure::permanent(format_args!(
            "the message has {} tags, but only {MAX_ATTRIBUTES} attributes are allowed; set `send_tags: false`",
            attributes.len()
        )));
    }
    Ok(attributes)
}

fn is_valid_name(name: &str) -> bool {
    let is_reserved = ["aws.", "amazon."].iter().any(|prefix| name.to_ascii_lowercase().starts_with(prefix));
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
    };
    name.len() <= 256 && !is_reserved && name.split('.').all(is_word)
}

/// Returns an id that is the same for each delivery of a message, if it has an identity. Without one, a FIFO queue may
/// compare the bodies instead.
pub(crate) fn deduplication_id(message: &Message) -> Option<String> {
    crate::cloud::identity(message, "")
}
