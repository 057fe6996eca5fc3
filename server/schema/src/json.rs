//! The JSON in the body of a message or a request. A body that was sent from a file may start with a byte order mark.

use serde::Deserialize;

/// Returns the part of a body that is read as JSON.
#[must_use]
#[inline]
pub fn source(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

/// Like [`source`], for a body that is text.
#[must_use]
pub fn source_text(body: &str) -> &str {
    &body[body.len() - source(body.as_bytes()).len()..]
}

/// Parses a body.
///
/// # Errors
///
/// If it is not JSON of that type.
pub fn parse<'a, T: Deserialize<'a>>(body: &'a [u8]) -> serde_json::Result<T> {
    serde_json::from_slice(source(body))
}
