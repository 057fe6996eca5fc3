//! Warns of text that YAML reads as a hex or octal number, unless its key takes a number.

use kubemq_schema::{spelling, unquoted};

use super::key::Kind;
use super::keys;

/// Keys that take a number, although no setting declares them as one.
const OTHER_NUMBERS: [&str; 2] = ["level", "factor"];

/// Returns the warnings for a file's text.
pub(crate) fn warnings(location: &str, text: &str) -> Vec<String> {
    unquoted::warnings(location, text, &number_keys())
}

/// Returns the last segment of each key that takes a number.
pub(crate) fn number_keys() -> Vec<&'static str> {
    let numbers = keys::all().filter(|key| {
        matches!(key.kind, Kind::Port | Kind::Number { .. } | Kind::Bytes { .. } | Kind::BytesOrAuto { .. })
    });

    numbers.map(|key| spelling::leaf(key.name)).chain(OTHER_NUMBERS).collect()
}
