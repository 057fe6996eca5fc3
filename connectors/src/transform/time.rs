//! The functions for dates. All times are in UTC. They are civil times, because jiff's timestamps end before
//! 9999-12-31, which databases use for "never".

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::strtime::{self, BrokenDownTime, Config, PosixCustom};
use jiff::fmt::temporal::Pieces;
use jiff::tz::{Offset, TimeZone};
use kubemq_runtime::Clock;

use super::budget;
use super::strictness::is_strict;
use super::value::{Error, Outcome, Value};

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// More seconds than any time is away from the epoch.
const MAX_SECONDS: f64 = 1e12;
/// How many bytes one byte of a format can become, by padding.
const MAX_FORMAT_GROWTH: usize = 64;
/// Directives, with the other forms that jq accepts for them.
const OTHER_FORMS: [(&str, &str); 9] = [
    ("%z", "%:z"),
    ("%z", "Z"),
    ("%Z", "Z"),
    ("%Z", "UTC"),
    ("%Z", "GMT"),
    ("%b", "%B"),
    ("%B", "%b"),
    ("%a", "%A"),
    ("%A", "%a"),
];

pub(super) fn now() -> Value {
    Value::float((Clock::real().wall().0 / 1000) as f64 / 1e6)
}

/// Returns the error for a `try` to catch. Without one, the message fails with what is not supported.
fn unsupported(what: &'static str, caught: Error) -> Error {
    if is_strict() { caught } else { budget::unsupported(what) }
}

/// Converts seconds, to the nearest microsecond.
fn duration(seconds: &Value) -> Option<SignedDuration> {
    let seconds = Some(seconds.as_number().ok()?.to_f64()).filter(|seconds| seconds.abs() < MAX_SECONDS)?;
    // For a distant time, the shortest digits are exact where the float itself is several microseconds off.
    let digits = seconds.to_string();
    let fraction: f64 = digits.find('.').map_or(Some(0.0), |point| digits[point..].parse().ok())?;
    let microseconds = (fraction * 1e6).round().min(999_999.0).copysign(seconds) as i64;
    Some(SignedDuration::from_micros(seconds as i64 * 1_000_000 + microseconds))
}

/// Reads seconds since the Unix epoch, or the array that `gmtime` returns.
fn time_of(value: &Value) -> Outcome<DateTime> {
    let invalid = || Error::typ(value.clone(), "a time in seconds");
    let out_of_range = || unsupported("a time beyond the year 9999 (divide milliseconds by 1000)", invalid());
    let Value::Array(parts) = value else {
        value.as_number()?;
        return duration(value).and_then(|elapsed| EPOCH.checked_add(elapsed).ok()).ok_or_else(out_of_range);
    };

    parts.iter().take(8).try_for_each(|part| part.as_number().map(drop))?;
    let given = |index: usize| parts.get(index).cloned().unwrap_or(Value::integer(if index == 0 { 1900 } else { 0 }));
    let part = |index: usize| i32::try_from(given(index).as_number().ok()?.truncated()).ok().map(i64::from);

    // A part may exceed its range, which is how programs add days or months.
    let time = || {
        let months = part(0)? * 12 + part(1)?;
        let year = i16::try_from(months.div_euclid(12)).ok()?;
        let month = i8::try_from(months.rem_euclid(12) + 1).ok()?;
        let start = DateTime::new(year, month, 1, 0, 0, 0, 0).ok()?;
        let minute = SignedDuration::from_secs((part(2)? - 1) * 86_400 + part(3)? * 3600 + part(4)? * 60);
        start.checked_add(minute.checked_add(duration(&given(5))?)?).ok()
    };
    time().ok_or_else(out_of_range)
}

/// Returns the seconds since the Unix epoch, rounded down.
fn whole_seconds(time: DateTime) -> i64 {
    time.duration_since(EPOCH).as_nanos().div_euclid(1_000_000_000) as i64
}

/// Adds a time's microseconds to whole seconds. The sum is never rounded up to the next second.
fn with_fraction(whole: i64, time: DateTime) -> Value {
    let microseconds = time.subsec_nanosecond() / 1000;
    if microseconds == 0 {
        return Value::integer(whole);
    }
    let sum = whole as f64 + f64::from(microseconds) / 1e6;
    Value::float(sum.min(((whole + 1) as f64).next_down()))
}

fn to_utc(local: DateTime, offset: Offset) -> Option<DateTime> {
    local.checked_sub(SignedDuration::from_secs(offset.seconds().into())).ok()
}

