//! Converts Debezium's dates, times and intervals to text.

use jiff::SignedDuration;
use jiff::civil::DateTime;

use crate::transform::value::{Error, Outcome, Value};

// The units of a count, in nanoseconds.
pub(super) const NANOSECOND: u32 = 1;
pub(super) const MICROSECOND: u32 = 1_000;
pub(super) const MILLISECOND: u32 = 1_000_000;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// Debezium counts a month as 365.25 / 12 days.
const MICROSECONDS_PER_MONTH: u64 = 2_629_800_000_000;

// What Debezium sends for PostgreSQL's `infinity` and `-infinity`.
const INFINITE_DATE: i32 = 2_146_033_979;
const NEGATIVE_INFINITE_DATE: i32 = -2_147_472_691;
const MIN_INFINITE_TIMESTAMP: u64 = 9_223_372_036_825_200_000;

pub(super) fn date(days: i32) -> Outcome {
    match days {
        INFINITE_DATE | NEGATIVE_INFINITE_DATE => Ok(infinity(days < 0)),
        _ => Ok(after_epoch(SignedDuration::from_hours(24 * i64::from(days)))?.date().to_string().into()),
    }
}

pub(super) fn timestamp(count: i64, unit: u32) -> Outcome {
    if count.unsigned_abs() >= MIN_INFINITE_TIMESTAMP {
        return Ok(infinity(count < 0));
    }
    Ok(after_epoch(duration(count, unit))?.to_string().into())
}

/// Formats hours, minutes and seconds. In MySQL, a time may be negative or longer than a day.
pub(super) fn time(count: i64, unit: u32) -> Value {
    let length = duration(count, unit).unsigned_abs();
    let seconds = length.as_secs();

    let sign = if count < 0 { "-" } else { "" };
    let fraction = format!(".{:09}", length.subsec_nanos());
    let fraction = fraction.trim_end_matches(['0', '.']);
    format!("{sign}{:02}:{:02}:{:02}{fraction}", seconds / 3600, seconds / 60 % 60, seconds % 60).into()
}

pub(super) fn interval(microseconds: i64) -> Outcome {
    if microseconds.unsigned_abs() >= MICROSECONDS_PER_MONTH {
        return Err(Error::str(
            "the interval may have months, whose length Debezium estimates; give it `interval.handling.mode: string`",
        ));
    }
    Ok(time(microseconds, MICROSECOND))
}

/// Removes the `Z` that `time.precision.mode: isostring` appends to values that have no zone.
pub(super) fn without_zone(text: &str) -> Outcome {
    if ["+5877611-", "-5877611-", "+292278994-", "-292275055-"].iter().any(|year| text.starts_with(year)) {
        return Ok(infinity(text.starts_with('-')));
    }
    if text.starts_with(['+', '-']) || text.starts_with("0000") {
        return Err(out_of_range());
    }
    Ok(text.trim_end_matches('Z').to_owned().into())
}

fn duration(count: i64, unit: u32) -> SignedDuration {
    let per_second = i64::from(1_000_000_000 / unit);
    SignedDuration::from_secs(count / per_second) + SignedDuration::from_nanos(count % per_second * i64::from(unit))
}

fn after_epoch(elapsed: SignedDuration) -> Outcome<DateTime> {
    EPOCH.checked_add(elapsed).ok().filter(|time| time.year() >= 1).ok_or_else(out_of_range)
}

fn infinity(is_negative: bool) -> Value {
    Value::text(if is_negative { "-infinity" } else { "infinity" })
}

fn out_of_range() -> Error {
    Error::str("the date is not within the years 1 to 9999")
}
