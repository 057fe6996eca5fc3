//! The forms in which settings and request metadata are displayed.
//!
//! A password can stand anywhere in a URL and contain any character, so searching for it is unreliable. Instead, the
//! displayed form is built from the parts that are known to be harmless, and anything ambiguous is masked whole.

pub(crate) mod known;

use std::collections::BTreeMap;

/// The text that replaces a secret.
pub const MASK: &str = "***";

/// Substrings that mark a name as secret even if no description declares it so.
const SECRET_NAME_PARTS: &[&str] = &[
    "password",
    "passwd",
    "token",
    "secret",
    "credential",
    "private",
    "api_key",
    "apikey",
    "api-key",
    "authorization",
    "cookie",
    "sasl",
    "connection_string",
];

/// A word in a URL's path that has more letters than this, or ends with more digits, may be a token.
const MAX_WORD_LETTERS: usize = 15;
const MAX_WORD_DIGITS: usize = 2;

/// Returns values for display: see [`for_display`].
#[must_use]
pub fn masked(values: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut masked = BTreeMap::new();
    masked.extend(values.iter().map(|(name, value)| (name.clone(), for_display(name, value))));
    masked
}

/// Returns the displayed form of a value that is not declared secret. It may still be a URL with a login or a query, or
/// a JSON object of headers.
#[must_use]
pub fn for_display(name: &str, value: &str) -> String {
    let is_url = value.contains("://");
    if looks_secret(name) || (value.trim_start().starts_with('{') && (is_url || looks_secret(value))) {
        MASK.to_owned()
    } else if has_login(value) || (is_url && value.contains(['@', '?', '#', ';'])) {
        server_only(value)
    } else {
        value.to_owned()
    }
}

/// Returns whether a value is an address with a login, or a URL with a parameter such as `token`.
pub(crate) fn has_credentials(value: &str) -> bool {
    let parameters = value.split_once("://").and_then(|(_, rest)| rest.split_once(['?', '#', ';']));
    has_login(value) || parameters.is_some_and(|(_, parameters)| looks_secret(parameters))
}

/// Returns whether a value is a URL with nothing but a scheme, a host and a port.
pub(crate) fn is_server_only(value: &str) -> bool {
    url_server(value).is_some_and(|server| server == value.trim_end_matches('/') && !server.contains('@'))
}

/// Returns what follows the server in a URL without a login, if anything does.
pub(crate) fn url_path(value: &str) -> Option<&str> {
    let (scheme, rest) = value.split_once("://")?;
    let (server, path) = rest.split_at(rest.find(['/', '?', '#'])?);

    is_server_only(&format!("{scheme}://{server}")).then_some(path)
}

/// Returns whether a URL's path has only lowercase words, versions and placeholders, as `/v2/orders/{body.id}` does.
/// Anything else may be a token, as in the URL of a webhook.
pub(crate) fn is_plain_path(path: &str) -> bool {
    let is_word = |word: &str| {
        let letters = word.trim_end_matches(|it: char| it.is_ascii_digit());
        let digits = word.len() - letters.len();
        letters.len() <= MAX_WORD_LETTERS
            && digits <= MAX_WORD_DIGITS
            && letters.bytes().all(|it| it.is_ascii_lowercase())
    };
    let outside_placeholders = path.split(['{', '}']).step_by(2);

    outside_placeholders.flat_map(|text| text.split(['/', '-', '_', '.'])).all(is_word)
}

/// The colon may be that of a scheme, as in `nats://token@host`.
fn has_login(value: &str) -> bool {
    value.split_once('@').is_some_and(|(login, _)| login.contains(':') && !login.contains(' '))
}

pub(crate) fn looks_secret(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    SECRET_NAME_PARTS.iter().any(|part| text.contains(part))
}

/// Returns the displayed form of a secret: the scheme, host and port if it is a URL that can be read in only one way,
/// as in `redis://***@cache:6379/***`, and otherwise nothing.
#[must_use]
pub fn server_only(secret: &str) -> String {
    url_server(secret).unwrap_or_else(|| MASK.to_owned())
}

fn url_server(url: &str) -> Option<String> {
    let is_plain = |text: &str, others: &str| {
        !text.is_empty() && text.chars().all(|char| char.is_ascii_alphanumeric() || others.contains(char))
    };
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (login, server) = authority.rsplit_once('@').map_or((false, authority), |(_, server)| (true, server));
    let (host, port) = server.split_once(':').unwrap_or((server, "0"));
    // If an `@` follows, what looks like the server may be the start of a password.
    let is_unambiguous =
        is_plain(scheme, "+") && is_plain(host, ".-_") && port.parse::<u16>().is_ok() && !path.contains('@');
    let login = if login { format!("{MASK}@") } else { String::new() };
    let path = if path.len() > 1 { format!("/{MASK}") } else { String::new() };
    is_unambiguous.then(|| format!("{scheme}://{login}{server}{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_and_harmless_values_are_shown() {
        assert_eq!(server_only("redis://:hidden@cache:6379/0"), "redis://***@cache:6379/***");
        assert_eq!(server_only("nats://localhost:4222"), "nats://localhost:4222");
        for value in ["orders", "me@shop.example", "http://gateway:8080/api", "{body.id}", "SELECT :a, @b"] {
            assert_eq!(for_display("key", value), value);
        }
        assert_eq!(for_display("SASL_Password", "hidden"), MASK);
    }

    #[test]
    fn only_words_and_placeholders_make_a_plain_path() {
        let is_plain = |url| url_path(url).is_some_and(is_plain_path);
        for url in ["http://host/shipments", "https://host:8443/api/v2/sales-orders/{body.Id}.json", "redis://cache/0"]
        {
            assert!(is_plain(url), "{url}");
        }
        for url in [
            "https://hooks.example/services/T024/B01/x7Yq",
            "https://hooks.example/catch/123456/abc",
            "https://ping.example/5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278",
            "https://host/qwertyuiopasdfghjkl",
            "https://host/orders?key=abc",
            "https://ann@host/orders",
        ] {
            assert!(!is_plain(url), "{url}");
        }
    }
}
