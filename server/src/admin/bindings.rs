//! `/bindings`: lists bindings and their statistics, pauses and resumes them, and sends test requests to their targets.
//!
//! A caller sees the bindings that the policy lets it see, without their secrets. Calling a target needs a permission.

use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_connectors::Engine;
use kubemq_node::session::{AuditEvent, Session};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Shared, error_response, json_response};
use crate::bindings::{NodeBindings, PauseError};

/// Returns the binding engine, or an error response if it has not started.
fn engine(shared: &Shared) -> Result<Arc<Engine>, Box<Response>> {
    shared.handles.engine.get().cloned().ok_or_else(not_serving)
}

fn not_serving() -> Box<Response> {
    Box::new(error_response(StatusCode::SERVICE_UNAVAILABLE, "the node is not serving yet"))
}

pub(super) async fn list(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, |report| report.list).await.unwrap_or_else(|rejection| *rejection)
}

pub(super) async fn stats(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, |report| report.stats).await.unwrap_or_else(|rejection| *rejection)
}

/// Reports on the bindings that run on this node or, with `?scope=cluster`, on all nodes' running and idle bindings.
async fn report(shared: &Shared, parts: &Parts) -> Result<NodeBindings, Box<Response>> {
    let local = shared.handles.bindings.get().ok_or_else(not_serving)?;
    let mut query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let scope = query.find(|(name, _)| name == "scope").map(|(_, scope)| scope.into_owned());
    match (scope.as_deref(), shared.handles.members.get()) {
        (Some("cluster"), Some(members)) => Ok(members.all_bindings().await),
        (Some("cluster"), None) => Ok(local.report()),
        (None | Some("node"), _) => Ok(local.running()),
        (Some(_), _) => {
            Err(Box::new(error_response(StatusCode::BAD_REQUEST, "unknown scope: use `node` or `cluster`")))
        }
    }
}

/// Responds with those rows of a report whose bindings the caller may see.
async fn visible_rows(
    shared: &Shared,
    parts: &Parts,
    select: fn(NodeBindings) -> Vec<Value>,
) -> Result<Response, Box<Response>> {
    let mut rows = select(report(shared, parts).await?);
    let (viewer, engine) = (super::access::viewer(shared, parts), engine(shared)?);
    rows.retain(|row| viewer.may_see_binding(&engine, row["binding"].as_str().unwrap_or_default()));
    Ok(json_response(StatusCode::OK, &rows.into()))
}

/// Returns the rows of `GET /bindings?scope=cluster` that the caller may see.
pub(super) async fn visible_bindings(shared: &Shared, parts: &Parts) -> Vec<Value> {
    let Some(local) = shared.handles.bindings.get() else { return Vec::new() };
    let mut rows = match shared.handles.members.get() {
        Some(members) => members.all_bindings().await.list,
        None => local.report().list,
    };
    let viewer = super::access::viewer(shared, parts);
    rows.retain(|row| viewer.may_see_binding(local.engine(), row["binding"].as_str().unwrap_or_default()));
    rows
}

/// A test request for a binding's target.
#[derive(Deserialize)]
struct TargetRequest<'a> {
    binding: String,
    #[serde(borrow)]
    payload: &'a RawValue,
}

pub(super) async fn request(State(shared): State<Shared>, parts: Parts, body: Bytes) -> Response {
    match serde_json::from_slice::<TargetRequest<'_>>(kubemq_schema::file::bytes_without_bom(&body)) {
        Ok(target_request) => match authorized_engine(&shared, &parts, &target_request.binding) {
            Ok((engine, session)) => {
                let TargetRequest { binding, payload } = target_request;
                session.audit(AuditEvent::new("binding.try", format!("bindings/{binding}"))).await;
                json_response(StatusCode::OK, &engine.request(&binding, payload.get().as_bytes()).await)
            }
            Err(rejection) => *rejection,
        },
        Err(error) => error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}")),
    }
}

/// Pauses or resumes a binding in the whole cluster.
pub(super) async fn pause(
    State(shared): State<Shared>,
    parts: Parts,
    Path((name, action)): Path<(String, String)>,
) -> Response {
    let session = match authorized_engine(&shared, &parts, &name) {
        Ok((_, session)) => session,
        Err(rejection) => return *rejection,
    };
    let Some(bindings) = shared.handles.bindings.get() else { return *not_serving() };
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

/// Returns the binding engine and the caller's session, if the caller is authorized to control this binding.
fn authorized_engine(shared: &Shared, parts: &Parts, name: &str) -> Result<(Arc<Engine>, Session), Box<Response>> {
    super::access::require_binding_right(shared, parts, name)?;
    Ok((engine(shared)?, super::access::session(shared, parts)?))
}
