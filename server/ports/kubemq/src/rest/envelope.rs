//! REST responses: the common JSON envelope, and errors in the form that the SDKs expect.

use std::any::Any;
use std::fmt;

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_gateway::Error;
use kubemq_proto::strings::Rejection;
use kubemq_replica::Unavailable;
use kubemq_replica::response_budget::MemoryReservation;
use serde::Serialize;

use super::settling::SettlingBody;
use crate::grpc::UnwrittenResponses;
use crate::grpc::elements::TooManyElements;

/// The result of a handler.
pub(super) type RestResult = Result<Response, RestError>;

/// Why a call failed.
#[derive(Debug)]
pub(super) enum RestError {
    /// The broker rejected the call.
    Rejected(Rejection),
    /// Another error, described by its message.
    Other(String),
    /// The request exceeds the size limit.
    TooLarge,
    /// The request has too many messages or tags.
    TooManyElements(TooManyElements),
    /// Reading the request timed out.
    TimedOut,
}

impl fmt::Display for RestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rejected(rejection) => rejection.fmt(f),
            Self::Other(text) => f.write_str(text),
            Self::TooLarge => f.write_str("the request is too large"),
            Self::TooManyElements(error) => error.fmt(f),
            Self::TimedOut => f.write_str("timed out reading the request"),
        }
    }
}

impl From<Rejection> for RestError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Unavailable> for RestError {
    fn from(unavailable: Unavailable) -> Self {
        Self::Rejected(Error::from(unavailable).into())
    }
}

/// The envelope around a call's result.
#[derive(Serialize)]
struct Envelope<'a, T> {
    is_error: bool,
    message: &'a str,
    data: Option<T>,
}

/// The error body for a request that never reached a handler.
#[derive(Serialize)]
struct HttpErrorBody<'a> {
    error_code: u16,
    message: &'a str,
}

/// Returns a success response.
pub(super) fn ok(data: impl Serialize) -> Response {
    json(StatusCode::OK, &Envelope { is_error: false, message: "OK", data: Some(data) })
}

/// Returns a success response with messages, which holds their memory reservation until it is written.
pub(super) fn ok_with_reservation(data: impl Serialize, reservation: MemoryReservation) -> Response {
    let unwritten = UnwrittenResponses::default();
    unwritten.add(reservation);
    json_with(StatusCode::OK, &Envelope { is_error: false, message: "OK", data: Some(data) }, |bytes| {
        unwritten.attach_to(bytes)
    })
}

/// Returns a success response whose messages are settled after it is written. The callback wraps the encoded JSON in
/// the body that does that.
pub(super) fn ok_settling(data: impl Serialize, settling: impl FnOnce(Bytes) -> SettlingBody) -> Response {
    let mut text = Bytes::new();
    let response = json_with(StatusCode::OK, &Envelope { is_error: false, message: "OK", data: Some(data) }, |bytes| {
        text = bytes;
        Bytes::new()
    });
    let mut response = response.map(|_| Body::new(settling(text)));
    response.extensions_mut().insert(Uncompressed);
    // The end of the body signals that the messages are settled, so the length must not be announced.
    response.headers_mut().remove(header::CONTENT_LENGTH);
    response
}

/// Marks a response that must not be compressed, because a compressor would buffer parts of it.
#[derive(Clone, Copy)]
pub(super) struct Uncompressed;

/// Returns a success response without data.
pub(super) fn ok_empty() -> Response {
    json(StatusCode::OK, &Envelope::<()> { is_error: false, message: "OK", data: None })
}

/// Returns an error response in the envelope.
pub(super) fn error_response(status: StatusCode, message: &str) -> Response {
    json(status, &Envelope::<()> { is_error: true, message, data: None })
}

/// Returns an error envelope as the text of a WebSocket frame.
pub(super) fn error_frame(message: &str) -> String {
    serde_json::to_string(&Envelope::<()> { is_error: true, message, data: None }).unwrap_or_default()
}

fn http_error(status: StatusCode, message: &str) -> Response {
    json(status, &HttpErrorBody { error_code: status.as_u16(), message })
}

fn json(status: StatusCode, body: &impl Serialize) -> Response {
    json_with(status, body, |bytes| bytes)
}

fn json_with(status: StatusCode, body: &impl Serialize, wrap: impl FnOnce(Bytes) -> Bytes) -> Response {
    // Serializing cannot fail, because all map keys are strings.
    let mut text = serde_json::to_vec(body).unwrap_or_default();
    text.push(b'\n');
    let kind = (header::CONTENT_TYPE, HeaderValue::from_static("application/json; charset=UTF-8"));
    (status, [kind], wrap(text.into())).into_response()
}

impl IntoResponse for RestError {
    fn into_response(self) -> Response {
        match self {
            // The official SDK decodes the body only for this status. The message has the details.
            Self::Rejected(rejection) => error_response(StatusCode::BAD_REQUEST, &rejection.to_string()),
            Self::Other(text) => error_response(StatusCode::BAD_REQUEST, &text),
            Self::TooLarge => http_error(StatusCode::PAYLOAD_TOO_LARGE, "Request Entity Too Large"),
            Self::TooManyElements(error) => error_response(StatusCode::PAYLOAD_TOO_LARGE, &error.to_string()),
            Self::TimedOut => http_error(StatusCode::REQUEST_TIMEOUT, "Request Timeout"),
        }
    }
}

pub(super) async fn unknown_path() -> Response {
    http_error(StatusCode::NOT_FOUND, "Not Found")
}

pub(super) async fn unknown_method() -> Response {
    http_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed")
}

/// Responds to a call that panicked.
pub(super) fn on_panic(panic: Box<dyn Any + Send>) -> Response {
    let text = panic.downcast_ref::<&'static str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message");
    tracing::error!(panic = text, "a call panicked");
    error_response(StatusCode::INTERNAL_SERVER_ERROR, &Rejection::Crashed.to_string())
}
