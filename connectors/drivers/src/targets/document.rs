//! JSON whose numbers keep their digits, for stores that must reject a number instead of rounding it.

use std::collections::BTreeMap;
use std::fmt;

use kubemq_connectors::Failure;
use serde_json::Value;
use serde_json::value::RawValue;

/// Firestore's responses nest three levels for each of a document's twenty.
const MAX_DEPTH: usize = 100;
/// A decimal with more digits is not the text of a 64-bit float.
const MAX_FLOAT_DIGITS: usize = 17;

pub(super) type Members = BTreeMap<String, Json>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Json {
    Null,
    Bool(bool),
    Number(String),
    Text(String),
    Array(Vec<Json>),
    Object(Members),
}

impl Json {
    /// Parses the data of a message.
    pub(super) fn parse(data: &[u8]) -> Result<Self, Failure> {
        let parsed = kubemq_schema::json::parse(data).and_then(|raw| Self::convert(raw, 0));
        parsed.map_err(|error| Failure::permanent(format_args!("`data` is not valid JSON: {error}")))
    }

    fn convert(raw: &RawValue, depth: usize) -> serde_json::Result<Self> {
        if depth > MAX_DEPTH {
            return Err(serde::de::Error::custom("it is nested too deeply"));
        }
        let text = raw.get();
        Ok(match text.as_bytes().first() {
            Some(b'n') => Self::Null,
            Some(b't' | b'f') => Self::Bool(text == "true"),
            Some(b'"') => Self::Text(serde_json::from_str(text)?),
            Some(b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text)?;
                Self::Array(items.into_iter().map(|item| Self::convert(item, depth + 1)).collect::<Result<_, _>>()?)
            }
            Some(b'{') => {
                let mut members = Members::new();
                for (name, value) in serde_json::from_str::<BTreeMap<String, &RawValue>>(text)? {
                    members.insert(name, Self::convert(value, depth + 1)?);
                }
                Self::Object(members)
            }
            _ => Self::Number(text.to_owned()),
        })
    }

    /// Calls `check` for this value and for every value in it.
    pub(super) fn check_all(&self, check: &impl Fn(&Self) -> Result<(), Failure>) -> Result<(), Failure> {
        check(self)?;
        match self {
            Self::Array(items) => items.iter().try_for_each(|item| item.check_all(check)),
            Self::Object(members) => members.values().try_for_each(|value| value.check_all(check)),
            _ => Ok(()),
        }
    }
}

#[cfg(feature = "gcp")]
impl Json {
    /// Creates an object with one member.
    pub(super) fn member(name: &str, value: Self) -> Self {
        Self::Object([(name.to_owned(), value)].into())
    }

    /// Returns a member, or `null`.
    pub(super) fn get(&self, name: &str) -> &Self {
        match self {
            Self::Object(members) => members.get(name).unwrap_or(&Self::Null),
            _ => &Self::Null,
        }
    }

    /// Returns the items of an array. Other values have none.
    pub(super) fn items(&self) -> &[Self] {
        if let Self::Array(items) = self { items } else { &[] }
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }
}

impl fmt::Display for Json {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = |index: usize| if index == 0 { "" } else { "," };
        match self {
            Self::Null => formatter.write_str("null"),
            Self::Bool(value) => write!(formatter, "{value}"),
            Self::Number(digits) => formatter.write_str(digits),
            Self::Text(text) => write!(formatter, "{}", Value::from(text.as_str())),
            Self::Array(items) => {
                formatter.write_str("[")?;
                for (index, item) in items.iter().enumerate() {
                    write!(formatter, "{}{item}", separator(index))?;
                }
                formatter.write_str("]")
            }
            Self::Object(members) => {
                formatter.write_str("{")?;
                for (index, (name, value)) in members.iter().enumerate() {
                    write!(formatter, "{}{}:{value}", separator(index), Value::from(name.as_str()))?;
                }
                formatter.write_str("}")
            }
        }
    }
}

/// Converts a JSON number to a 64-bit float.
///
/// # Errors
///
/// A permanent failure for an integer that would change, and for a decimal with more digits or range than a float has.
pub(super) fn float(number: &str) -> Result<f64, Failure> {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default().replace(['-', '.'], "");
    let digits = mantissa.trim_matches('0').len();
    let is_kept = |value: &f64| {
        if number.contains(['.', 'e', 'E']) {
            digits <= MAX_FLOAT_DIGITS && value.is_finite() && (*value != 0.0 || digits == 0)
        } else {
            format!("{value:.0}") == number
        }
    };
    number.parse().ok().filter(is_kept).ok_or_else(|| {
        let number = crate::cloud::excerpt(number);
        Failure::permanent(format_args!("the number {number} does not fit a 64-bit float; send it as a string"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_their_digits() {
        let text = r#"{"a\"":[1.10,12345678901234567890123,null,true],"b":{},"c":"\n"}"#;
        assert_eq!(Json::parse(format!(" {text}\n").as_bytes()).unwrap().to_string(), text);
        for invalid in ["", "{", r#""\ud800""#, &format!("{}{}", "[".repeat(5000), "]".repeat(5000))] {
            assert!(Json::parse(invalid.as_bytes()).is_err());
        }
    }

    #[test]
    fn a_number_that_a_float_would_change_is_rejected() {
        for kept in
            ["0", "-0", "0.0", "0.1", "-9007199254740992", "0.30000000000000004", "1e300", "1.500000000000000000000"]
        {
            assert_eq!(float(kept), Ok(kept.parse().unwrap()));
        }
        for changed in ["9007199254740993", "0.1234567890123456789", "1e999", "1e-999"] {
            assert!(float(changed).is_err(), "{changed}");
        }
    }
}
