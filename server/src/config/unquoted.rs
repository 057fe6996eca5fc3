//! Warns of text that YAML reads as a hex or octal number.

use kubemq_schema::{Entry, file, spelling};

use super::key::Kind;
use super::keys;

/// Keys that take a number, although no setting declares them as one.
const OTHER_NUMBERS: [&str; 2] = ["level", "factor"];

/// Returns the warnings for a file's text. They do not quote the value, which may be a secret.
pub(crate) fn warnings(location: &str, text: &str) -> Vec<String> {
    let mut warnings = Vec::new();

    for Entry { name, line, .. } in file::converted_numbers(text) {
        if !takes_number(spelling::leaf(&name)) {
            warnings.push(format!(
                "{location}: `{name}` (line {line}) is read as a number, the way 0x1f becomes 31: write it in decimal \
                 to keep that value, or quote it to use it as written"
            ));
        }
    }
    warnings.dedup();
    warnings
}

fn takes_number(name: &str) -> bool {
    let numbers = keys::all().filter(|key| {
        matches!(key.kind, Kind::Port | Kind::Number { .. } | Kind::Bytes { .. } | Kind::BytesOrAuto { .. })
    });

    numbers.map(|key| spelling::leaf(key.name)).chain(OTHER_NUMBERS).any(|known| known.eq_ignore_ascii_case(name))
}
