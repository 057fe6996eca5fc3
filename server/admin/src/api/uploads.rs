//! The requests that carry whole messages, and so may be larger than others: sends, corrections and imports.

use std::time::Duration;

use axum::http::Method;
use axum::http::request::Parts;
use kubemq_gateway::Role;
use kubemq_listener::body::BodyLimits;
use serde::de::DeserializeOwned;

use super::Problem;
use super::extract::parse_json;
use crate::access;
use crate::conventions::{API_PREFIX, BODY_LIMITS};
use crate::shared::Shared;

/// How long a client may take to send such a request, which may hold a message of the max size.
const UPLOAD_TIMEOUT: Duration = BODY_LIMITS.timeout.saturating_mul(3);
/// The max number of JSON values in it. Each takes far more memory when it is parsed than in the request.
pub const MAX_UPLOAD_VALUES: usize = 1 << 20;

/// Returns the limits of a request's body. Those of an upload leave space for one message of the max size.
pub(crate) fn body_limits(shared: &Shared, parts: &Parts) -> BodyLimits {
    let path = parts.uri.path().strip_prefix(API_PREFIX).unwrap_or_default();
    if !matches!(
        path.split('/').collect::<Vec<_>>()[..],
        ["", "channels", _, _, "import" | "import-file" | "messages"] | ["", "channels", _, _, _, _, "correct"]
    ) {
        return BODY_LIMITS;
    }

    let may_send = || access::caller(shared, parts).is_ok_and(|caller| caller.role != Role::ViewOnly);
    match shared.gateway().filter(|_| parts.method == Method::POST && may_send()) {
        Some(gateway) => {
            // JSON needs up to two bytes for each byte of a body.
            let message_bytes = gateway.limits().max_message_bytes.saturating_mul(2);
            BodyLimits { max_bytes: message_bytes.saturating_add(BODY_LIMITS.max_bytes), timeout: UPLOAD_TIMEOUT }
        }
        None => BODY_LIMITS,
    }
}

/// Parses the body of an upload.
pub(super) fn parse_upload<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    check_values(body)?;
    parse_json(body)
}

/// Checks that a JSON text can be parsed in bounded memory.
pub(super) fn check_values(json: &[u8]) -> Result<(), Problem> {
    if json.len() > MAX_UPLOAD_VALUES && count_values(json) > MAX_UPLOAD_VALUES {
        return Err(Problem::invalid("", format!("there may be at most {MAX_UPLOAD_VALUES} fields and tags")));
    }
    Ok(())
}

/// Returns about how many values a JSON text has: its commas and opening brackets outside of strings.
fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut index = 0;
    while index < json.len() {
        match json[index] {
            b'\\' => index += 1,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
        index += 1;
    }
    count
}
