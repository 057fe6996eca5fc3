//! Converts PostgreSQL's binary values to JSON without loss.

use sqlx::postgres::{PgTypeInfo, PgTypeKind, PgValueRef};
use sqlx::types::Uuid;
use sqlx::types::time::Date;
use sqlx::{TypeInfo as _, ValueRef as _};

use crate::targets::sql::argument::MAX_ARRAY_DIMENSIONS;
use crate::targets::sql::rows::{float, text};

/// Microseconds in a day.
const MICROS_PER_DAY: i64 = 86_400_000_000;

/// The Julian day of PostgreSQL's epoch.
const EPOCH_JULIAN_DAY: i32 = 2_451_545;

/// Encodes a value as JSON.
///
/// # Errors
///
/// A description of the problem, worded to follow the column's name.
pub(super) fn json(value: &PgValueRef<'_>) -> Result<String, String> {
    if value.is_null() {
        return Ok("null".into());
    }
    let bytes = value.as_bytes().map_err(|error| format!("cannot be read: {error}"))?;
    write(&value.type_info(), &mut ValueReader(bytes))
}

struct ValueReader<'a>(&'a [u8]);

impl<'a> ValueReader<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], String> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or("is truncated")?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    fn i16(&mut self) -> Result<i16, String> {
        self.array().map(i16::from_be_bytes)
    }

    fn i32(&mut self) -> Result<i32, String> {
        self.array().map(i32::from_be_bytes)
    }

    fn i64(&mut self) -> Result<i64, String> {
        self.array().map(i64::from_be_bytes)
    }

    fn length(&mut self) -> Result<usize, String> {
        usize::try_from(self.i32()?).map_err(|_| "has a negative length".into())
    }

    fn text(&self) -> Result<&'a str, String> {
        std::str::from_utf8(self.0).map_err(|_| "is not valid UTF-8".into())
    }
}

fn write(kind: &PgTypeInfo, value: &mut ValueReader<'_>) -> Result<String, String> {
    match kind.kind() {
        PgTypeKind::Array(element) => return read_array(element, value),
        PgTypeKind::Domain(inner) => return write(inner, value),
        PgTypeKind::Enum(_) => return value.text().map(text),
        _ => {}
    }
    Ok(match kind.name() {
        "BOOL" => (value.array()? == [1]).to_string(),
        "INT2" => value.i16()?.to_string(),
        "INT4" => value.i32()?.to_string(),
        "INT8" => value.i64()?.to_string(),
        "OID" => u32::from_be_bytes(value.array()?).to_string(),
        "FLOAT4" => float(f32::from_be_bytes(value.array()?)),
        "FLOAT8" => float(f64::from_be_bytes(value.array()?)),
        "NUMERIC" => text(&numeric(value)?),
        "TEXT" | "VARCHAR" | "CHAR" | "NAME" | "UNKNOWN" | "XML" | "xml" | "citext" | "\"CHAR\"" => text(value.text()?),
        "BYTEA" => base64(value.0),
        "UUID" => text(&Uuid::from_bytes(value.array()?).to_string()),
        "JSON" => value.text()?.to_owned(),
        "JSONB" => {
            value.take(1)?;
            value.text()?.to_owned()
        }
        "DATE" => match value.i32()? {
            i32::MAX => text("infinity"),
            i32::MIN => text("-infinity"),
            days => timestamp(i64::from(days) * MICROS_PER_DAY)?,
        },
        "TIMESTAMP" | "TIMESTAMPTZ" => match value.i64()? {
            i64::MAX => text("infinity"),
            i64::MIN => text("-infinity"),
            micros => timestamp(micros)?,
        },
        "TIME" => text(&format!("0000-01-01T{}Z", time_of_day(value.i64()?))),
        "TIMETZ" => {
            let micros = value.i64()?;
            let west = value.i32()?;
            let sign = if west > 0 { '-' } else { '+' };
            let minutes = west.abs() / 60;
            text(&format!("0000-01-01T{}{sign}{:02}:{:02}", time_of_day(micros), minutes / 60, minutes % 60))
        }
        "INTERVAL" => text(&interval(value)?),
        "INET" | "CIDR" => text(&network(value)?),
        "MACADDR" => text(&value.array::<6>()?.map(|byte| format!("{byte:02x}")).join(":")),
        "VOID" => "null".into(),
        name => return Err(format!("has the type {name}, which cannot be converted to JSON: cast it with `::text`")),
    })
}

fn base64(bytes: &[u8]) -> String {
    use base64::Engine as _;
    text(&base64::engine::general_purpose::STANDARD.encode(bytes))
}

