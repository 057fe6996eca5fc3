//! How the effective settings are shown.

use crate::quantities::time_suffix;

/// One effective setting.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Line {
    /// The name of the key.
    pub key: &'static str,
    /// The value, with secrets masked.
    pub value: String,
    /// The unit of a duration whose key does not name it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unit: Option<&'static str>,
    /// Where the value came from.
    pub origin: String,
}

impl Line {
    /// Returns the value with the suffix of its unit.
    #[must_use]
    pub fn value_with_unit(&self) -> String {
        with_unit(&self.value, self.unit)
    }

    /// Returns the value as a JSON number or boolean if it is one, and otherwise as text.
    #[must_use]
    pub fn typed_value(&self) -> serde_json::Value {
        let parsed = serde_json::from_str::<serde_json::Value>(&self.value).ok();
        parsed.filter(|value| value.is_u64() || value.is_boolean()).unwrap_or_else(|| self.value.as_str().into())
    }
}

/// Returns a value with the suffix of `unit`, if it is a positive number.
#[must_use]
pub fn with_unit(value: &str, unit: Option<&str>) -> String {
    match unit.and_then(time_suffix) {
        Some(suffix) if matches!(value.parse::<u64>(), Ok(1..)) => format!("{value}{suffix}"),
        _ => value.to_owned(),
    }
}
