//! The single parser for numbers with units, used for the server, for bindings and on the command line.
//!
//! A number may have underscores between its digits, and an exponent (`1.5e3`), which is how templating tools write
//! large numbers. Each suffix has the same meaning everywhere: `m` is a minute in a duration and a mebibyte in a size.

use std::time::Duration;

/// The max duration is a hundred years, so that it fits in 64-bit nanoseconds.
const MAX_DURATION: Duration = Duration::from_secs(100 * 366 * 24 * 3600);

/// Units of time in nanoseconds, longest first, each with its spellings.
const TIME_UNITS: [(u128, &[&str]); 6] = [
    (7 * 24 * 3600 * 1_000_000_000, &["w", "week", "weeks"]),
    (24 * 3600 * 1_000_000_000, &["d", "day", "days"]),
    (3600 * 1_000_000_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60 * 1_000_000_000, &["m", "min", "mins", "minute", "minutes"]),
    (1_000_000_000, &["s", "sec", "secs", "second", "seconds"]),
    (1_000_000, &["ms", "msec", "msecs", "millisecond", "milliseconds"]),
];

/// Units of size in bytes, each with its spellings.
const SIZE_UNITS: [(u128, &[&str]); 5] = [
    (1, &["", "b", "byte", "bytes"]),
    (1 << 10, &["k", "kb", "ki", "kib"]),
    (1 << 20, &["m", "mb", "mi", "mib"]),
    (1 << 30, &["g", "gb", "gi", "gib"]),
    (1 << 40, &["t", "tb", "ti", "tib"]),
];

/// Why a text is not the quantity that was expected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// It is not a duration.
    #[error("{text:?} is not a number of {unit} or a duration, such as 90s, 15m, 12h, 7d or 1h30m")]
    NotDuration {
        /// The text.
        text: String,
        /// The unit of a bare number.
        unit: String,
    },
    /// The duration is too long.
    #[error("{0} is longer than a hundred years")]
    TooLong(String),
    /// It is not a whole number.
    #[error("{text:?} is not a whole number of {unit}")]
    NotInteger {
        /// The text.
        text: String,
        /// What is counted.
        unit: String,
    },
    /// It is not a size.
    #[error("{0:?} is not a size, such as 1048576, 512KiB, 64MiB or 2GiB")]
    NotSize(String),
    /// It is a bare number, but the duration deletes data.
    #[error(
        "{text} needs a unit, because this duration deletes data: write {text}{suffix} for {unit}, {text}h for hours or \
         {text}d for days"
    )]
    MissingUnit {
        /// The number.
        text: String,
        /// The unit that it most likely has.
        unit: String,
        /// The shortest spelling of that unit.
        suffix: &'static str,
    },
}

/// For callers that make it part of a message of their own.
impl From<QuantityError> for String {
    fn from(error: QuantityError) -> Self {
        error.to_string()
    }
}

/// Parses a duration: `5s`, `250ms`, `15m`, `12h`, `7d`, `1h30m`, or a bare number of `unit`, such as `seconds`.
///
/// # Errors
///
/// Fails if the text is not a duration, or the duration is longer than a hundred years.
pub fn duration(text: &str, unit: &str) -> Result<Duration, QuantityError> {
    let nanos =
        nanos(text, unit).ok_or_else(|| QuantityError::NotDuration { text: text.to_owned(), unit: unit.to_owned() })?;
    match u64::try_from(nanos).map(Duration::from_nanos) {
        Ok(duration) if duration <= MAX_DURATION => Ok(duration),
        _ => Err(QuantityError::TooLong(text.to_owned())),
    }
}

/// Parses a whole number of `unit`, which can be anything countable, such as `messages`. If it is a unit of time, other
/// units are accepted too, as for [`duration`]: `2h` is 120 minutes.
///
/// # Errors
///
/// Fails if the text is not a whole number, or the duration is not a whole number of units.
pub fn integer(text: &str, unit: &str) -> Result<u64, QuantityError> {
    let count = match time(unit) {
        _ if has_bare_fraction(text) => None,
        Some(one) => Some(duration(text, unit)?.as_nanos()).filter(|nanos| nanos % one == 0).map(|nanos| nanos / one),
        None => Number::read(text).filter(|(_, rest)| rest.is_empty()).and_then(|(number, _)| number.times(1)),
    };
    let count = count.and_then(|count| u64::try_from(count).ok());
    count.ok_or_else(|| QuantityError::NotInteger { text: text.to_owned(), unit: unit.to_owned() })
}

