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
}
