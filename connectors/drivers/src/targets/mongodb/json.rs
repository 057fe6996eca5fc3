//! Converts between BSON documents and JSON.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kubemq_connectors::Failure;
use mongodb::bson::spec::BinarySubtype;
use mongodb::bson::{Binary, Bson, Decimal128, Document};
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// Up to this many digits survive the JSON parser's conversion to a double, if there is no exponent.
const MAX_PLAIN_DIGITS: usize = 15;
/// This many digits identify any double.
const MAX_DOUBLE_DIGITS: usize = 17;

/// Parses a JSON object or array, including MongoDB's extended JSON such as `{"$oid": "…"}`. Returns `None` for any
/// other text.
///
/// # Errors
///
/// A permanent failure if it is JSON that BSON cannot hold, or invalid extended JSON.
pub(super) fn parse(json: &[u8]) -> Result<Option<Bson>, Failure> {
    let text = kubemq_schema::json::parse::<&RawValue>(json).map(RawValue::get);
    let Some(text) = text.ok().filter(|text| text.starts_with(['{', '['])) else { return Ok(None) };
    let value: Value = serde_json::from_str(&with_exact_numbers(text)?)
        .map_err(|error| Failure::permanent(format_args!("MongoDB cannot store this JSON: {error}")))?;
    let value = Bson::try_from(value).map_err(|error| {
        Failure::permanent(format_args!("a field such as `$date` or `$oid` is not valid extended JSON: {error}"))
    })?;
    if text.contains("\\u0000") && has_null_in_name(&value) {
        return Err(Failure::permanent("a field name or a regular expression contains \\u0000, which BSON forbids"));
    }
    Ok(Some(value))
}

fn has_null_in_name(value: &Bson) -> bool {
    let in_fields =
        |fields: &Document| fields.iter().any(|(name, value)| name.contains('\0') || has_null_in_name(value));
    match value {
        Bson::Document(fields) => in_fields(fields),
        Bson::JavaScriptCodeWithScope(code) => in_fields(&code.scope),
        Bson::Array(items) => items.iter().any(has_null_in_name),
        Bson::RegularExpression(regex) => regex.pattern.contains('\0') || regex.options.contains('\0'),
        _ => false,
    }
}

/// Rewrites the numbers that the JSON parser could round as extended JSON. The text must be valid JSON.
fn with_exact_numbers(json: &str) -> Result<Cow<'_, str>, Failure> {
    let bytes = json.as_bytes();
    let mut rewritten = String::new();
    let mut copied = 0;
    let mut at = 0;
    while let Some(first) = bytes.get(at) {
        let start = at;
        at += 1;
        if *first == b'"' {
            while let Some(byte) = bytes.get(at).filter(|byte| **byte != b'"') {
                at += if *byte == b'\\' { 2 } else { 1 };
            }
            at += 1;
        } else if matches!(first, b'-' | b'0'..=b'9') {
            at += bytes[at..].iter().take_while(|byte| b"0123456789+-.eE".contains(byte)).count();
            let number = &json[start..at];
            let is_plain = number.len() <= MAX_PLAIN_DIGITS && !number.contains(['e', 'E']);
            if !is_plain && number.parse::<i64>().is_err() {
                rewritten.extend([&json[copied..start], "{\"", exact_type(number)?, "\":\"", number, "\"}"]);
                copied = at;
            }
        }
    }
    Ok(if copied == 0 { json.into() } else { (rewritten + &json[copied..]).into() })
}

/// Returns the extended JSON type that holds a number without changing its digits.
fn exact_type(number: &str) -> Result<&'static str, Failure> {
    let significant = |text: &str| {
        let digits: String =
            text.chars().take_while(|c| !matches!(c, 'e' | 'E')).filter(char::is_ascii_digit).collect();
        digits.trim_matches('0').to_owned()
    };
    let digits = significant(number);
    // Programs print a double either in its shortest form or with a fixed number of digits.
    let is_double = |double: f64| {
        let forms = [format!("{double:e}"), format!("{double:.*e}", digits.len().saturating_sub(1))];
        double.is_finite() && forms.iter().any(|form| significant(form) == digits)
    };
    if digits.len() <= MAX_DOUBLE_DIGITS && number.parse().is_ok_and(is_double) {
        Ok("$numberDouble")
    } else if number.parse::<Decimal128>().is_ok() {
        Ok("$numberDecimal")
    } else {
        Err(Failure::permanent("a number has more than 34 digits or is out of range for MongoDB: send it as a string"))
    }
}

/// Parses a JSON object.
pub(super) fn document(json: &[u8], what: &str) -> Result<Document, Failure> {
    match parse(json)? {
        Some(Bson::Document(document)) => Ok(document),
        _ => Err(Failure::permanent(format_args!("{what} is not a JSON object"))),
    }
}