/// Parses a size in bytes: `1048576`, `512KiB`, `64MiB`, `2GiB`. Units are powers of 1024, however they are spelled.
///
/// # Errors
///
/// Fails if the text is not a size.
pub fn size(text: &str) -> Result<u64, QuantityError> {
    let (number, unit) = Number::read(text).filter(|_| !has_bare_fraction(text)).unzip();
    let bytes = unit.and_then(|unit| factor(&SIZE_UNITS, unit)).and_then(|unit| number?.times(unit));
    let bytes = bytes.and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or_else(|| QuantityError::NotSize(text.to_owned()))
}

/// Formats a size with the largest unit that divides it.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    for (unit, name) in [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")] {
        if bytes >= unit && bytes.is_multiple_of(unit) {
            return format!("{}{name}", bytes / unit);
        }
    }
    bytes.to_string()
}

/// Formats a number with commas between its thousands.
#[must_use]
pub fn grouped(number: u64) -> String {
    if number < 1000 {
        return number.to_string();
    }

    format!("{},{:03}", grouped(number / 1000), number % 1000)
}

/// Returns a warning if a duration other than zero has no unit, and so is read in `unit`.
#[must_use]
pub fn missing_unit(text: &str, unit: &str) -> Option<String> {
    let text = text.trim();
    let suffix = time_suffix(unit)?;

    is_bare_number(text)
        .then(|| format!("{text} has no unit and is read in {unit}: write {text}{suffix}, or the unit that you mean"))
}

/// Rejects a number other than zero without a unit, for a duration after which data is deleted. `unit` is the one that
/// the number most likely has.
///
/// # Errors
///
/// A message that shows how to write the duration.
pub fn require_unit(text: &str, unit: &str) -> Result<(), QuantityError> {
    let text = text.trim();
    if !is_bare_number(text) {
        return Ok(());
    }

    let suffix = time_suffix(unit).unwrap_or("s");
    Err(QuantityError::MissingUnit { text: text.to_owned(), unit: unit.to_owned(), suffix })
}

/// Returns whether `text` is a number other than zero, and nothing else.
fn is_bare_number(text: &str) -> bool {
    Number::read(text).is_some_and(|(number, rest)| rest.is_empty() && number.digits > 0)
}

/// Returns the shortest spelling of a unit of time, such as `m` for `minutes`.
#[must_use]
pub fn time_suffix(unit: &str) -> Option<&'static str> {
    TIME_UNITS.iter().find(|(_, spellings)| spellings.contains(&unit)).map(|(_, spellings)| spellings[0])
}

/// Parses an integer in YAML's forms `0x1f` and `0o17`.
pub(crate) fn hex_or_octal(text: &str) -> Option<u64> {
    match text.split_at_checked(2)? {
        ("0x", digits) => u64::from_str_radix(digits, 16).ok(),
        ("0o", digits) => u64::from_str_radix(digits, 8).ok(),
        _ => None,
    }
}

/// Returns whether `text` is a number with a point and no unit or exponent. This is ambiguous, because the point could
/// be a thousands separator.
fn has_bare_fraction(text: &str) -> bool {
    text.contains('.') && !text.contains(char::is_alphabetic)
}

/// Returns the nanoseconds in the time unit `name`. `M` is rejected, because other tools use it for months.
fn time(name: &str) -> Option<u128> {
    Some(name).filter(|name| *name != "M").and_then(|name| factor(&TIME_UNITS, name))
}

/// Returns the factor of the unit `name`, ignoring case.
fn factor(units: &[(u128, &[&str])], name: &str) -> Option<u128> {
    let is_match = |spellings: &[&str]| spellings.iter().any(|spelling| spelling.eq_ignore_ascii_case(name));
    units.iter().find(|(_, spellings)| is_match(spellings)).map(|(factor, _)| *factor)
}

/// Parses `text` into nanoseconds, using `bare` as the unit of a bare number.
fn nanos(text: &str, bare: &str) -> Option<u128> {
    let (number, mut rest) = Number::read(text)?;
    if rest.is_empty() {
        return number.times(time(bare)?);
    }
    let (mut number, mut sum, mut before) = (number, 0_u128, u128::MAX);
    loop {
        let end = rest.find(|letter: char| letter.is_ascii_digit()).unwrap_or(rest.len());
        let unit = time(rest[..end].trim())?;
        // Each unit may appear only once, longest first.
        if unit >= before {
            return None;
        }
        before = unit;
        sum = sum.checked_add(number.times(unit)?)?;
        if end == rest.len() {
            return Some(sum);
        }
        (number, rest) = Number::read(&rest[end..])?;
    }
}

/// A number as written: its digits, and the power of ten to multiply them by.
#[derive(Clone, Copy)]
struct Number {
    digits: u128,
    power: i32,
}

