//! Converts between JSON and Spanner's values, whose encoding depends on the type of their column.

use kubemq_connectors::Failure;
use prost_types::value::Kind;
use prost_types::{ListValue, Value};
use reqsign::time::Timestamp;

use super::messages::{Column, PartialResultSet, Type};
use crate::cloud;
use crate::targets::document::{self, Json};

const BOOL: i32 = 1;
const INT64: i32 = 2;
const FLOAT64: i32 = 3;
const TIMESTAMP: i32 = 4;
const STRING: i32 = 6;
const ARRAY: i32 = 8;
const NUMERIC: i32 = 10;
const JSON: i32 = 11;
const ENUM: i32 = 14;
const FLOAT32: i32 = 15;

/// The digits behind the point that a `NUMERIC` has in GoogleSQL.
const NUMERIC_SCALE: i64 = 9;

/// What a string in the data stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Strings {
    /// Only itself.
    Data,
    /// As in KubeMQ's requests, also the text of a JSON column or `spanner.commit_timestamp()`.
    Encoded,
}

pub(super) fn encode(value: &Json, data_type: &Type, strings: Strings) -> Result<Value, Failure> {
    let kind = match (data_type.code, value) {
        (_, Json::Null) => Kind::NullValue(0),
        (JSON, Json::Text(text)) if strings == Strings::Encoded => Kind::StringValue(text.clone()),
        (JSON, _) => Kind::StringValue(value.to_string()),
        (BOOL, Json::Bool(value)) => Kind::BoolValue(*value),
        (INT64 | ENUM, Json::Number(digits) | Json::Text(digits)) if digits.parse::<i64>().is_ok() => {
            Kind::StringValue(digits.clone())
        }
        (FLOAT64, Json::Number(digits)) if digits.contains(['.', 'e', 'E']) => {
            Kind::NumberValue(finite(digits.parse().ok())?)
        }
        (FLOAT64, Json::Number(digits)) => Kind::NumberValue(document::float(digits)?),
        (FLOAT32, Json::Number(digits)) => Kind::NumberValue(finite(digits.parse::<f32>().ok().map(f64::from))?),
        (FLOAT32 | FLOAT64, Json::Text(text)) if matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity") => {
            Kind::StringValue(text.clone())
        }
        (NUMERIC, Json::Number(digits) | Json::Text(digits)) => {
            if data_type.type_annotation == 0 && scale(digits) > NUMERIC_SCALE {
                return Err(Failure::permanent("a NUMERIC has at most nine digits behind the point"));
            }
            Kind::StringValue(digits.clone())
        }
        (TIMESTAMP, Json::Text(text)) if strings == Strings::Encoded && text == "spanner.commit_timestamp()" => {
            Kind::StringValue(text.clone())
        }
        (TIMESTAMP, Json::Text(text)) => Kind::StringValue(in_utc(text)?),
        (ARRAY, Json::Array(items)) => {
            let element = data_type.array_element_type.as_deref().ok_or_else(mismatch)?;
            let values = items.iter().map(|item| encode(item, element, strings)).collect::<Result<_, _>>()?;
            Kind::ListValue(ListValue { values })
        }
        (BOOL | INT64 | ENUM | FLOAT32 | FLOAT64 | ARRAY, _) => return Err(mismatch()),
        (_, Json::Text(text)) => Kind::StringValue(text.clone()),
        _ => return Err(mismatch()),
    };
    Ok(Value { kind: Some(kind) })
}

fn mismatch() -> Failure {
    Failure::permanent("the value does not have the column's type")
}

/// Checks a number that was rounded to its column's precision.
fn finite(rounded: Option<f64>) -> Result<f64, Failure> {
    rounded
        .filter(|number| number.is_finite())
        .ok_or_else(|| Failure::permanent("the number is too large for its column"))
}

/// Returns how many digits a decimal needs behind the point.
fn scale(number: &str) -> i64 {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = mantissa.split_once('.').map_or("", |(_, fraction)| fraction.trim_end_matches('0'));
    (fraction.len() as i64).saturating_sub(exponent.parse().unwrap_or(0))
}

/// Spanner accepts no other offset than `Z`.
fn in_utc(time: &str) -> Result<String, Failure> {
    if time.ends_with('Z') {
        return Ok(time.to_owned());
    }
    let parsed = time.parse::<Timestamp>().map(|time| time.to_string());
    parsed.map_err(|_| Failure::permanent("the value is not a time in RFC 3339 format"))
}

/// The result of a query or read.
pub(super) struct Rows {
    pub(super) columns: Vec<Column>,
    /// The values of all rows, one row after the other.
    values: Vec<Value>,
}

impl Rows {
    pub(super) fn assemble(parts: Vec<PartialResultSet>) -> Result<Self, Failure> {
        let mut columns = None;
        let mut values = Vec::new();
        let mut is_continued = false;
        for part in parts {
            columns = columns.or(part.metadata.and_then(|metadata| metadata.row_type));
            // A part may carry only a resume token.
            if !part.values.is_empty() {
                append(&mut values, part.values, is_continued);
                is_continued = part.chunked_value;
            }
        }
        match columns {
            Some(row) if !is_continued && values.len().is_multiple_of(row.fields.len()) => {
                Ok(Self { columns: row.fields, values })
            }
            _ => Err(cloud::invalid_response("its rows are incomplete")),
        }
    }

    /// Returns the rows in KubeMQ's format. Unless `keeps_nulls` is set, a NULL becomes the zero of its type.
    pub(super) fn to_json(&self, keeps_nulls: bool) -> Vec<Json> {
        let rows = self.values.chunks(self.columns.len().max(1));
        rows.map(|values| decode_row(values, &self.columns, keeps_nulls)).collect()
    }
}

