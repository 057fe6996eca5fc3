//! Converts the values in Debezium's events, by their Kafka Connect schema, to what SQL targets read.
//!
//! The types are listed under "Data type mappings" in the documentation of each Debezium connector. An unknown type is an
//! error, because its value could be stored with another meaning.

mod times;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use num_bigint::BigInt;

use self::times::{MICROSECOND, MILLISECOND, NANOSECOND};
use super::number::Number;
use super::value::{Error, Members, Nested, Outcome, Value, excerpt};
use super::{budget, json, typed};

/// What Debezium sends for a large value that an update has not changed: as text, as bytes, and as a UUID.
const PLACEHOLDERS: [&str; 3] = [
    "__debezium_unavailable_value",
    "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==",
    "b68a35a7-17ad-35b3-af2a-ae46edb4545a",
];
/// The length in the schema of a `varbit` without a limit.
const UNLIMITED_BITS: usize = 0x7fff_ffff;
const MAX_QUOTED_NAME_BYTES: usize = 128;

/// Converts `{schema, payload}`. `connector` is the `source.connector` of its event.
pub(super) fn convert_payload(input: &Value, connector: &Value) -> Outcome {
    convert(&member(input, "payload"), &member(input, "schema"), connector.as_str().unwrap_or_default())
}

fn convert(value: &Value, schema: &Value, connector: &str) -> Outcome {
    budget::term();
    if value.is_null() {
        return Ok(Value::Null);
    }
    reject_placeholder(value)?;

    let kind = member(schema, "type");
    let kind = kind.as_str().map_err(|_| Error::str("the schema does not describe the value"))?;
    let name = member(schema, "name");
    let name = name.as_str().unwrap_or_default();

    match (kind, name) {
        ("struct", _) if !name.starts_with("io.debezium.data.") => row(value, schema, connector),
        ("array", "") => {
            let items = member(schema, "items");
            value.as_array()?.iter().map(|item| convert(item, &items, connector)).collect()
        }
        ("bytes", "") => Ok(Value::object([(typed::BYTES, value.clone())])),
        ("map", "") if looks_typed(value) => Err(Error::str("the map has a reserved key that starts with `$kubemq.`")),
        ("map", "") if member(&member(schema, "values"), "type") == Value::text("string") => Ok(value.clone()),
        ("boolean" | "double" | "float" | "int8" | "int16" | "int32" | "int64" | "string", "") => Ok(value.clone()),
        (_, "") => Err(unsupported(kind)),
        _ => logical_type(name, value, schema, connector),
    }
}

fn logical_type(name: &str, value: &Value, schema: &Value, connector: &str) -> Outcome {
    let parameter = |name: &str| member(&member(schema, "parameters"), name);

    match name.trim_start_matches("io.debezium.").trim_start_matches("org.apache.kafka.") {
        "connect.data.Decimal" => decimal(value, integer(&parameter("scale"))?),
        "data.VariableScaleDecimal" => decimal(&member(value, "value"), integer(&member(value, "scale"))?),
        "data.Bits" => bits(value, integer(&parameter("length"))?),
        "data.Json" => document(value),
        "data.geometry.Point" | "data.geometry.Geometry" if matches!(connector, "mysql" | "mariadb") => {
            mysql_geometry(value)
        }
        "data.geometry.Point" if connector == "postgresql" => {
            Ok(format!("({},{})", member(value, "x").as_number()?, member(value, "y").as_number()?).into())
        }

        "time.Date" | "connect.data.Date" => times::date(integer(value)?),
        "time.Time" | "connect.data.Time" => Ok(times::time(integer(value)?, MILLISECOND)),
        "time.MicroTime" => Ok(times::time(integer(value)?, MICROSECOND)),
        "time.NanoTime" => Ok(times::time(integer(value)?, NANOSECOND)),
        "time.Timestamp" | "connect.data.Timestamp" => times::timestamp(integer(value)?, MILLISECOND),
        "time.MicroTimestamp" => times::timestamp(integer(value)?, MICROSECOND),
        "time.NanoTimestamp" => times::timestamp(integer(value)?, NANOSECOND),
        "time.MicroDuration" => times::interval(integer(value)?),
        "time.IsoDate" | "time.IsoTime" | "time.IsoTimestamp" => times::without_zone(value.as_str()?),

        "data.Enum"
        | "data.EnumSet"
        | "data.Ltree"
        | "data.Tsvector"
        | "data.Uuid"
        | "data.Xml"
        | "time.Interval"
        | "time.Year"
        | "time.ZonedTime"
        | "time.ZonedTimestamp" => Ok(value.clone()),
        _ => Err(unsupported(name)),
    }
}

fn row(value: &Value, schema: &Value, connector: &str) -> Outcome {
    let Value::Object(columns) = value else { return Err(Error::typ(value.clone(), "a row")) };
    let mut schemas = Nested::<Members>::new();
    for field in member(schema, "fields").as_array()? {
        schemas.insert(member(field, "field").as_bytes()?.clone(), field.clone());
    }

    let mut converted = Nested::<Members>::new();
    for (name, value) in columns.iter() {
        let schema = schemas.find(name).cloned().unwrap_or_default();
        let value = convert(value, &schema, connector).map_err(|error| in_column(name, error))?;
        converted.insert(name.clone(), value);
    }
    Ok(Value::Object(converted))
}

