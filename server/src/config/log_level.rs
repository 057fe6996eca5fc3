//! Parses a log level: a name, or the number that commercial KubeMQ versions use.

use kubemq_schema::quantities;

use super::key::Kind;

/// The type of a key that takes a log level.
pub(super) const KIND: Kind = Kind::Custom { values: "trace, debug, info, warn, error, fatal", parse };

/// Log levels, indexed by their number.
const LEVELS: [&str; 6] = ["trace", "debug", "info", "warn", "error", "fatal"];

/// Level names that other programs use, and their equivalents.
const ALIASES: [(&str, &str); 8] = [
    ("verbose", "debug"),
    ("information", "info"),
    ("notice", "info"),
    ("warning", "warn"),
    ("err", "error"),
    ("crit", "fatal"),
    ("critical", "fatal"),
    ("panic", "fatal"),
];

fn parse(text: &str) -> Result<String, String> {
    let level = match quantities::integer(text, "levels").map(|number| usize::try_from(number).unwrap_or(usize::MAX)) {
        Ok(number) => LEVELS.get(number).copied().ok_or_else(|| format!("{number} is not a log level: 0 to 5")),
        Err(_) => {
            let mut names = LEVELS.map(|level| (level, level)).into_iter().chain(ALIASES);
            let found = names.find(|(name, _)| name.eq_ignore_ascii_case(text));
            found.map(|(_, level)| level).ok_or_else(|| format!("{text:?} is not one of {}", LEVELS.join(", ")))
        }
    };
    level.map(str::to_owned)
}