/// Appends values. With `is_continued`, the first one is the rest of the last one so far.
fn append(values: &mut Vec<Value>, more: Vec<Value>, is_continued: bool) {
    let mut more = more.into_iter();
    if is_continued && let Some(first) = more.next() {
        match (values.last_mut().and_then(|last| last.kind.as_mut()), first.kind) {
            (Some(Kind::StringValue(start)), Some(Kind::StringValue(rest))) => start.push_str(&rest),
            (Some(Kind::ListValue(start)), Some(Kind::ListValue(rest))) => append(&mut start.values, rest.values, true),
            (_, kind) => values.push(Value { kind }),
        }
    }
    values.extend(more);
}

fn decode_row(values: &[Value], columns: &[Column], keeps_nulls: bool) -> Json {
    let cell = |(value, column): (&Value, &Column)| {
        let value = match (decode(value, &column.data_type), column.data_type.code) {
            (value, _) if keeps_nulls => value,
            (Json::Null, BOOL) => Json::Bool(false),
            (Json::Null, INT64 | FLOAT64) => Json::Number("0".to_owned()),
            (Json::Null, STRING) => Json::Text(String::new()),
            (Json::Null, TIMESTAMP) => Json::Text("0001-01-01T00:00:00Z".to_owned()),
            (value, _) => value,
        };
        Json::Object([("name".to_owned(), Json::Text(column.name.clone())), ("value".to_owned(), value)].into())
    };
    Json::member("columns", Json::Array(values.iter().zip(columns).map(cell).collect()))
}

fn decode(value: &Value, data_type: &Type) -> Json {
    match (&value.kind, data_type.code) {
        (Some(Kind::BoolValue(value)), _) => Json::Bool(*value),
        (Some(Kind::NumberValue(number)), _) if !number.is_finite() => {
            Json::Text(number.to_string().replace("inf", "Infinity"))
        }
        (Some(Kind::NumberValue(number)), FLOAT32) => Json::Number((*number as f32).to_string()),
        (Some(Kind::NumberValue(number)), _) => Json::Number(number.to_string()),
        (Some(Kind::StringValue(text)), INT64 | ENUM | JSON) => {
            Json::parse(text.as_bytes()).unwrap_or_else(|_| Json::Text(text.clone()))
        }
        (Some(Kind::StringValue(text)), _) => Json::Text(text.clone()),
        (Some(Kind::ListValue(list)), _) => match (&data_type.array_element_type, &data_type.struct_type) {
            (Some(element), _) => Json::Array(list.values.iter().map(|item| decode(item, element)).collect()),
            (None, Some(row)) => decode_row(&list.values, &row.fields, true),
            (None, None) => Json::Null,
        },
        _ => Json::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::super::messages::{ResultSetMetadata, StructType};
    use super::*;

    fn of(code: i32) -> Type {
        Type { code, ..Type::default() }
    }

    #[test]
    fn a_value_is_kept_rounded_or_rejected() {
        let through = |code, json: &str| {
            let encoded = encode(&Json::parse(json.as_bytes()).unwrap(), &of(code), Strings::Data);
            encoded.ok().map(|value| decode(&value, &of(code)).to_string())
        };
        for (code, json, expected) in [
            (INT64, "9007199254740993", Some("9007199254740993")),
            (INT64, "1.5", None),
            (FLOAT64, "9007199254740993", None),
            (FLOAT32, "0.1", Some("0.1")),
            (FLOAT32, "16777217", Some("16777216")),
            (FLOAT32, "0.6666666666666666", Some("0.6666667")),
            (FLOAT32, "1e39", None),
            (FLOAT64, "0.1000000000000000000001", Some("0.1")),
            (FLOAT64, "1e999", None),
            (NUMERIC, "12345678901234567890.123456789", Some(r#""12345678901234567890.123456789""#)),
            (NUMERIC, "1.5e-9", None),
            (STRING, "1", None),
            (BOOL, r#""true""#, None),
            (JSON, r#""{}""#, Some(r#""{}""#)),
            (TIMESTAMP, r#""2024-01-01T01:00:00.000000001+01:00""#, Some(r#""2024-01-01T00:00:00.000000001Z""#)),
            (TIMESTAMP, r#""spanner.commit_timestamp()""#, None),
        ] {
            assert_eq!(through(code, json).as_deref(), expected, "{json}");
        }
    }

    /// The emulators split only values of a megabyte.
    #[test]
    fn split_values_are_joined() {
        let list = Type { array_element_type: Some(Box::new(of(STRING))), ..of(ARRAY) };
        let part = |json: &str, chunked_value| PartialResultSet {
            values: vec![encode(&Json::parse(json.as_bytes()).unwrap(), &list, Strings::Data).unwrap()],
            chunked_value,
            metadata: None,
        };
        let row_type = Some(StructType { fields: vec![Column { name: "c".into(), data_type: list.clone() }] });
        let start = PartialResultSet { metadata: Some(ResultSetMetadata { row_type }), ..PartialResultSet::default() };
        let mut parts =
            vec![start, part(r#"["a","b"]"#, true), PartialResultSet::default(), part(r#"["c",null]"#, true)];
        assert!(Rows::assemble(parts.clone()).is_err());
        parts.push(part(r#"["d"]"#, false));
        let rows = Json::Array(Rows::assemble(parts).unwrap().to_json(true));
        assert_eq!(rows.to_string(), r#"[{"columns":[{"name":"c","value":["a","bc",null,"d"]}]}]"#);
    }
}
