//! Times in the API are RFC 3339, in UTC.

use jiff::Timestamp;

/// Formats nanoseconds since the Unix epoch, to the millisecond.
#[must_use]
pub fn format(nanos: u64) -> String {
    format!("{:.3}", Timestamp::from_nanosecond(nanos.into()).unwrap_or_default())
}

/// Parses a time into nanoseconds since the Unix epoch. A time outside their range becomes the closest one.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    let nanos = text.parse::<Timestamp>().ok()?.as_nanosecond();
    Some(u64::try_from(nanos.max(0)).unwrap_or(u64::MAX))
}
