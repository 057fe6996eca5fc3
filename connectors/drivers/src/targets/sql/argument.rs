//! The values for a statement's placeholders. Numbers keep the digits that were sent.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_connectors::template::{Extracted, MessagePart, unpaired_surrogate};
use kubemq_connectors::transform::typed;
use kubemq_connectors::{Failure, Message};
use serde_json::value::RawValue;

use super::form::ParameterForm;

/// A value for a placeholder in a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::targets) enum Argument {
    Null,
    /// Arbitrary bytes, such as the body of a message.
    Bytes(Bytes),
    /// The digits of a bit string.
    Bits(String),
    /// A [`typed`] value with this key, whose content is invalid.
    Malformed(&'static str),
    /// Text for the database to parse as the type that it needs, even if that is JSON.
    Text(String),
    /// A JSON value other than `null`, as it was written.
    Json(String),
    /// A JSON array whose items may be [`typed`] values.
    TypedArray(String),
    /// The values of one column for many rows.
    Column(Vec<Argument>),
}

impl Argument {
    /// Returns a part of a message.
    pub(in crate::targets) fn of(part: &MessagePart, message: &Message) -> Result<Self, Failure> {
        if *part == MessagePart::Body {
            return Ok(Self::Bytes(message.body.clone()));
        }
        let argument = match part.extract(message)? {
            Extracted::Missing => Self::Null,
            Extracted::Text(text) => Self::Text(text.to_owned()),
            Extracted::Json(json) if message.has_typed_values => Self::from_field(&json, true),
            Extracted::Json(json) => Self::Json(json.into_owned()),
        };
        argument.check_unicode(part)?;
        Ok(argument)
    }

    /// Rejects a JSON string that cannot be decoded, and names its field.
    pub(super) fn check_unicode(&self, field: impl std::fmt::Display) -> Result<(), Failure> {
        match self {
            Self::Json(json) if json.contains("\\u") && unquote(json).is_err() => Err(unpaired_surrogate(field)),
            _ => Ok(()),
        }
    }

    pub(in crate::targets) fn from_json(json: &str) -> Self {
        if json == "null" { Self::Null } else { Self::Json(json.to_owned()) }
    }

    /// Converts a field of a message, which may or may not have [`typed`] values.
    pub(in crate::targets) fn from_field(json: &str, has_typed_values: bool) -> Self {
        if !has_typed_values {
            Self::from_json(json)
        } else if json.starts_with('[') {
            Self::TypedArray(json.to_owned())
        } else if json.starts_with('"') {
            // It is the text of its source column, even if that holds JSON.
            unquote(json).map_or_else(|_| Self::from_json(json), |text| Self::Text(text.into_owned()))
        } else {
            Self::from_typed(json).unwrap_or_else(|| Self::from_json(json))
        }
    }

    /// Returns `None` unless the JSON is one of the [`typed`] values.
    fn from_typed(json: &str) -> Option<Self> {
        // Ordinary documents are not parsed again.
        if !json.strip_prefix('{')?.trim_start().starts_with("\"$") {
            return None;
        }

        let mut fields: BTreeMap<String, String> = serde_json::from_str(json).ok()?;
        let (key, text) = fields.pop_first()?;
        match key.as_str() {
            _ if !fields.is_empty() => None,
            typed::BYTES => {
                Some(STANDARD.decode(text).map_or(Self::Malformed(typed::BYTES), |bytes| Self::Bytes(bytes.into())))
            }
            typed::BITS if text.bytes().all(|digit| matches!(digit, b'0' | b'1')) => Some(Self::Bits(text)),
            typed::BITS => Some(Self::Malformed(typed::BITS)),
            typed::JSON => Some(Self::Text(text)),
            _ => None,
        }
    }

    /// Converts one of a request's parameters. Its sender may pass a JSON document as a string.
    pub(in crate::targets) fn from_parameter(json: &str) -> Self {
        serde_json::from_str(json).map_or_else(|_| Self::from_json(json), Self::Text)
    }

