//! The headers `Idempotency-Key` and `Idempotent-Replayed`. They have an effect only on a channel with `dedupBy`.

use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_gateway::IdempotencyKey;
use serde::Serialize;

use super::Rest;
use super::envelope::{RestError, ok};
use super::trace_headers::Traced;
use crate::api::Sent;

/// Extracts the session of a request that stores messages, with the request's key.
pub(super) struct Idempotent(pub(super) Traced);

impl FromRequestParts<Rest> for Idempotent {
    type Rejection = RestError;

    async fn from_request_parts(parts: &mut Parts, rest: &Rest) -> Result<Self, RestError> {
        let Traced(mut session, trace) = Traced::from_request_parts(parts, rest).await?;
        let header = parts.headers.get("idempotency-key");
        session.caller.idempotency_key =
            header.and_then(|key| IdempotencyKey::new(&String::from_utf8_lossy(key.as_bytes())));
        Ok(Self(Traced(session, trace)))
    }
}

/// Returns a success response, which says whether the request repeats an earlier one.
pub(super) fn ok_sent(Sent { response, is_duplicate, .. }: Sent<impl Serialize>) -> Response {
    let mut response = ok(response);
    if is_duplicate {
        response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
    }
    response
}
