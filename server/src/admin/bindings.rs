//! `/bindings`: lists bindings and their statistics, pauses and resumes them, and sends test requests to their targets.
//!
//! A caller sees the bindings that the policy lets it see, without their secrets. Calling a target needs a permission.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_connectors::engine;
use kubemq_node::session::Session;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Shared, error_response, json_response};
use crate::bindings::{LocalBindings, NodeBindings, PauseError};

/// Returns this node's bindings, or an error response if they have not started.
fn local(shared: &Shared) -> Result<&LocalBindings, Box<Response>> {
    let not_serving = || Box::new(error_response(StatusCode::SERVICE_UNAVAILABLE, "the node is not serving yet"));
    shared.handles.bindings.get().ok_or_else(not_serving)
}

pub(super) async fn list(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, |report| report.list).await.unwrap_or_else(|rejection| *rejection)
}

pub(super) async fn stats(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, |report| report.stats).await.unwrap_or_else(|rejection| *rejection)
}

/// Reports on the bindings that run on this node or, with `?scope=cluster`, on all nodes' running and idle bindings.
async fn report(shared: &Shared, parts: &Parts) -> Result<NodeBindings, Box<Response>> {
    let local = local(shared)?;
    let mut query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let scope = query.find(|(name, _)| name == "scope").map(|(_, scope)| scope.into_owned());
    match scope.as_deref() {
        Some("cluster") => Ok(local.report_of_all(shared.handles.members.get()).await),
        None | Some("node") => Ok(local.running()),
        Some(_) => Err(Box::new(error_response(StatusCode::BAD_REQUEST, "unknown scope: use `node` or `cluster`"))),
    }
}

/// Responds with those rows of a report whose bindings the caller may see.
async fn visible_rows(
    shared: &Shared,
    parts: &Parts,
    select: fn(NodeBindings) -> Vec<Value>,
) -> Result<Response, Box<Response>> {
    let mut rows = select(report(shared, parts).await?);
    let (viewer, local) = (super::access::viewer(shared, parts), local(shared)?);
    rows.retain(|row| local.is_visible(row["binding"].as_str().unwrap_or_default(), &viewer));
    Ok(json_response(StatusCode::OK, &rows.into()))
}

/// A test request for a binding's target.
#[derive(Deserialize)]
struct TargetRequest<'a> {
    binding: String,
    #[serde(borrow)]
    payload: &'a RawValue,
}

pub(super) async fn request(State(shared): State<Shared>, parts: Parts, body: Bytes) -> Response {
    let TargetRequest { binding, payload } = match serde_json::from_slice(kubemq_schema::file::bytes_without_bom(&body))
    {
        Ok(request) => request,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}")),
    };
    let (bindings, session) = match authorized(&shared, &parts, &binding) {
        Ok(authorized) => authorized,
        Err(rejection) => return *rejection,
    };
    let result = bindings.try_request(&session, &binding, payload.get(), shared.handles.members.get()).await;
    json_response(StatusCode::OK, &result.unwrap_or_else(|error| engine::error_response(&error.to_string())))
}

/// Pauses or resumes a binding in the whole cluster.
pub(super) async fn pause(
    State(shared): State<Shared>,
    parts: Parts,
    Path((name, action)): Path<(String, String)>,
) -> Response {
    let (bindings, session) = match authorized(&shared, &parts, &name) {
        Ok(authorized) => authorized,
        Err(rejection) => return *rejection,
    };
    let is_paused = match action.as_str() {
        "pause" => true,
        "resume" => false,
        _ => return error_response(StatusCode::NOT_FOUND, "unknown action: use `pause` or `resume`"),
    };
    match bindings.pause(&session, &name, is_paused, shared.handles.members.get()).await {
        Ok(()) => json_response(StatusCode::OK, &json!({"binding": name, "paused": is_paused})),
        Err(error @ PauseError::Catalog(_)) => error_response(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
        Err(error) => error_response(StatusCode::NOT_FOUND, &error.to_string()),
    }
}

/// Returns this node's bindings and the caller's session, if the caller is authorized to control this binding.
fn authorized<'a>(
    shared: &'a Shared,
    parts: &Parts,
    name: &str,
) -> Result<(&'a LocalBindings, Session), Box<Response>> {
    super::access::require_binding_right(shared, parts, name)?;
    Ok((local(shared)?, super::access::session(shared, parts)?))
}