    /// Returns about how many bytes are sent for the value.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Null | Self::Malformed(_) => 0,
            Self::Bytes(bytes) => bytes.len(),
            Self::Bits(text) | Self::Text(text) | Self::Json(text) | Self::TypedArray(text) => text.len(),
            Self::Column(values) => values.iter().map(Self::size).sum(),
        }
    }

    /// Returns the value as bytes, or `None` for `null`.
    pub(in crate::targets) fn bytes(&self) -> Result<Option<Vec<u8>>, sqlx::Error> {
        match self {
            Self::Bytes(bytes) => Ok(Some(bytes.to_vec())),
            Self::Bits(_) => Err(sqlx::Error::Encode("a bit string needs a column of bits, integers or text".into())),
            other => Ok(other.text(&ParameterForm::Scalar)?.map(|text| text.into_owned().into_bytes())),
        }
    }

    /// Returns the value as text for the database to parse, or `None` for `null`.
    pub(in crate::targets) fn text(&self, form: &ParameterForm) -> Result<Option<Cow<'_, str>>, sqlx::Error> {
        let text = match self {
            Self::Null => return Ok(None),
            Self::Json(json) => return json_text(json, form).map(Some),
            Self::TypedArray(json) => match form {
                ParameterForm::Array(element) => return Ok(Some(array(json, element, 1, typed_text)?.into())),
                _ => json,
            },
            Self::Bytes(bytes) => std::str::from_utf8(bytes)
                .map_err(|_| sqlx::Error::Encode("text is needed, but the bytes are not valid UTF-8".into()))?,
            Self::Text(text) => text,
            Self::Bits(digits) => return bits(digits, form).map(Some),
            Self::Malformed(key) => {
                return Err(sqlx::Error::Encode(format!("the content of `{key}` is invalid").into()));
            }
            Self::Column(_) => return Err(sqlx::Error::Encode("several values cannot be sent as one".into())),
        };
        let text = if *form == ParameterForm::Json { kubemq_schema::json::source_text(text) } else { text };
        checked(text.into(), form).map(Some)
    }
}

fn json_text<'a>(json: &'a str, form: &ParameterForm) -> Result<Cow<'a, str>, sqlx::Error> {
    match form {
        ParameterForm::Json => Ok(json.into()),
        ParameterForm::Array(element) if json.starts_with('[') => Ok(array(json, element, 1, json_text)?.into()),
        ParameterForm::Bits | ParameterForm::VaryingBits if json == "true" => Ok("1".into()),
        ParameterForm::Bits | ParameterForm::VaryingBits if json == "false" => Ok("0".into()),
        ParameterForm::Hstore if json.starts_with('{') => Ok(hstore(json)?.into()),
        _ => checked(unquote(json)?, form),
    }
}

fn bits<'a>(digits: &'a str, form: &ParameterForm) -> Result<Cow<'a, str>, sqlx::Error> {
    match form {
        ParameterForm::Integer | ParameterForm::Number => match u64::from_str_radix(digits, 2) {
            Ok(number) => Ok(number.to_string().into()),
            Err(_) => Err(sqlx::Error::Encode("a bit string for a number must have 1 to 64 bits".into())),
        },
        ParameterForm::VaryingBits if digits.starts_with('0') => Err(sqlx::Error::Encode(
            "the leading zeros of the bit string may be padding; use `bit(N)`, not `varbit`".into(),
        )),
        _ => checked(digits.into(), form),
    }
}

/// Converts a JSON object to the text of an `hstore`.
fn hstore(json: &str) -> Result<String, sqlx::Error> {
    let fields = members(json.as_bytes()).map_err(|reason| sqlx::Error::Encode(reason.into()))?;

    let mut pairs = Vec::with_capacity(fields.len());
    for (key, value) in fields {
        let value = if value.get() == "null" { "NULL".to_owned() } else { quote(&unquote(value.get())?) };
        pairs.push(format!("{}=>{value}", quote(&key)));
    }
    Ok(pairs.join(","))
}

fn checked<'a>(text: Cow<'a, str>, form: &ParameterForm) -> Result<Cow<'a, str>, sqlx::Error> {
    form.check(&text).map_err(|reason| sqlx::Error::Encode(reason.into()))?;
    // Many languages write a whole number as 3.0, which not every database reads as an integer.
    Ok(match text.split_once('.') {
        Some((whole, zeros)) if *form == ParameterForm::Integer && zeros.bytes().all(|digit| digit == b'0') => {
            whole.to_owned().into()
        }
        _ => text,
    })
}

/// Returns the members of a JSON object, or why the text is not one.
pub(in crate::targets) fn members(json: &[u8]) -> Result<BTreeMap<String, &RawValue>, String> {
    let json = kubemq_schema::json::source(json);
    serde_json::from_slice(json).map_err(|error| match json.trim_ascii_start().first() {
        Some(b'[') if error.is_data() => "it is an array".to_owned(),
        None => "it is empty".to_owned(),
        _ if error.is_data() => "it is a single value".to_owned(),
        _ => error.to_string(),
    })
}

/// PostgreSQL's maximum number of array dimensions.
pub(super) const MAX_ARRAY_DIMENSIONS: usize = 6;

/// Returns the text of a JSON string, and any other JSON value as it is.
fn unquote(json: &str) -> Result<Cow<'_, str>, sqlx::Error> {
    let Some(escaped) = json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) else { return Ok(json.into()) };
    if !escaped.contains('\\') {
        return Ok(escaped.into());
    }
    serde_json::from_str::<String>(json).map(Cow::Owned).map_err(|error| sqlx::Error::Encode(error.into()))
}