/// Parses a JSON array of objects.
pub(super) fn documents(json: &[u8]) -> Result<Vec<Document>, Failure> {
    let invalid = || Failure::permanent("`data` is not a JSON array of objects");
    let Some(Bson::Array(items)) = parse(json)? else { return Err(invalid()) };
    let document = |item| if let Bson::Document(document) = item { Ok(document) } else { Err(invalid()) };
    items.into_iter().map(document).collect()
}

/// Converts bytes to BSON: as a string if they are valid UTF-8, as KubeMQ does.
pub(super) fn value(bytes: &[u8]) -> Bson {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => Binary { subtype: BinarySubtype::Generic, bytes: bytes.to_vec() }.into(),
    }
}

/// Encodes a value as JSON.
pub(super) fn text(value: Bson) -> Bytes {
    write(value).to_string().into()
}

fn write(value: Bson) -> Value {
    match value {
        Bson::Document(document) => document.into_iter().map(|(name, value)| (name, write(value))).collect(),
        Bson::Array(items) => items.into_iter().map(write).collect(),
        Bson::ObjectId(id) => id.to_hex().into(),
        Bson::DateTime(time) => match time.try_to_rfc3339_string() {
            Ok(text) => text.into(),
            Err(_) => json!({ "$date": { "$numberLong": time.timestamp_millis().to_string() } }),
        },
        Bson::Binary(binary) => json!({ "Subtype": u8::from(binary.subtype), "Data": STANDARD.encode(binary.bytes) }),
        Bson::Timestamp(stamp) => json!({ "T": stamp.time, "I": stamp.increment }),
        Bson::RegularExpression(regex) => json!({ "Pattern": regex.pattern, "Options": regex.options }),
        other => other.into_relaxed_extjson(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_encoded_like_kubemq() {
        let id = "65a1b2c3d4e5f60718293a4b";
        let json = format!(
            r#"{{"_id":{{"$oid":"{id}"}},"n":5,"l":{{"$numberLong":"9007199254740993"}},"d":{{"$date":"2020-01-02T03:04:05Z"}},
            "m":{{"$numberDecimal":"1.10"}},"b":{{"$binary":{{"base64":"AP8=","subType":"00"}}}},"x":[null,true,1.5]}}"#
        );
        let read = document(json.as_bytes(), "it").unwrap();
        let written: Value = serde_json::from_slice(&text(read.into())).unwrap();
        let expected = json!({"_id": id, "n": 5, "l": 9007199254740993_i64, "d": "2020-01-02T03:04:05Z",
            "m": {"$numberDecimal": "1.10"}, "b": {"Subtype": 0, "Data": "AP8="}, "x": [null, true, 1.5]});
        assert_eq!(written, expected);
    }

    #[test]
    fn numbers_keep_their_digits() {
        let read = |number: &str| {
            let json = format!(r#"{{"s":"\"1e400\\","n":[{number},true]}}"#);
            let read = document(json.as_bytes(), "it")?;
            assert_eq!(read.get_str("s"), Ok(r#""1e400\"#));
            Ok::<_, Failure>(read.get_array("n").unwrap()[0].clone())
        };
        assert_eq!(read("5"), Ok(Bson::Int32(5)));
        assert_eq!(read("-9223372036854775808"), Ok(Bson::Int64(i64::MIN)));
        for double in
            ["19.99", "1e3", "0e0", "0.10000000000000001", "-2.638344616030823e-256", "1.50000000000000000000"]
        {
            assert_eq!(read(double), Ok(Bson::Double(double.parse().unwrap())), "{double}");
        }
        for decimal in ["18446744073709551615", "12345678901234567.89", "9007199254740993.0", "1e400", "-1e-400"] {
            assert_eq!(read(decimal), Ok(Bson::Decimal128(decimal.parse().unwrap())), "{decimal}");
        }
        assert!(read(&"7".repeat(35)).unwrap_err().to_string().contains("34 digits"));
    }

    #[test]
    fn json_that_bson_cannot_hold_is_an_error() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for value in [r#"{"$date":"2024-06-01"}"#, r#"[{"a\u0000":1}]"#, r#""\ud83d""#, &deep] {
            assert!(parse(format!(r#"{{"a":{value}}}"#).as_bytes()).is_err(), "{value}");
        }
        assert!(parse(br#"{"a":"\u0000"}"#).unwrap().is_some());
        assert_eq!(parse(b"{not JSON"), Ok(None));
    }

    #[test]
    fn error_names_the_field_that_is_not_a_document() {
        assert_eq!(document(b"[1]", "`filter`").unwrap_err().to_string(), "`filter` is not a JSON object");
        assert!(documents(b"[1]").is_err() && documents(b"{}").is_err());
    }
}
