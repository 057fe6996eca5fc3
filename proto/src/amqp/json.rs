//! Converts values to and from JSON, which has neither integer widths nor binary strings.

use bytes::Bytes;
use serde_json::{Map, Value as Json};

use super::value::deeper;
use super::wire::MAX_SHORT_STRING_BYTES;
use super::{DecodeError, Table, Value};

impl Value {
    /// Returns the nearest JSON. Bytes that are not UTF-8 become replacement characters.
    #[must_use]
    pub fn to_json(&self) -> Json {
        match self {
            Self::Bool(value) => (*value).into(),
            Self::I8(_) | Self::U8(_) | Self::I16(_) | Self::U16(_) | Self::I32(_) | Self::U32(_) | Self::I64(_) => {
                self.as_integer().into()
            }
            Self::F32(value) => (*value).into(),
            Self::F64(value) => (*value).into(),
            Self::Decimal { scale, value } => (f64::from(*value) / 10_f64.powi(i32::from(*scale))).into(),
            Self::Text(bytes) | Self::Bytes(bytes) => String::from_utf8_lossy(bytes).into(),
            Self::Array(values) => values.iter().map(Self::to_json).collect(),
            Self::Timestamp(value) => (*value).into(),
            Self::Table(table) => table.to_json(),
            Self::Void => Json::Null,
        }
    }

    /// Converts JSON. A number becomes an `I64` if it is one, and otherwise an `F64`.
    ///
    /// # Errors
    ///
    /// If a key is too long, or the value nests too deep for a table to hold it.
    pub fn from_json(json: &Json) -> Result<Self, DecodeError> {
        value_within(json, 1)
    }
}

impl Table {
    /// Returns the nearest JSON object.
    #[must_use]
    pub fn to_json(&self) -> Json {
        let mut object = Map::new();
        for (name, value) in self.iter() {
            object.entry(String::from_utf8_lossy(name)).or_insert_with(|| value.to_json());
        }

        Json::Object(object)
    }

    /// Converts a JSON object.
    ///
    /// # Errors
    ///
    /// If a key is too long, or the object nests too deep.
    pub fn from_json(object: &Map<String, Json>) -> Result<Self, DecodeError> {
        table_within(object, 0)
    }
}

fn value_within(json: &Json, depth: usize) -> Result<Value, DecodeError> {
    Ok(match json {
        Json::Null => Value::Void,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::F64(number.as_f64().unwrap_or_default()), Value::I64)
        }
        Json::String(text) => text.as_str().into(),
        Json::Array(values) => {
            let depth = deeper(depth)?;
            Value::Array(values.iter().map(|value| value_within(value, depth)).collect::<Result<_, _>>()?)
        }
        Json::Object(object) => Value::Table(table_within(object, depth)?),
    })
}

fn table_within(object: &Map<String, Json>, depth: usize) -> Result<Table, DecodeError> {
    let depth = deeper(depth)?;
    let entry = |(name, value): (&String, &Json)| {
        if name.len() > MAX_SHORT_STRING_BYTES {
            return Err(DecodeError::NameTooLong);
        }

        Ok((Bytes::copy_from_slice(name.as_bytes()), value_within(value, depth)?))
    };

    object.iter().map(entry).collect()
}
