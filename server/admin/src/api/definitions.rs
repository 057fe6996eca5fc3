//! `GET`, `PUT` and `DELETE` of one [definition](kubemq_management::definitions), with dry runs and conditional requests.
//! The `ETag` is the revision of the definition.

use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use kubemq_api::BindingOrigin;
use kubemq_management::definitions::{Definitions, Kind, Origin};
use serde::Serialize;
use serde_json::{Value, json};

use super::extract::Json;
use super::{Call, Problem};

/// A kind of definition, implemented by the type of its responses. That type has a field `revision`.
pub(super) trait Resource: Serialize + Sized {
    const KIND: &'static Kind;
    /// Whether `validate` copies fields of the stored document. The write then fails if that has changed meanwhile.
    const KEEPS_STORED_FIELDS: bool = false;
    /// The `spec` of a request.
    type Spec;

    fn definitions(call: &Call) -> Result<&Definitions, Problem>;

    /// Returns a definition with its status, or 404 if the caller sees none of this name.
    async fn find(call: &Call, name: &str) -> Result<Self, Problem>;

    /// Checks a request. Returns the document to store, and the response to a dry run.
    async fn validate(call: &Call, name: &str, spec: Self::Spec, origin: Origin) -> Result<(Value, Self), Problem>;

    /// Waits briefly until a change has the effect that the caller may rely on.
    async fn wait_for_effect(_call: &Call, _name: &str) {}
}

pub(super) async fn get<R: Resource>(call: &Call, name: &str) -> Result<Response, Problem> {
    Ok(with_etag(StatusCode::OK, json!(find_readable::<R>(call, name).await?)))
}

/// Like [`Resource::find`], but tells an admin if the definition exists and is unreadable.
async fn find_readable<R: Resource>(call: &Call, name: &str) -> Result<R, Problem> {
    let found = R::find(call, name).await;
    if found.is_err() && call.is_admin() {
        crate::history::documents::check(&call.gateway.catalog().documents(), &R::KIND.key(name))?;
    }
    found
}

pub(super) async fn put<R: Resource>(
    call: &Call,
    name: &str,
    spec: R::Spec,
    is_dry_run: bool,
) -> Result<Response, Problem> {
    R::KIND.begin_change(&call.session).await?;
    let definitions = R::definitions(call)?;
    let origin = definitions.check_put(name)?;
    let (document, preview) = R::validate(call, name, spec, origin).await?;
    Kind::check_size(&document)?;
    let expected = expected_revision(call, R::KIND.noun, origin.stored_revision)?;
    let expected = if R::KEEPS_STORED_FIELDS { Some(origin.stored_revision) } else { expected };
    if is_dry_run {
        return Ok(with_etag(StatusCode::OK, json!(preview)));
    }
    if !definitions.is_stored(name, &document) {
        definitions.put(&call.session, name, &document, expected).await?;
    }
    R::wait_for_effect(call, name).await;
    let status = if origin.stored_revision == 0 { StatusCode::CREATED } else { StatusCode::OK };
    Ok(with_etag(status, json!(R::find(call, name).await?)))
}

/// Responds with the definition as it was.
pub(super) async fn delete<R: Resource>(call: &Call, name: &str, is_dry_run: bool) -> Result<Json<R>, Problem> {
    R::KIND.begin_change(&call.session).await?;
    let definitions = R::definitions(call)?;
    let origin = definitions.check_delete(name)?;
    let before = find_readable::<R>(call, name).await?;
    let expected = expected_revision(call, R::KIND.noun, origin.stored_revision)?;
    if !is_dry_run {
        definitions.delete(&call.session, name, expected).await?;
        R::wait_for_effect(call, name).await;
    }
    Ok(Json(before))
}

/// Returns the `source` of a response.
pub(super) fn source(origin: Origin) -> BindingOrigin {
    if origin.is_in_file { BindingOrigin::File } else { BindingOrigin::Api }
}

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
        (Some(false), _) => format!("the {noun} was changed in the meantime, so nothing was done"),
        (_, Some(true)) => format!("a {noun} of this name already exists"),
        _ => return Ok(Some(current)),
    };
    Err(Problem::new(StatusCode::PRECONDITION_FAILED, detail))
}

/// Returns a JSON response, with an `ETag` if the definition has a revision.
fn with_etag(status: StatusCode, definition: Value) -> Response {
    let etag = definition["revision"].as_u64().map(|revision| [(header::ETAG, format!("\"{revision}\""))]);
    (status, etag, Json(definition)).into_response()
}
