//! Checks on shared secrets that sign tokens or requests (HMAC).

use crate::quantities;

/// The quotation marks that people and word processors put around the items of a list.
const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// The min length of a secret, which is the size of the smallest hash (RFC 7518, section 3.2).
const MIN_SECRET_BYTES: usize = 32;

/// Returns a warning if the secret of the setting `name` is short.
#[must_use]
pub fn warn_if_short(name: &str, secret: &str) -> Option<String> {
    (secret.trim().len() < MIN_SECRET_BYTES).then(|| {
        format!(
            "`{name}` is shorter than {MIN_SECRET_BYTES} bytes, so it may be guessed from one signature: generate a \
             secret with `openssl rand -hex 32`"
        )
    })
}

/// Returns whether the text is a key in PEM or a JSON key set. Neither may serve as a shared secret: a public key is
/// not secret, so anyone could sign with it.
#[must_use]
pub fn is_key_material(text: &str) -> bool {
    let json = serde_json::from_str::<serde_json::Value>(text);
    text.contains("-----BEGIN ") || json.is_ok_and(|json| json["keys"].is_array())
}

/// Returns the forms in which others may hold the same secret, starting with the one that its author meant.
///
/// Editors add a final line break, and a node whose YAML has `0x1f` without quotes reads it as 31.
#[must_use]
pub fn forms(text: &str) -> Vec<String> {
    let mut forms = vec![text.trim_end_matches(['\r', '\n']).to_owned(), text.to_owned()];
    forms.dedup();
    forms.retain(|form| !form.trim().is_empty());
    forms.extend(quantities::hex_or_octal(text).map(|number| number.to_string()));
    forms
}

/// Returns whether a text was meant as a list of secrets, but would be read as one secret. `previous` is the text that
/// it replaces, or is empty.
#[must_use]
pub fn is_mistyped_list(text: &str, previous: &str) -> bool {
    let as_list = |text: &str| serde_json::from_str::<Vec<String>>(text).ok().filter(|list| !list.is_empty());
    let text = text.trim();
    if as_list(text).is_some() {
        return false;
    }

    let opens = text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with(QUOTES) || rest.ends_with(']'));
    let closes = text.strip_suffix(']').is_some_and(|rest| rest.trim_end().ends_with(QUOTES));

    let previous = previous.trim();
    let old_secrets = as_list(previous).unwrap_or_else(|| vec![previous.to_owned()]);
    let mut words = text.split(|it: char| it.is_whitespace() || ",;[]".contains(it) || QUOTES.contains(&it));
    let lists_old_secret =
        words.any(|word| !word.is_empty() && word != text && old_secrets.iter().any(|old| old == word));

    opens || closes || lists_old_secret
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_keeps_its_earlier_forms_and_never_becomes_empty() {
        assert_eq!(forms("a\n"), ["a", "a\n"]);
        assert_eq!(forms("0x1f"), ["0x1f", "31"]);
        assert_eq!(forms("\n"), [""; 0]);
    }

    #[test]
    fn mistyped_lists_are_told_from_secrets() {
        for text in [r#"["a", "b",]"#, r#"["a" "b""#, r#""a", "b"]"#, "[a, b]", "[]", "new\nold", "new,old", "\"old\""]
        {
            assert!(is_mistyped_list(text, "old\n") && is_mistyped_list(text, r#"["old"]"#), "{text}");
        }
        for text in [r#"["new", "old"]"#, "old\n", "older", "[x9!,k", "two\nlines"] {
            assert!(!is_mistyped_list(text, "old"), "{text}");
        }
    }
}
