//! Filters: conditions on the tags and fields of a message, all of which must hold.
//!
//! ```json
//! {"tags.region": ["de", "fr"], "tags.type": {"prefix": "order."}, "tags.test": {"exists": false}}
//! ```
//!
//! A filter is checked when it is parsed, and cannot fail on a message.

use std::collections::BTreeMap;

use kubemq_formats::Message;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// The max number of conditions in a filter.
pub const MAX_CONDITIONS: usize = 16;
/// The max size of a filter's keys and conditions as JSON.
pub const MAX_FILTER_BYTES: usize = 8 << 10;

/// A parsed set of conditions that a message must all meet. The default has no conditions and matches every message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>")]
pub struct Filter {
    source: BTreeMap<String, Value>,
    conditions: Vec<(Field, Condition)>,
}

/// The parts of a message that a filter can test.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a> {
    /// The id.
    pub id: &'a str,
    /// The metadata, which counts as missing if it is empty.
    pub metadata: &'a str,
    /// The tags.
    pub tags: &'a BTreeMap<String, String>,
    /// The queue that a dead letter came from.
    pub origin: Option<&'a str>,
    /// Why the message became a dead letter.
    pub reason: Option<&'a str>,
    /// That reason without its ids and numbers. It is needed only if [`Filter::tests_cause`].
    pub cause: Option<&'a str>,
}

impl<'a> Fields<'a> {
    /// Returns the fields of a message that is not a dead letter.
    #[must_use]
    pub fn of(Message { id, metadata, tags, .. }: &'a Message) -> Self {
        Self { id, metadata, tags, origin: None, reason: None, cause: None }
    }
}

/// Why a filter is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// There are too many conditions.
    #[error("a filter may have at most {MAX_CONDITIONS} conditions")]
    TooManyConditions,
    /// The filter is too large.
    #[error("a filter may have at most {MAX_FILTER_BYTES} bytes")]
    TooLarge,
    /// This key names no field.
    #[error("unknown field `{0}`: use `tags.NAME`, `id`, `metadata`, `origin`, `reason` or `cause`")]
    Field(String),
    /// The condition under this key is malformed.
    #[error(
        "invalid condition for `{0}`: use a text, a list of one or more texts, {{\"prefix\": TEXT}}, \
         {{\"exists\": BOOLEAN}} or {{\"not\": CONDITION}}"
    )]
    Condition(String),
}

impl FilterError {
    /// Returns the key of the invalid condition, unless the error concerns the whole filter.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match self {
            Self::TooManyConditions | Self::TooLarge => None,
            Self::Field(key) | Self::Condition(key) => Some(key),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Tag(String),
    Id,
    Metadata,
    Origin,
    Reason,
    Cause,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    OneOf(Vec<String>),
    Prefix(String),
    Exists(bool),
    Not(Box<Condition>),
}

impl Filter {
    /// Returns whether the filter has no conditions.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Returns whether it has a condition on `cause`.
    #[must_use]
    pub fn tests_cause(&self) -> bool {
        self.conditions.iter().any(|(field, _)| *field == Field::Cause)
    }

    /// Returns the filter as it was written.
    #[must_use]
    pub fn source(&self) -> &BTreeMap<String, Value> {
        &self.source
    }

    /// Returns whether a message meets all conditions.
    #[must_use]
    pub fn matches(&self, message: &Fields<'_>) -> bool {
        self.conditions.iter().all(|(field, condition)| condition.holds(field.of(message)))
    }
}

impl TryFrom<BTreeMap<String, Value>> for Filter {
    type Error = FilterError;

    fn try_from(source: BTreeMap<String, Value>) -> Result<Self, FilterError> {
        if source.len() > MAX_CONDITIONS {
            return Err(FilterError::TooManyConditions);
        }
        if serde_json::to_vec(&source).is_ok_and(|json| json.len() > MAX_FILTER_BYTES) {
            return Err(FilterError::TooLarge);
        }
        let conditions = source.iter().map(|(key, value)| {
            let field = Field::parse(key).ok_or_else(|| FilterError::Field(key.clone()))?;
            Ok((field, Condition::parse(value, false).ok_or_else(|| FilterError::Condition(key.clone()))?))
        });
        Ok(Self { conditions: conditions.collect::<Result<_, FilterError>>()?, source })
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.source.serialize(serializer)
    }
}

