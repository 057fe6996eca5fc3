//! What all routes have in common: the API's prefix, the limits of a body, and the form of a JSON response.

use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use kubemq_listener::body::BodyLimits;
use serde::Serialize as _;
use serde_json::{Value, json};

/// The prefix of all paths of the API.
pub(crate) const API_PREFIX: &str = "/api/v1";

/// The limits of a request body.
pub const BODY_LIMITS: BodyLimits = BodyLimits { max_bytes: 2 * 1024 * 1024, timeout: Duration::from_secs(30) };

pub(crate) fn error_response(status: StatusCode, error: &str) -> Response {
    json_response(status, &json!({"Error": error}))
}

pub(crate) fn json_response(status: StatusCode, value: &Value) -> Response {
    let mut text = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    // Serializing a JSON value into memory cannot fail.
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, formatter)).ok();
    (status, [(header::CONTENT_TYPE, "application/json")], text).into_response()
}