fn in_column(name: &[u8], error: Error) -> Error {
    let name = excerpt(name, MAX_QUOTED_NAME_BYTES);
    Error::str(format_args!("column `{name}`: {}", error.into_val().as_str().unwrap_or_default()))
}

fn unsupported(name: &str) -> Error {
    let name = excerpt(name.as_bytes(), MAX_QUOTED_NAME_BYTES);
    Error::str(format_args!("the type {name} cannot be converted; delete the column from `.body.payload.after` first"))
}

fn reject_placeholder(value: &Value) -> Outcome<()> {
    let text = PLACEHOLDERS[0];
    let is_placeholder = match value {
        Value::String(string) => PLACEHOLDERS.iter().any(|placeholder| string == placeholder),
        Value::Array(items) => items.iter().cloned().eq(text.bytes().map(Value::integer)),
        Value::Object(members) => members.find(text.as_bytes()).is_some(),
        _ => false,
    };

    if is_placeholder {
        return Err(Error::str(
            "Debezium has left out the unchanged value; give the source table `REPLICA IDENTITY FULL`",
        ));
    }
    Ok(())
}

/// Converts the digits of a decimal, which come as a big-endian integer in two's complement.
fn decimal(value: &Value, scale: i32) -> Outcome {
    // The converter has `decimal.format: numeric`.
    if let Value::Number(_) = value {
        return Ok(value.clone());
    }

    let bytes = decode(value)?;
    let places = scale.unsigned_abs() as usize;
    // The change of the base takes quadratic time.
    budget::step((bytes.len() / 16).saturating_pow(2));
    budget::allocate(3 * bytes.len() + places);

    let unscaled = BigInt::from_signed_bytes_be(&bytes);
    let mut text = unscaled.magnitude().to_string();
    if scale > 0 {
        text.insert_str(0, &"0".repeat((places + 1).saturating_sub(text.len())));
        text.insert(text.len() - places, '.');
    } else if unscaled != BigInt::ZERO {
        text.push_str(&"0".repeat(places));
    }
    if unscaled < BigInt::ZERO {
        text.insert(0, '-');
    }
    Ok(Value::Number(Number::from_json(&text, || text.clone().into())))
}

/// Converts a bit string, which comes as a little-endian number.
fn bits(value: &Value, length: usize) -> Outcome {
    if length == UNLIMITED_BITS {
        return Err(Error::str("Debezium drops the leading zeros of a `varbit`; use `bit(N)` in the source table"));
    }
    budget::allocate(length);
    budget::scan(length);

    let bytes = decode(value)?;
    let is_set = |bit: usize| bytes.get(bit / 8).is_some_and(|byte| byte & (1 << (bit % 8)) != 0);
    if (length..8 * bytes.len()).any(is_set) {
        return Err(Error::str(format_args!("the value has more than {length} bits")));
    }

    let digits: String = (0..length).rev().map(|bit| if is_set(bit) { '1' } else { '0' }).collect();
    Ok(Value::object([(typed::BITS, digits.into())]))
}

fn document(text: &Value) -> Outcome {
    let parsed = json::parse(text.as_bytes()?).ok_or_else(|| Error::typ(text.clone(), "JSON"))?;
    reject_placeholder(&parsed)?;

    // A target reads a plain string as the text of a document, because MariaDB's JSON can arrive as that.
    let is_ambiguous = matches!(parsed, Value::Null | Value::String(_)) || looks_typed(&parsed);
    Ok(if is_ambiguous { Value::object([(typed::JSON, text.clone())]) } else { parsed })
}

fn looks_typed(value: &Value) -> bool {
    [typed::BITS, typed::BYTES, typed::JSON].iter().any(|key| !member(value, key).is_null())
}

/// Returns MySQL's storage format: the id of the reference system, and then the Well-Known Binary.
fn mysql_geometry(value: &Value) -> Outcome {
    let system = member(value, "srid");
    let system: u32 = if system.is_null() { 0 } else { integer(&system)? };

    let bytes = [&system.to_le_bytes()[..], &decode(&member(value, "wkb"))?].concat();
    Ok(Value::object([(typed::BYTES, STANDARD.encode(bytes).into())]))
}

/// Returns `null` if there is no such member.
fn member(value: &Value, name: &str) -> Value {
    let Value::Object(members) = value else { return Value::Null };
    members.find(name.as_bytes()).cloned().unwrap_or_default()
}

/// Also reads a string, because all parameters of a schema are strings.
fn integer<T: TryFrom<i128>>(value: &Value) -> Outcome<T> {
    let wide = match value {
        Value::Number(Number::Integer(integer)) => Some(*integer),
        Value::String(_) => value.as_str()?.parse().ok(),
        _ => None,
    };
    wide.and_then(|wide| T::try_from(wide).ok()).ok_or_else(|| Error::typ(value.clone(), "an integer of its type"))
}

fn decode(value: &Value) -> Outcome<Vec<u8>> {
    let text = value.as_bytes()?;
    budget::allocate(text.len());
    STANDARD.decode(text).map_err(|_| Error::typ(value.clone(), "base64"))
}