/// Returns the year, month from 0, day, hour, minute, second, weekday from Sunday and day of the year from 0.
fn parts(time: DateTime) -> Value {
    let parts = [
        Value::integer(time.year()),
        Value::integer(time.month() - 1),
        Value::integer(time.day()),
        Value::integer(time.hour()),
        Value::integer(time.minute()),
        with_fraction(time.second().into(), time),
        Value::integer(time.weekday().to_sunday_zero_offset()),
        Value::integer(time.day_of_year() - 1),
    ];
    parts.into_iter().collect()
}

pub(super) fn to_parts(input: &Value) -> Outcome {
    if matches!(input, Value::Array(_)) && !is_strict() {
        return time_of(input).map(parts);
    }

    let seconds = input.as_number()?.to_f64();
    let whole = parts(time_of(&Value::float(seconds.trunc()))?);
    whole.change(&Value::integer(5), |second| second + Value::float(seconds - seconds.floor()))
}

pub(super) fn from_parts(input: &Value) -> Outcome {
    if is_strict() {
        input.as_array()?;
    }

    time_of(input).map(|time| Value::integer(whole_seconds(time)))
}

pub(super) fn format(input: &Value, format: &Value) -> Outcome {
    let format = format.as_str()?;
    budget::step(format.len());
    budget::allocate(format.len() * MAX_FORMAT_GROWTH);

    // jq has no directive for a fraction, and cuts it off also before 1970.
    let has_fraction = format
        .split('%')
        .skip(1)
        .any(|rest| rest.trim_start_matches(|it: char| !it.is_alphabetic()).starts_with(['f', 'N']));
    let time = match input {
        Value::Number(seconds) if !has_fraction => time_of(&Value::integer(seconds.truncated()))?,
        _ => time_of(input)?,
    };

    let mut fields = match Offset::UTC.to_timestamp(time) {
        Ok(timestamp) => BrokenDownTime::from(&timestamp.to_zoned_datetime(TimeZone::UTC)),
        Err(_) => BrokenDownTime::from(time),
    };
    fields.set_offset(Some(Offset::UTC));
    let text = fields.to_string_with_config(&Config::new().custom(PosixCustom::new()), format);
    text.map(Value::from).map_err(|error| Error::str(format_args!("cannot format a time: {error}")))
}

pub(super) fn parse(input: &Value, format: &Value) -> Outcome {
    let format = format.as_str()?;
    budget::step(format.len());
    let invalid = || Error::typ(input.clone(), "a time in this format");
    let text = input.as_str()?;
    let with_other_form = || {
        OTHER_FORMS.into_iter().filter(|(directive, _)| format.contains(*directive)).find_map(|(directive, form)| {
            budget::step(format.len());
            strtime::parse(format.replace(directive, form), text).ok()
        })
    };

    let Some(parsed) = strtime::parse(format, text).ok().or_else(with_other_form) else {
        let start = format.split("%Z").next().unwrap_or(format);
        if BrokenDownTime::parse_prefix(start, text)
            .is_ok_and(|(_, end)| start != format || text.as_bytes().get(end).is_some_and(u8::is_ascii_whitespace))
        {
            return Err(unsupported("`strptime` with the name of a zone, or with text after the time,", invalid()));
        }
        return Err(invalid());
    };

    let time = match parsed.timestamp() {
        Some(timestamp) => Some(Offset::UTC.to_datetime(timestamp)),
        None => parsed.to_datetime().ok().and_then(|local| to_utc(local, parsed.offset().unwrap_or(Offset::UTC))),
    };
    time.map(parts).ok_or_else(|| unsupported("`strptime` without a whole and valid date", invalid()))
}

/// Reads the form that jq accepts, in which February 30 is a day in March.
fn plain_iso_parts(mut text: &str) -> Option<Value> {
    let mut parts = Vec::new();
    for (end, range) in [('-', 0..=9999), ('-', 1..=12), ('T', 1..=31), (':', 0..=23), (':', 0..=59), ('Z', 0..=61)] {
        let (digits, rest) = text.split_once(end)?;
        parts.push(digits.trim_start().parse::<u16>().ok().filter(|part| range.contains(part))?);
        text = rest;
    }

    parts[1] -= 1;
    text.chars().next().is_none_or(char::is_whitespace).then(|| parts.into_iter().map(Value::integer).collect())
}

/// Unlike jq, this also accepts an offset and a fraction of a second.
pub(super) fn parse_iso(input: &Value) -> Outcome {
    if let Some(parts) = plain_iso_parts(input.as_str()?) {
        return from_parts(&parts);
    }

    let time = Pieces::parse(input.as_str()?).ok().and_then(|pieces| {
        to_utc(DateTime::from_parts(pieces.date(), pieces.time()?), pieces.offset()?.to_numeric_offset())
    });
    let time = time.ok_or_else(|| Error::typ(input.clone(), "a time such as 2025-01-27T12:00:00Z"))?;
    Ok(with_fraction(whole_seconds(time), time))
}
