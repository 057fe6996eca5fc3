//! Finds the key of the row that a Kafka tombstone deletes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kubemq_connectors::template::MessagePart;
use kubemq_connectors::{Failure, Message};

use super::argument::{Argument, members};
use crate::targets::tombstone;

/// Returns a tombstone's value for a column of the key. `part` is what `columns` maps to that column.
///
/// A tombstone has no body, so the record's key stands in for it: a JSON object has a field for each column, and any
/// other key is the value of the only column.
pub(super) fn key_value(
    message: &Message,
    column: &str,
    part: Option<&MessagePart>,
    is_only_column: bool,
) -> Result<Argument, Failure> {
    if let Some(part) = part.filter(|part| !tombstone::differs(part)) {
        return Argument::of(part, message);
    }
    let Some(key) = message.tags.get("kafka.key") else {
        let binary = message.tags.get("kafka.key_b64").filter(|_| is_only_column);
        let binary = binary.and_then(|key| STANDARD.decode(key).ok());
        return Ok(binary.map_or(Argument::Null, |key| Argument::Bytes(key.into())));
    };
    let Ok(fields) = members(key.as_bytes()) else {
        // A JSON serializer puts a string key in quotes.
        let text = serde_json::from_str::<String>(key).unwrap_or_else(|_| key.clone());
        return Ok(if is_only_column { Argument::Text(text) } else { Argument::Null });
    };

    let has_typed_values = message.has_typed_values;
    if let Some(part @ MessagePart::Field(_)) = part {
        let mapped = Argument::of(part, &Message { body: key.clone().into(), has_typed_values, ..Message::default() })?;
        if mapped != Argument::Null {
            return Ok(mapped);
        }
    }
    let similar = || fields.iter().find(|(name, _)| name.eq_ignore_ascii_case(column)).map(|(_, json)| json);
    Ok(fields
        .get(column)
        .or_else(similar)
        .map_or(Argument::Null, |json| Argument::from_field(json.get(), has_typed_values)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_comes_from_the_mapping_or_from_the_key_of_the_record() {
        let value = |tag: (&str, &str), part: Option<&str>, is_only_column| {
            let tags = [tag, ("shop", "eu")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
            let part = part.map(|part| MessagePart::parse(part).unwrap());
            key_value(&Message { tags, ..Message::default() }, "id", part.as_ref(), is_only_column).unwrap()
        };
        let key = |key| ("kafka.key", key);
        assert_eq!(value(key("7"), None, true), Argument::Text("7".into()));
        assert_eq!(value(key("7"), Some("body.order"), true), Argument::Text("7".into()));
        assert_eq!(value(key("7"), Some("tags.shop"), true), Argument::Text("eu".into()));
        assert_eq!(value(key(r#""a\"b""#), None, true), Argument::Text(r#"a"b"#.into()));
        assert_eq!(value(key(r#""a""#), Some("tags.kafka.key"), true), Argument::Text(r#""a""#.into()));
        assert_eq!(value(key("7"), None, false), Argument::Null);
        assert_eq!(value(key(r#"{"ID":7,"order":8}"#), None, false), Argument::Json("7".into()));
        assert_eq!(value(key(r#"{"id":7,"order":8}"#), Some("body.order"), false), Argument::Json("8".into()));
        assert_eq!(value(key(r#"{"id":7}"#), Some("body.order"), true), Argument::Json("7".into()));
        assert_eq!(value(key(r#"{"order":8}"#), None, true), Argument::Null);
        assert_eq!(value(("kafka.key_b64", "/w=="), None, true), Argument::Bytes(vec![0xff].into()));
        assert_eq!(value(("other", "7"), None, true), Argument::Null);
    }
}
