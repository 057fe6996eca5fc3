//! Copies the trace context of an HTTP request into the messages that it sends.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use kubemq_gateway::Session;
use kubemq_gateway::traces::{TRACEPARENT, TRACESTATE, TraceContext};

use super::Rest;
use super::envelope::RestError;
use super::middleware::Admitted;

/// Extracts the caller's session and its trace headers. They are ignored while tracing is off.
pub(super) struct Traced(pub(super) Session, pub(super) TraceHeaders);

/// A valid `traceparent` with its `tracestate`, if the request has one.
pub(super) struct TraceHeaders(Option<(String, String)>);

impl FromRequestParts<Rest> for Traced {
    type Rejection = RestError;

    async fn from_request_parts(parts: &mut Parts, rest: &Rest) -> Result<Self, RestError> {
        let Admitted(session) = Admitted::from_request_parts(parts, rest).await?;
        let headers = if session.is_tracing() { read(&parts.headers) } else { None };
        Ok(Self(session, TraceHeaders(headers)))
    }
}

fn read(headers: &HeaderMap) -> Option<(String, String)> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let TraceContext { trace_id, span_id, is_sampled, state } =
        TraceContext::parse(text(TRACEPARENT)?, text(TRACESTATE).unwrap_or_default())?;
    // A later version of the header can be of any length, and a batch would copy it into every message.
    Some((format!("00-{trace_id:032x}-{span_id:016x}-{:02x}", u8::from(is_sampled)), state))
}

impl TraceHeaders {
    /// Adds the context to the tags of a message that has none of its own.
    pub(super) fn copy_to(&self, tags: &mut BTreeMap<String, String>) {
        let Some((parent, state)) = self.0.as_ref().filter(|_| !tags.contains_key(TRACEPARENT)) else { return };
        tags.insert(TRACEPARENT.to_owned(), parent.clone());
        if !state.is_empty() {
            tags.entry(TRACESTATE.to_owned()).or_insert_with(|| state.clone());
        }
    }
}