type ElementText = for<'a> fn(&'a str, &ParameterForm) -> Result<Cow<'a, str>, sqlx::Error>;

/// Converts a JSON array to a PostgreSQL array literal. An inner array is a dimension, unless the elements are JSON.
fn array(
    json: &str,
    element: &ParameterForm,
    dimension: usize,
    element_text: ElementText,
) -> Result<String, sqlx::Error> {
    if dimension > MAX_ARRAY_DIMENSIONS {
        return Err(sqlx::Error::Encode(format!("an array has more than {MAX_ARRAY_DIMENSIONS} dimensions").into()));
    }
    let items: Vec<&serde_json::value::RawValue> =
        serde_json::from_str(json).map_err(|error| sqlx::Error::Encode(error.into()))?;
    let items = items.into_iter().map(|item| match item.get() {
        "null" => Ok("NULL".to_owned()),
        inner if inner.starts_with('[') && *element != ParameterForm::Json => {
            array(inner, element, dimension + 1, element_text)
        }
        other => element_text(other, element).map(|text| quote(&text)),
    });
    Ok(format!("{{{}}}", items.collect::<Result<Vec<_>, _>>()?.join(",")))
}

fn typed_text<'a>(json: &'a str, form: &ParameterForm) -> Result<Cow<'a, str>, sqlx::Error> {
    match Argument::from_typed(json) {
        Some(Argument::Bytes(bytes)) if *form == ParameterForm::Bytes => Ok(format!("\\x{bytes:x}").into()),
        Some(other) => Ok(other.text(form)?.unwrap_or_default().into_owned().into()),
        None => json_text(json, form),
    }
}

/// Quotes a part of an array or an `hstore`.
fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_values_are_sent_as_their_column_needs_them() {
        let text =
            |json: &str, form| Argument::from_field(json, true).text(&form).map(|text| text.map(Cow::into_owned));
        let array_of = |element: ParameterForm| ParameterForm::Array(element.into());
        for (json, form, expected) in [
            ("1.234567890123456789", ParameterForm::Scalar, "1.234567890123456789"),
            (r#""a\"b""#, ParameterForm::Scalar, "a\"b"),
            (r#""é {a}""#, ParameterForm::Scalar, "é {a}"),
            (r#""""#, ParameterForm::Scalar, ""),
            (r#""{\"a\": 5}""#, ParameterForm::Json, r#"{"a": 5}"#),
            (r#"{"$kubemq.json":"\"5\""}"#, ParameterForm::Json, r#""5""#),
            (
                r#"[[1.10, null], ["a\"", "NULL"]]"#,
                array_of(ParameterForm::Scalar),
                r#"{{"1.10",NULL},{"a\"","NULL"}}"#,
            ),
            (r#"[{"$kubemq.bytes": "AP8="}]"#, array_of(ParameterForm::Bytes), r#"{"\\x00ff"}"#),
            (r#"{"$kubemq.json":"1","a":"b"}"#, ParameterForm::Json, r#"{"$kubemq.json":"1","a":"b"}"#),
            (r#"["5", 5, [1]]"#, array_of(ParameterForm::Json), r#"{"\"5\"","5","[1]"}"#),
        ] {
            assert_eq!(text(json, form).unwrap().as_deref(), Some(expected));
        }
        assert_eq!(Argument::from_field(r#""5""#, false).text(&ParameterForm::Json).unwrap().unwrap(), r#""5""#);
        assert_eq!(text("null", ParameterForm::Json).unwrap(), None);
        assert!(
            text(&format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)), array_of(ParameterForm::Scalar)).is_err()
        );
        assert!(text(r#"{"$kubemq.bytes":"?"}"#, ParameterForm::Scalar).is_err());
        assert!(text("[200115]", array_of(ParameterForm::Date)).is_err());
    }

    #[test]
    fn byte_order_mark_is_dropped_only_from_json() {
        let marked = "\u{feff}{\"a\":1}";
        assert_eq!(members(marked.as_bytes()).unwrap()["a"].get(), "1");

        let body = Argument::Bytes(marked.into());
        assert_eq!(body.text(&ParameterForm::Json).unwrap().unwrap(), r#"{"a":1}"#);
        assert_eq!(body.text(&ParameterForm::Text).unwrap().unwrap(), marked);
    }

    #[test]
    fn errors_use_the_terms_of_json_and_name_the_field() {
        assert_eq!(members(b" [1]").unwrap_err(), "it is an array");
        let message = Message { body: r#"{"half":"\ud83d","whole":"\ud83d\ude00"}"#.into(), ..Message::default() };
        let of = |name| Argument::of(&MessagePart::parse(name).unwrap(), &message);
        assert!(of("body.half").unwrap_err().to_string().starts_with("`body.half` is not valid Unicode"));
        assert!(of("body.whole").is_ok());
    }
}
