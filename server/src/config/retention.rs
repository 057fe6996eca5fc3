//! Parses per-channel retention rules for stored events, such as `orders.*: age=90m, events=1000; audit.>:
//! bytes=10GiB`.

use std::time::Duration;

use kubemq_maintenance::retention::RetentionLimits;
use kubemq_schema::quantities;

use super::key::Kind;

/// The type of a key that takes rules.
pub(super) const KIND: Kind = Kind::Custom {
    values: "rules of the form channel: age=7d, events=1000, bytes=1GiB; …",
    parse: |text| parse(text).map(|_| text.to_owned()),
};

/// The max number of rules.
pub(crate) const MAX_RULES: usize = 1_000;

/// Parses rules. Empty text means no rules.
///
/// # Errors
///
/// The error in the first invalid rule.
pub(super) fn parse(text: &str) -> Result<Vec<(String, RetentionLimits)>, String> {
    let rules: Vec<&str> = text.split(';').map(str::trim).filter(|rule| !rule.is_empty()).collect();
    if rules.len() > MAX_RULES {
        return Err(format!("has more than {MAX_RULES} rules"));
    }
    rules.into_iter().map(rule).collect()
}

fn rule(text: &str) -> Result<(String, RetentionLimits), String> {
    // A channel name may contain colons, but a limit does not.
    let Some((pattern, bounds)) = text.rsplit_once(':') else {
        return Err(format!("{text:?} is not of the form channel: age=7d, events=1000, bytes=1GiB"));
    };
    let mut keep = RetentionLimits::default();
    for bound in bounds.split(',').map(str::trim) {
        let Some((name, value)) = bound.split_once('=').map(|(name, value)| (name.trim(), value.trim())) else {
            return Err(format!("{bound:?} is not of the form age=7d, events=1000 or bytes=1GiB"));
        };
        match name {
            "age" => keep.age = Some(age(value)?),
            "events" => keep.events = Some(at_least_one(name, quantities::integer(value, name)?)?),
            "bytes" => keep.bytes = Some(at_least_one(name, quantities::size(value)?)?),
            _ => return Err(format!("{name:?} is not one of age, events, bytes")),
        }
    }
    match pattern.trim() {
        "" => Err(format!("{text:?} names no channel")),
        pattern => Ok((pattern.to_owned(), keep)),
    }
}

fn age(text: &str) -> Result<Duration, String> {
    quantities::require_unit(text, "seconds").map_err(|problem| format!("the age {problem}"))?;

    let age = quantities::duration(text, "seconds")?;
    if age < Duration::from_secs(1) { Err(format!("the age {text} is less than 1s")) } else { Ok(age) }
}

fn at_least_one(name: &str, number: u64) -> Result<u64, String> {
    if number == 0 { Err(format!("{name} must be at least 1")) } else { Ok(number) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_parsed() {
        let keep = |age: u64, events: u64, bytes: u64| {
            let some = |value: u64| (value > 0).then_some(value);
            RetentionLimits { age: some(age).map(Duration::from_secs), events: some(events), bytes: some(bytes) }
        };
        let rows = [
            ("", vec![]),
            (" ; ", vec![]),
            ("a: age=90s", vec![("a", keep(90, 0, 0))]),
            ("a: age=1h30m", vec![("a", keep(5400, 0, 0))]),
            ("a:b: events=5 , bytes = 2KiB;", vec![("a:b", keep(0, 5, 2048))]),
            ("a.*: age=2h; b.>: age=3d,events=1", vec![("a.*", keep(7200, 0, 0)), ("b.>", keep(259_200, 1, 0))]),
        ];
        for (text, expected) in rows {
            let expected: Vec<_> = expected.into_iter().map(|(name, keep)| (name.to_owned(), keep)).collect();
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
        for invalid in [
            "a",
            "a:",
            ": age=1s",
            "a: age=1",
            "a: age=0s",
            "a: age=s",
            "a: age=-1s",
            "a: age=36601d",
            "a: age=1é",
            "a: events=0",
            "a: events=x",
            "a: bytes=0",
            "a: bytes=1XB",
            "a: days=1",
            "a: age=1s; b",
        ] {
            assert!(parse(invalid).is_err(), "{invalid} was accepted");
        }
        assert!(parse(&"a: age=1s;".repeat(MAX_RULES + 1)).is_err());
    }
}
