//! Value parsers for flags. They parse quantities with [`quantities`] and check their range.

use std::fmt::Display;
use std::io::{self, IsTerminal as _};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use kubemq_runtime::Clock;
use kubemq_schema::quantities::QuantityError;
use kubemq_schema::{home, quantities};

use crate::output;

/// Why the value of a flag is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// It is not a number or a duration.
    #[error(transparent)]
    Quantity(#[from] QuantityError),
    /// It is too small or too large.
    #[error("{text} is out of range; it must be between {min} and {max}")]
    OutOfRange {
        /// The value as it was written.
        text: String,
        /// The smallest valid value.
        min: String,
        /// The largest valid value, with its unit.
        max: String,
    },
    /// It is not a tag.
    #[error("expected NAME=VALUE")]
    NotTag,
}

/// Returns a parser for a whole number of `unit`. If the unit is `seconds`, other units of time are accepted too.
/// Always specify the flag's type, as in `integer::<u32>(…)`, because a mismatch is detected only when the command runs.
pub fn integer<T>(
    unit: &'static str,
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, FlagError> + Clone + Send + Sync + 'static
where
    T: TryFrom<u64> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    move |text| {
        let number = T::try_from(quantities::integer(text, unit)?).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| FlagError::OutOfRange {
            text: text.to_owned(),
            min: range.start().to_string(),
            max: format!("{} {unit}", range.end()),
        })
    }
}

/// Returns a parser for a duration that the broker acts on, such as a delay. A bare number means seconds, with a warning.
pub(crate) fn seconds<T>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, FlagError> + Clone + Send + Sync + 'static
where
    T: TryFrom<u64> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    let parse = integer("seconds", range);
    move |text| parse(text).inspect(|_| warn_if_no_unit(text))
}

/// Returns a parser for a TTL in seconds. It needs a unit, unless it is 0.
pub(crate) fn ttl<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, FlagError> + Clone + Send + Sync + 'static
where
    T: TryFrom<u64> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    let parse = integer("seconds", range);
    move |text| {
        quantities::require_unit(text, "seconds")?;
        parse(text)
    }
}

/// Warns that a bare number is read as seconds.
pub fn warn_if_no_unit(text: &str) {
    if let Some(warning) = quantities::missing_unit(text, "seconds") {
        output::note(format_args!("warning: {warning}"));
    }
}

/// Returns a parser for how long a command waits or runs. A bare number means seconds, with a warning on a terminal.
pub fn time(
    range: RangeInclusive<Duration>,
) -> impl Fn(&str) -> Result<Duration, FlagError> + Clone + Send + Sync + 'static {
    move |text| match quantities::duration(text, "seconds")? {
        time if range.contains(&time) => {
            if io::stderr().is_terminal() {
                warn_if_no_unit(text);
            }
            Ok(time)
        }
        _ => Err(FlagError::OutOfRange {
            text: text.to_owned(),
            min: format!("{:?}", range.start()),
            max: format!("{:?}", range.end()),
        }),
    }
}

/// Returns a parser for a path, which expands the `~` that a shell leaves in `--file=~/name`.
#[must_use]
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path: PathBuf| home::expand(path))
}

/// Parses a point in time in any form that a command prints or takes: RFC 3339, a date with or without a time of day in
/// UTC, or an age such as `2h`.
pub(crate) fn timestamp(text: &str) -> Option<Timestamp> {
    let text = text.trim().trim_end_matches(" UTC").trim_end_matches(" ago");
    // Git and Go print a space before the offset.
    if let Ok(time) = text.replace(" +", "+").replace(" -", "-").parse() {
        return Some(time);
    }

    // A bare number may be a sequence, and the name of a zone in brackets would be ignored below.
    if text.replace('_', "").parse::<f64>().is_ok() || text.contains('[') {
        return None;
    }
    if let Ok(age) = quantities::duration(text, "seconds") {
        return Timestamp::from_nanosecond(Clock::real().wall().0.into()).ok()?.checked_sub(age).ok();
    }

    // KubeMQ's form needs no leading zeros. A short first number may be a day.
    let unpadded = DateTime::strptime("%Y-%m-%d-%H-%M-%S", text.replace([' ', ':'], "-")).ok();
    let time = text.parse().ok().or(unpadded).filter(|time| time.year() >= 1000)?;
    Offset::UTC.to_timestamp(time).ok()
}

/// Converts a [`timestamp`] to the form that the management API takes. Other text is left for the broker to judge.
pub(crate) fn api_time(text: &str) -> String {
    timestamp(text).map_or_else(|| text.to_owned(), |time| time.to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{Args, Command};

    use super::*;

    /// Parses the flags of one command, whose name is the first word of `line`.
    pub(crate) fn parse<T: Args>(line: &str) -> Result<T, clap::Error> {
        let matches = T::augment_args(Command::new("kubemq")).try_get_matches_from(line.split(' '))?;
        T::from_arg_matches(&matches)
    }

    #[test]
    fn quantities_share_one_syntax_and_are_range_checked() {
        let seconds = integer("seconds", 1..=3600_i32);
        assert_eq!([seconds("5"), seconds("5s"), seconds("1h")], [Ok(5), Ok(5), Ok(3600)]);
        for invalid in ["0", "2h", "5x", "0.5", "99999999999"] {
            assert!(seconds(invalid).is_err(), "{invalid}");
        }
        assert!(integer("messages", 1..=u32::MAX)("5s").is_err());
        let short = time(Duration::from_millis(1)..=Duration::from_secs(60));
        assert_eq!([short("0.3"), short("250ms")], [300, 250].map(|millis| Ok(Duration::from_millis(millis))));
        assert!(short("0").is_err() && short("25m").is_err());
    }
}
