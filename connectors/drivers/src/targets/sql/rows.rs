//! The rows of a query, as a JSON array of objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::Value;

use crate::targets::MAX_RESPONSE_BYTES;

/// Rows as JSON text. Values are copied verbatim, so numbers are never rounded.
#[derive(Debug, Default)]
pub(in crate::targets) struct Rows(String);

impl Rows {
    /// Adds a row of column names and JSON values. If a name is repeated, the last value wins.
    pub(in crate::targets) fn add<'a>(
        &mut self,
        cells: impl Iterator<Item = Result<(&'a str, String), sqlx::Error>>,
    ) -> Result<(), sqlx::Error> {
        let cells: BTreeMap<&str, String> = cells.collect::<Result<_, _>>()?;
        self.0.push(if self.0.is_empty() { '[' } else { ',' });
        for (index, (name, value)) in cells.iter().enumerate() {
            self.0.push(if index == 0 { '{' } else { ',' });
            self.0.push_str(&text(name));
            self.0.push(':');
            self.0.push_str(value);
        }
        self.0.push_str(if cells.is_empty() { "{}" } else { "}" });
        if self.0.len() > MAX_RESPONSE_BYTES {
            return Err(sqlx::Error::Decode("the response is larger than 100 MB: request fewer rows".into()));
        }
        Ok(())
    }

    /// Returns the JSON array, or `None` if there are no rows.
    pub(in crate::targets) fn finish(mut self) -> Option<Bytes> {
        if self.0.is_empty() {
            return None;
        }
        self.0.push(']');
        Some(self.0.into())
    }
}

/// Encodes a string as JSON.
pub(in crate::targets) fn text(text: &str) -> String {
    Value::from(text).to_string()
}

/// Encodes a float as JSON. Infinity and NaN, which JSON lacks, become strings.
pub(in crate::targets) fn float(number: impl Into<f64> + ToString + Copy) -> String {
    let digits = number.to_string();
    if number.into().is_finite() { digits } else { text(&digits) }
}
