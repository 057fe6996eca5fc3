//! The HTTP responses to callers.

use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ALLOW, CONNECTION, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use kubemq_connectors::{Failure, FailureClass};

use super::caller::Unauthenticated;
use super::rate::RateDecision;
use crate::http::content_type;

/// Responds with a status and a one-line reason.
pub(super) fn rejection(status: StatusCode, reason: impl std::fmt::Display) -> Response {
    let mut response = (status, format!("{reason}\n")).into_response();
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("1"));
        // On a new connection, a load balancer can pass the retry to another node.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

pub(super) fn not_found() -> Response {
    rejection(StatusCode::NOT_FOUND, "no binding handles this path")
}

pub(super) fn method_not_allowed(methods: &[Method]) -> Response {
    let names = methods.iter().map(Method::as_str).collect::<Vec<_>>().join(", ");
    let mut response = rejection(StatusCode::METHOD_NOT_ALLOWED, format_args!("this path accepts only {names}"));
    add(response.headers_mut(), ALLOW, names);
    response
}

pub(super) fn unauthorized(challenge: &Unauthenticated) -> Response {
    let mut response = rejection(StatusCode::UNAUTHORIZED, "authentication failed");
    add(response.headers_mut(), WWW_AUTHENTICATE, challenge.0);
    response
}

pub(super) fn too_many_requests(decision: &RateDecision, per_second: f64) -> Response {
    let mut response = rejection(StatusCode::TOO_MANY_REQUESTS, "too many requests");
    add(response.headers_mut(), RETRY_AFTER, whole_seconds(decision.wait).max(1));
    add_rate_limit_headers(response.headers_mut(), decision, per_second);
    response
}

/// Adds the rate limit headers.
pub(super) fn add_rate_limit_headers(headers: &mut HeaderMap, decision: &RateDecision, per_second: f64) {
    add(headers, HeaderName::from_static("ratelimit-limit"), per_second);
    add(headers, HeaderName::from_static("ratelimit-remaining"), decision.remaining.max(0.0).floor());
    add(headers, HeaderName::from_static("ratelimit-reset"), whole_seconds(decision.until_full));
}

/// Responds with the responder's data, or with an empty body if there is none.
pub(super) fn success(data: Option<Bytes>) -> Response {
    let Some(data) = data.filter(|data| !data.is_empty()) else { return StatusCode::OK.into_response() };
    // `nosniff` keeps browsers from rendering a responder's data as a web page.
    let headers = [(CONTENT_TYPE, content_type(&data)), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, Body::from(data)).into_response()
}

/// Responds that the message is stored, and with which id.
pub(super) fn receipt(receipt: &serde_json::Value) -> Response {
    (StatusCode::ACCEPTED, [(CONTENT_TYPE, "application/json")], receipt.to_string()).into_response()
}

/// Responds with the reason why the message was not delivered.
pub(super) fn from_failure(failure: &Failure) -> Response {
    let text = failure.to_string();
    let status = match failure.class() {
        _ if failure.is_timeout() => StatusCode::GATEWAY_TIMEOUT,
        FailureClass::Permanent => StatusCode::BAD_REQUEST,
        FailureClass::Retryable => StatusCode::BAD_GATEWAY,
        FailureClass::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
    };
    rejection(status, text)
}

fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}

fn add(headers: &mut HeaderMap, name: HeaderName, value: impl ToString) {
    if let Ok(value) = value.to_string().parse() {
        headers.insert(name, value);
    }
}
