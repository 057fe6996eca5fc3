//! Times in the API are RFC 3339, in UTC.

use jiff::Timestamp;

/// Formats nanoseconds since the Unix epoch, to the millisecond.
pub(in crate::admin) fn format(nanos: u64) -> String {
    format!("{:.3}", Timestamp::from_nanosecond(nanos.into()).unwrap_or_default())
}