impl Field {
    fn parse(key: &str) -> Option<Self> {
        match key {
            "id" => Some(Self::Id),
            "metadata" => Some(Self::Metadata),
            "origin" => Some(Self::Origin),
            "reason" => Some(Self::Reason),
            "cause" => Some(Self::Cause),
            _ => key.strip_prefix("tags.").filter(|name| !name.is_empty()).map(|name| Self::Tag(name.to_owned())),
        }
    }

    fn of<'a>(&self, message: &Fields<'a>) -> Option<&'a str> {
        match self {
            Self::Tag(name) => message.tags.get(name).map(String::as_str),
            Self::Id => Some(message.id),
            Self::Metadata => Some(message.metadata).filter(|metadata| !metadata.is_empty()),
            Self::Origin => message.origin,
            Self::Reason => message.reason,
            Self::Cause => message.cause,
        }
    }
}

impl Condition {
    /// A `not` inside another is rejected, which bounds the depth.
    fn parse(value: &Value, is_negated: bool) -> Option<Self> {
        match value {
            Value::String(text) => Some(Self::OneOf(vec![text.clone()])),
            // Under `not`, an empty list would match every message, which is probably a mistake in a script.
            Value::Array(texts) if !texts.is_empty() => {
                texts.iter().map(|text| text.as_str().map(str::to_owned)).collect::<Option<_>>().map(Self::OneOf)
            }
            Value::Object(operators) if operators.len() == 1 => match operators.iter().next()? {
                (name, Value::String(prefix)) if name == "prefix" => Some(Self::Prefix(prefix.clone())),
                (name, Value::Bool(exists)) if name == "exists" => Some(Self::Exists(*exists)),
                (name, inner) if name == "not" && !is_negated => Some(Self::Not(Box::new(Self::parse(inner, true)?))),
                _ => None,
            },
            _ => None,
        }
    }

    fn holds(&self, value: Option<&str>) -> bool {
        match self {
            Self::OneOf(texts) => value.is_some_and(|value| texts.iter().any(|text| text == value)),
            Self::Prefix(prefix) => value.is_some_and(|value| value.starts_with(prefix)),
            Self::Exists(exists) => value.is_some() == *exists,
            Self::Not(condition) => !condition.holds(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parse(filter: Value) -> Result<Filter, FilterError> {
        serde_json::from_value::<BTreeMap<String, Value>>(filter).unwrap().try_into()
    }

    #[test]
    fn all_conditions_must_hold() {
        let tags = [("region", "de"), ("a.b", "")].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let message = Fields { id: "m1", metadata: "", tags: &tags, origin: Some("orders"), reason: None, cause: None };
        for (filter, expected) in [
            (json!({}), true),
            (json!({"tags.region": "de", "id": "m1", "origin": {"prefix": "ord"}}), true),
            (json!({"tags.region": "de", "id": "m2"}), false),
            (json!({"tags.region": "d"}), false),
            (json!({"tags.region": ["fr", "de"]}), true),
            (json!({"tags.region": {"not": ["fr", "de"]}}), false),
            (json!({"tags.a.b": {"exists": true}}), true),
            (json!({"tags.other": {"exists": false}, "metadata": {"exists": false}}), true),
            (json!({"tags.other": {"prefix": ""}}), false),
            (json!({"reason": {"not": "x"}}), true),
        ] {
            let parsed = parse(filter.clone()).unwrap();
            assert_eq!(parsed.matches(&message), expected, "{filter}");
            assert_eq!(serde_json::to_value(&parsed).unwrap(), filter);
        }
    }

    #[test]
    fn an_error_names_the_invalid_key() {
        for key in ["body", "tags.", "tag.region"] {
            assert_eq!(parse(json!({key: "x"})), Err(FilterError::Field(key.to_owned())));
        }
        for condition in [
            json!(7),
            json!(null),
            json!([]),
            json!(["a", 1]),
            json!({}),
            json!({"suffix": "a"}),
            json!({"exists": "yes"}),
            json!({"prefix": "a", "exists": true}),
            json!({"not": {"not": "a"}}),
        ] {
            assert_eq!(parse(json!({"id": condition})), Err(FilterError::Condition("id".to_owned())), "{condition}");
        }
    }

    #[test]
    fn the_size_of_a_filter_is_bounded() {
        let conditions = |count| parse((0..count).map(|number| (format!("tags.{number}"), "x")).collect());
        assert!(conditions(MAX_CONDITIONS).is_ok());
        assert_eq!(conditions(MAX_CONDITIONS + 1), Err(FilterError::TooManyConditions));
        assert_eq!(parse(json!({"id": "x".repeat(MAX_FILTER_BYTES)})), Err(FilterError::TooLarge));
    }
}
