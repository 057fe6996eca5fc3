//! Conditional requests for things that are stored in the catalog. The `ETag` is the revision of the document.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

use super::extract::Json;
use super::{Call, Problem};

/// Evaluates `If-Match` and `If-None-Match` against the current revision, which is 0 if there is no document. Returns
/// the revision that the write must still find, unless the request has no condition. `noun` names the thing in errors.
pub(super) fn expected_revision(call: &Call, noun: &str, current: u64) -> Result<Option<u64>, Problem> {
    let matches = |name: HeaderName, label: &str| {
        let Some(tags) = call.parts.headers.get(name) else { return Ok(None) };
        // A proxy that compresses responses marks their tags as weak.
        let tags = tags.to_str().unwrap_or_default().split(',').map(|tag| tag.trim().trim_start_matches("W/"));
        let mut is_match = false;
        for tag in tags {
            is_match |= match tag.trim_matches('"').parse::<u64>() {
                Ok(revision) => revision == current,
                Err(_) if tag == "*" => current != 0,
                Err(_) => return Err(Problem::invalid(label, format!("must be the `ETag` of the {noun}, or `*`"))),
            };
        }
        Ok(Some(is_match))
    };
    let detail = match (matches(header::IF_MATCH, "If-Match")?, matches(header::IF_NONE_MATCH, "If-None-Match")?) {
        (None, None) => return Ok(None),
        (Some(false), _) if current == 0 => format!("the {noun} does not exist any more"),
        (Some(false), _) => {
            format!("the {noun} was changed in the meantime and has revision {current}; read it again")
        }
        (_, Some(true)) => format!("a {noun} of this name already exists"),
        _ => return Ok(Some(current)),
    };
    Err(Problem::new(StatusCode::PRECONDITION_FAILED, detail))
}

/// Returns a JSON response, with an `ETag` if there is a revision.
pub(super) fn with_revision(status: StatusCode, revision: Option<u64>, body: impl Serialize) -> Response {
    let etag = revision.map(|revision| [(header::ETAG, format!("\"{revision}\""))]);
    (status, etag, Json(body)).into_response()
}
