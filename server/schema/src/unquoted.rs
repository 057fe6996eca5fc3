//! Warns of text that YAML reads as a hex or octal number.

use crate::{Entry, file, spelling};

/// Returns the warnings for a file's text, in which only the `number_keys` take numbers. They do not quote the value,
/// which may be a secret.
#[must_use]
pub fn warnings(location: &str, text: &str, number_keys: &[&str]) -> Vec<String> {
    let takes_number = |name: &str| number_keys.iter().any(|known| known.eq_ignore_ascii_case(name));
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
