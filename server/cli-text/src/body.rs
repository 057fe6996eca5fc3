//! Writes the body of a message as a JSON value.

use std::borrow::Cow;

use base64::Engine as _;
use serde::de::IgnoredAny;

/// Returns a body in the most readable of three forms, together with the form's name. A JSON body is kept verbatim,
/// because parsing it into numbers and maps would change it.
///
/// # Errors
///
/// If the text cannot be written as JSON.
pub fn readable(body: &[u8]) -> serde_json::Result<(&'static str, Cow<'_, str>)> {
    let Ok(text) = std::str::from_utf8(body) else {
        let body = base64::engine::general_purpose::STANDARD.encode(body);
        return Ok(("body_base64", format!("\"{body}\"").into()));
    };
    if serde_json::from_str::<IgnoredAny>(text).is_ok() {
        return Ok(("body_json", text.trim().into()));
    }
    Ok(("body_string", serde_json::to_string(text)?.into()))
}

/// Returns JSON without its carriage returns, which can only be whitespace between tokens.
#[must_use]
pub fn without_carriage_returns(json: &str) -> String {
    json.split('\r').collect()
}

/// Returns JSON on one line. A string cannot contain a raw line break, so these are only whitespace between tokens.
#[must_use]
pub fn on_one_line(json: &str) -> String {
    json.split('\n').flat_map(|line| line.split('\r')).map(str::trim).collect()
}