fn read_array(element: &PgTypeInfo, value: &mut ValueReader<'_>) -> Result<String, String> {
    let dimensions = value.length()?;
    if dimensions > MAX_ARRAY_DIMENSIONS {
        return Err("has too many dimensions".into());
    }
    value.take(8)?;
    let mut lengths = Vec::new();
    for _ in 0..dimensions {
        lengths.push(value.length()?);
        value.take(4)?;
    }
    if lengths.is_empty() || lengths.contains(&0) {
        return Ok("[]".into());
    }
    elements(element, &lengths, value)
}

fn elements(element: &PgTypeInfo, lengths: &[usize], value: &mut ValueReader<'_>) -> Result<String, String> {
    let mut output = String::from("[");
    for index in 0..lengths[0] {
        if index > 0 {
            output.push(',');
        }
        if lengths.len() > 1 {
            output.push_str(&elements(element, &lengths[1..], value)?);
            continue;
        }
        match value.i32()? {
            -1 => output.push_str("null"),
            length => {
                let length = usize::try_from(length).map_err(|_| "has a negative length")?;
                output.push_str(&write(element, &mut ValueReader(value.take(length)?))?);
            }
        }
    }
    output.push(']');
    Ok(output)
}

/// Reads a decimal: groups of four digits, of which `weight + 1` come before the decimal point.
fn numeric(value: &mut ValueReader<'_>) -> Result<String, String> {
    let count = value.i16()?;
    let weight = i32::from(value.i16()?);
    let sign = u16::from_be_bytes(value.array()?);
    let scale = usize::try_from(value.i16()?).unwrap_or(0);
    match sign {
        0xC000 => return Ok("NaN".into()),
        0xD000 => return Ok("Infinity".into()),
        0xF000 => return Ok("-Infinity".into()),
        _ => {}
    }
    let groups = (0..count).map(|_| value.i16()).collect::<Result<Vec<_>, _>>()?;
    let group = |index: i32| usize::try_from(index).ok().and_then(|index| groups.get(index)).copied().unwrap_or(0);
    let whole: String = (0..=weight).map(|index| format!("{:04}", group(index))).collect();
    let whole = whole.trim_start_matches('0');
    let mut output = if sign == 0x4000 { "-".to_owned() } else { String::new() };
    output.push_str(if whole.is_empty() { "0" } else { whole });
    if scale > 0 {
        let groups = i32::try_from(scale.div_ceil(4)).unwrap_or(0);
        let fraction: String = (weight + 1..=weight + groups).map(|index| format!("{:04}", group(index))).collect();
        output.push('.');
        output.push_str(&fraction[..scale]);
    }
    Ok(output)
}

/// Formats microseconds since the year 2000 as an RFC 3339 timestamp.
fn timestamp(micros: i64) -> Result<String, String> {
    let day = i32::try_from(micros.div_euclid(MICROS_PER_DAY)).ok().and_then(|days| days.checked_add(EPOCH_JULIAN_DAY));
    match day.map(Date::from_julian_day) {
        Some(Ok(date)) => Ok(text(&format!("{date}T{}Z", time_of_day(micros.rem_euclid(MICROS_PER_DAY))))),
        _ => Err("is a time after the year 9999: cast it with `::text`".into()),
    }
}

/// Formats microseconds since midnight, without trailing zeros in the fraction.
fn time_of_day(micros: i64) -> String {
    let seconds = micros / 1_000_000;
    let whole = format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    match micros % 1_000_000 {
        0 => whole,
        fraction => format!("{whole}.{fraction:06}").trim_end_matches('0').to_owned(),
    }
}

/// Formats an interval as PostgreSQL does: `1 year 2 mons 3 days 04:05:06`.
fn interval(value: &mut ValueReader<'_>) -> Result<String, String> {
    let micros = value.i64()?;
    let days = value.i32()?;
    let months = value.i32()?;
    let mut parts: Vec<String> = [(months / 12, "year"), (months % 12, "mon"), (days, "day")]
        .into_iter()
        .filter(|(count, _)| *count != 0)
        .map(|(count, unit)| format!("{count} {unit}{}", if count == 1 { "" } else { "s" }))
        .collect();
    if micros != 0 || parts.is_empty() {
        parts.push(format!("{}{}", if micros < 0 { "-" } else { "" }, time_of_day(micros.saturating_abs())));
    }
    Ok(parts.join(" "))
}

fn network(value: &mut ValueReader<'_>) -> Result<String, String> {
    let [_, bits, is_network, length] = value.array()?;
    let (address, full_length) = match length {
        4 => (std::net::IpAddr::from(value.array::<4>()?), 32),
        _ => (std::net::IpAddr::from(value.array::<16>()?), 128),
    };
    Ok(if bits == full_length && is_network == 0 { address.to_string() } else { format!("{address}/{bits}") })
}
