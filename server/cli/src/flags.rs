//! Value parsers for flags. They parse quantities with [`quantities`] and check their range.

use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;

use kubemq_schema::quantities;

/// Returns a parser for a whole number of `unit`. If the unit is `seconds`, other units of time are accepted too.
/// Always specify the flag's type, as in `integer::<u32>(…)`, because a mismatch is detected only when the command runs.
pub fn integer<T>(
    unit: &'static str,
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static
where
    T: TryFrom<u64> + PartialOrd + Display + Clone + Send + Sync + 'static,
{
    move |text| {
        let number = T::try_from(quantities::integer(text, unit)?).ok().filter(|number| range.contains(number));
        number.ok_or_else(|| {
            format!("{text} is out of range; it must be between {} and {} {unit}", range.start(), range.end())
        })
    }
}

/// Returns a parser for a duration. A bare number means seconds.
pub fn time(
    range: RangeInclusive<Duration>,
) -> impl Fn(&str) -> Result<Duration, String> + Clone + Send + Sync + 'static {
    move |text| match quantities::duration(text, "seconds")? {
        time if range.contains(&time) => Ok(time),
        _ => Err(format!("{text} is out of range; it must be between {:?} and {:?}", range.start(), range.end())),
    }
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