impl Number {
    /// Parses the number at the start of `text`, and returns it with the remaining text.
    fn read(text: &str) -> Option<(Self, &str)> {
        let text = text.trim();
        if let Some(number) = hex_or_octal(text) {
            return Some((Self { digits: number.into(), power: 0 }, ""));
        }

        let text = text.strip_prefix('+').unwrap_or(text);
        let end = text.find(|letter: char| !(letter.is_ascii_digit() || "._".contains(letter))).unwrap_or(text.len());
        let (written, rest) = text.split_at(end);
        let (integer, fraction) = written.split_once('.').unwrap_or((written, ""));
        let digits = format!("{integer}{fraction}").replace('_', "").parse().ok()?;
        let places = i32::try_from(fraction.replace('_', "").len()).ok()?;
        let (exponent, rest) = exponent(rest).unwrap_or((0, rest));
        Some((Self { digits, power: exponent.checked_sub(places)? }, rest.trim()))
    }

    /// Returns the number multiplied by `factor`, if the product is a whole number.
    fn times(self, factor: u128) -> Option<u128> {
        let product = self.digits.checked_mul(factor)?;
        let ten = 10_u128.checked_pow(self.power.unsigned_abs())?;
        if self.power >= 0 { product.checked_mul(ten) } else { (product % ten == 0).then_some(product / ten) }
    }
}

/// Parses an exponent such as `e+08`, and returns it with the remaining text.
fn exponent(text: &str) -> Option<(i32, &str)> {
    let text = text.strip_prefix(['e', 'E'])?;
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    let end = digits.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(digits.len());
    let end = text.len() - digits.len() + end;
    Some((text[..end].parse().ok()?, &text[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_are_separated() {
        assert_eq!([256, 1_048_076].map(grouped), ["256", "1,048,076"]);
    }

    #[test]
    fn durations_use_their_own_unit_or_the_default() {
        let rows = [
            ("90", 90_000),
            ("+5", 5_000),
            (" 5 s ", 5_000),
            ("250ms", 250),
            ("0.5", 500),
            (".5", 500),
            ("1.5h", 5_400_000),
            ("15m", 900_000),
            ("15 Minutes", 900_000),
            ("12h", 43_200_000),
            ("7d", 604_800_000),
            ("2w", 1_209_600_000),
            ("1h30m", 5_400_000),
            ("1h 0m 5s", 3_605_000),
            ("0", 0),
            ("36600d", 3_162_240_000_000),
        ];
        for (text, millis) in rows {
            assert_eq!(duration(text, "seconds"), Ok(Duration::from_millis(millis)), "{text}");
        }
        assert_eq!(duration("2", "minutes"), Ok(Duration::from_secs(120)));
        let invalid =
            ["", "s", "-1s", "5x", "5M", "1h30", "30m1h", "5s5s", "1,5s", "1.2.3", "5é", "é", "36601d", "1e99d", "∞"];
        for text in invalid {
            assert!(duration(text, "seconds").is_err(), "{text}");
        }
    }

    #[test]
    fn counts_are_whole_numbers_and_accept_time_units() {
        let rows = [
            ("5", "messages", Ok(5)),
            ("0x10", "messages", Ok(16)),
            ("10_000", "messages", Ok(10_000)),
            ("1.048576e+08", "messages", Ok(104_857_600)),
            ("18446744073709551615", "messages", Ok(u64::MAX)),
            ("18446744073709551616", "messages", Err("is not a whole number of messages")),
            ("5s", "messages", Err("is not a whole number of messages")),
            ("10.080", "minutes", Err("is not a whole number of minutes")),
            ("7d", "minutes", Ok(10_080)),
            ("1h", "seconds", Ok(3600)),
            ("1s", "milliseconds", Ok(1000)),
            ("90s", "minutes", Err("is not a whole number of minutes")),
            ("soon", "minutes", Err("is not a number of minutes or a duration, such as 90s, 15m, 12h, 7d or 1h30m")),
        ];
        for (text, unit, expected) in rows {
            assert_eq!(
                integer(text, unit).map_err(String::from),
                expected.map_err(|message| format!("{text:?} {message}")),
                "{text}"
            );
        }
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        let rows = [
            ("1048576", 1 << 20),
            ("2 MiB", 2 << 20),
            ("1gb", 1 << 30),
            ("512Ki", 512 << 10),
            ("1.5GiB", 3 << 29),
            ("1T", 1 << 40),
            ("1e3", 1000),
            ("7 bytes", 7),
        ];
        for (text, bytes) in rows {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "-1", "50.000", "0.3KiB", "1 parsec", "1KiB1", "1MiBé", "99999999999999999999GiB"] {
            assert!(size(text).is_err(), "{text}");
        }
    }
}
