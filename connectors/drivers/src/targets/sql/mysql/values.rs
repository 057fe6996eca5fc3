//! Converts MySQL's values to JSON without loss.

use base64::Engine as _;
use sqlx::mysql::types::MySqlTime;
use sqlx::mysql::{MySql, MySqlColumn, MySqlRow};
use sqlx::types::time::PrimitiveDateTime;
use sqlx::{Column as _, Row as _, Type, TypeInfo as _, ValueRef as _};

use crate::targets::sql::rows::{float, text};

/// Encodes a value as JSON.
pub(super) fn json(row: &MySqlRow, column: &MySqlColumn) -> Result<String, sqlx::Error> {
    let index = column.ordinal();
    if row.try_get_raw(index)?.is_null() {
        return Ok("null".into());
    }
    Ok(match column.type_info().name() {
        // Any `TINYINT(1)`, signed or not.
        "BOOLEAN" => {
            let is_unsigned = <u8 as Type<MySql>>::compatible(column.type_info());
            let number = match is_unsigned {
                true => i64::from(row.try_get_unchecked::<u8, _>(index)?),
                false => row.try_get_unchecked::<i64, _>(index)?,
            };
            match number {
                0 => "false".into(),
                1 => "true".into(),
                other => other.to_string(),
            }
        }
        "TINYINT" | "SMALLINT" | "MEDIUMINT" | "INT" | "BIGINT" => row.try_get_unchecked::<i64, _>(index)?.to_string(),
        "TINYINT UNSIGNED" | "SMALLINT UNSIGNED" | "MEDIUMINT UNSIGNED" | "INT UNSIGNED" | "BIGINT UNSIGNED"
        | "YEAR" | "BIT" => row.try_get_unchecked::<u64, _>(index)?.to_string(),
        "FLOAT" => float(row.try_get_unchecked::<f32, _>(index)?),
        "DOUBLE" => float(row.try_get_unchecked::<f64, _>(index)?),
        "DATE" => {
            let date = row.try_get_unchecked::<sqlx::types::time::Date, _>(index)?;
            text(&format!("{date}T00:00:00Z"))
        }
        "DATETIME" | "TIMESTAMP" => {
            let time = row.try_get_unchecked::<PrimitiveDateTime, _>(index)?;
            let date = time.date();
            let (hour, minute, second, micros) = time.as_hms_micro();
            let fraction = format!(".{micros:06}");
            let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
            text(&format!("{date}T{hour:02}:{minute:02}:{second:02}{fraction}Z"))
        }
        "TIME" => {
            let time = row.try_get_unchecked::<MySqlTime, _>(index)?;
            let mut written = time.to_string();
            if time.hours() < 10 {
                written.insert(usize::from(written.starts_with('-')), '0');
            }
            text(&written)
        }
        "JSON" => row.try_get_unchecked::<&str, _>(index)?.to_owned(),
        // Strings, full-precision decimals and bytes: as a string if they are valid UTF-8.
        _ => {
            let bytes = row.try_get_unchecked::<&[u8], _>(index)?;
            match std::str::from_utf8(bytes) {
                Ok(written) => text(written),
                Err(_) => text(&base64::engine::general_purpose::STANDARD.encode(bytes)),
            }
        }
    })
}
