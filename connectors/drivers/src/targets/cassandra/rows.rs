//! Converts the rows of a result to JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::civil::{Date, Time};
use jiff::{SignedDuration, Timestamp};
use kubemq_connectors::Failure;
use scylla::frame::response::result::{ColumnType, NativeType};
use scylla::response::query_result::QueryRowsResult;
use scylla::value::{CqlDuration, CqlValue, Row};

use super::numbers;
use super::values::EPOCH_DAY;
use crate::targets::sql::describe_error;
use crate::targets::sql::rows::{Rows, float, text};

fn unreadable(reason: impl std::fmt::Display) -> Failure {
    Failure::permanent(format_args!("cannot read the result: {reason}"))
}

/// Adds the rows of a page.
pub(super) fn add(rows: &mut Rows, page: &QueryRowsResult) -> Result<(), Failure> {
    for row in page.rows::<Row>().map_err(unreadable)? {
        let mut cells = Vec::new();
        for (column, value) in page.column_specs().iter().zip(row.map_err(unreadable)?.columns) {
            let out_of_range = || unreadable(format_args!("the value of `{}` is out of range", column.name()));
            cells.push((column.name(), nullable(value.as_ref()).ok_or_else(out_of_range)?));
        }
        rows.add(cells.into_iter().map(Ok)).map_err(|error| Failure::permanent(describe_error(&error)))?;
    }
    Ok(())
}

/// Returns the `value` of the first row, if that is a blob.
pub(super) fn first_value(page: &QueryRowsResult) -> Result<Option<Bytes>, Failure> {
    let column = page.column_specs().get_by_name("value");
    let Some((index, _)) = column.filter(|(_, column)| *column.typ() == ColumnType::Native(NativeType::Blob)) else {
        return Ok(None);
    };
    let row = page.maybe_first_row::<Row>().map_err(unreadable)?;
    let value = |row: Row| row.columns.into_iter().nth(index).flatten().and_then(CqlValue::into_blob);
    Ok(row.map(|row| value(row).unwrap_or_default().into()))
}

/// Returns whether a page is the result of a conditional write whose condition was not met.
pub(super) fn is_unapplied(page: &QueryRowsResult) -> bool {
    let Some((index, _)) = page.column_specs().get_by_name("[applied]") else { return false };

    let row = page.maybe_first_row::<Row>().ok().flatten();
    row.is_some_and(|row| matches!(row.columns.get(index), Some(Some(CqlValue::Boolean(false)))))
}

fn nullable(value: Option<&CqlValue>) -> Option<String> {
    value.map_or_else(|| Some("null".to_owned()), json)
}

fn joined(open: char, items: impl Iterator<Item = Option<String>>, close: char) -> Option<String> {
    Some(format!("{open}{}{close}", items.collect::<Option<Vec<_>>>()?.join(",")))
}

fn json(value: &CqlValue) -> Option<String> {
    Some(match value {
        CqlValue::Ascii(string) | CqlValue::Text(string) => text(string),
        CqlValue::Blob(bytes) => text(&STANDARD.encode(bytes)),
        CqlValue::Boolean(flag) => flag.to_string(),
        CqlValue::TinyInt(number) => number.to_string(),
        CqlValue::SmallInt(number) => number.to_string(),
        CqlValue::Int(number) => number.to_string(),
        CqlValue::BigInt(number) => number.to_string(),
        CqlValue::Counter(counter) => counter.0.to_string(),
        CqlValue::Float(number) => float(*number),
        CqlValue::Double(number) => float(*number),
        CqlValue::Varint(number) => numbers::format(number.as_signed_bytes_be_slice(), 0)?,
        CqlValue::Decimal(number) => {
            let (unscaled, scale) = number.as_signed_be_bytes_slice_and_exponent();
            numbers::format(unscaled, scale)?
        }
        // Beyond the year 9999, the stored number is returned.
        CqlValue::Timestamp(time) => {
            Timestamp::from_millisecond(time.0).map_or_else(|_| time.0.to_string(), |time| text(&time.to_string()))
        }
        CqlValue::Date(day) => {
            let date =
                Date::constant(1970, 1, 1).checked_add(SignedDuration::from_hours((i64::from(day.0) - EPOCH_DAY) * 24));
            date.map_or_else(|_| day.0.to_string(), |date| text(&date.to_string()))
        }
        CqlValue::Time(time) => {
            text(&Time::midnight().checked_add(SignedDuration::from_nanos(time.0)).ok()?.to_string())
        }
        CqlValue::Duration(CqlDuration { months, days, nanoseconds }) => {
            let sign = if *months < 0 || *days < 0 || *nanoseconds < 0 { "-" } else { "" };
            text(&format!("{sign}{}mo{}d{}ns", months.unsigned_abs(), days.unsigned_abs(), nanoseconds.unsigned_abs()))
        }
        CqlValue::Inet(address) => text(&address.to_string()),
        CqlValue::Uuid(id) => text(&id.to_string()),
        CqlValue::Timeuuid(id) => text(&id.to_string()),
        CqlValue::List(items) | CqlValue::Set(items) | CqlValue::Vector(items) => {
            joined('[', items.iter().map(json), ']')?
        }
        CqlValue::Tuple(items) => joined('[', items.iter().map(|item| nullable(item.as_ref())), ']')?,
        CqlValue::Map(entries) => {
            let entry = |(key, value): &(CqlValue, CqlValue)| {
                let key = json(key)?;
                Some(format!("{}:{}", if key.starts_with('"') { key } else { text(&key) }, json(value)?))
            };
            joined('{', entries.iter().map(entry), '}')?
        }
        CqlValue::UserDefinedType { fields, .. } => {
            let fields =
                fields.iter().map(|(name, value)| Some(format!("{}:{}", text(name), nullable(value.as_ref())?)));
            joined('{', fields, '}')?
        }
        CqlValue::Empty => "null".to_owned(),
        _ => return None,
    })
}
