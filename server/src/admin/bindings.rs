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
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::{Shared, error_response, json_response};

/// Returns the binding engine, or an error response if it has not started.
fn engine(shared: &Shared) -> Result<Arc<Engine>, Box<Response>> {
    shared
        .handles
        .engine
        .get()
        .cloned()
        .ok_or_else(|| Box::new(error_response(StatusCode::SERVICE_UNAVAILABLE, "the node is not serving yet")))
}

pub(super) async fn list(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, Engine::list)
}

pub(super) async fn stats(State(shared): State<Shared>, parts: Parts) -> Response {
    visible_rows(&shared, &parts, Engine::stats)
}

/// Responds with the rows of a report whose bindings the caller may see.
fn visible_rows(shared: &Shared, parts: &Parts, report: fn(&Engine) -> Value) -> Response {
    let engine = match engine(shared) {
        Ok(engine) => engine,
        Err(rejection) => return *rejection,
    };
    let (viewer, mut rows) = (super::access::viewer(shared, parts), report(&engine));
    if let Value::Array(rows) = &mut rows {
        rows.retain(|row| viewer.may_see_binding(&engine, row["binding"].as_str().unwrap_or_default()));
    }
    json_response(StatusCode::OK, &rows)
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
            Ok(engine) => json_response(
                StatusCode::OK,
                &engine.request(&target_request.binding, target_request.payload.get().as_bytes()).await,
            ),
            Err(rejection) => *rejection,
        },
        Err(error) => error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}")),
    }
}

/// Pauses or resumes a binding on every node that runs it.
pub(super) async fn pause(
    State(shared): State<Shared>,
    parts: Parts,
    Path((name, action)): Path<(String, String)>,
) -> Response {
    let engine = match authorized_engine(&shared, &parts, &name) {
        Ok(engine) => engine,
        Err(rejection) => return *rejection,
    };
    let is_paused = match action.as_str() {
        "pause" => true,
        "resume" => false,
        _ => return error_response(StatusCode::NOT_FOUND, "unknown action: use `pause` or `resume`"),
    };
    let found_locally = engine.pause(&name, is_paused);
    let found_remotely = match shared.handles.members.get() {
        Some(members) => members.pause_on_peers(&name, is_paused).await,
        None => Ok(false),
    };
    match (found_locally, found_remotely) {
        (true, _) | (_, Ok(true)) => json_response(StatusCode::OK, &json!({"binding": name, "paused": is_paused})),
        (false, Ok(false)) => error_response(StatusCode::NOT_FOUND, &format!("no such binding, {name}")),
        (false, Err(reason)) => {
            error_response(StatusCode::NOT_FOUND, &format!("no such binding, {name}, on this node; {reason}"))
        }
    }
}

/// Returns the binding engine if the caller is authorized to control this binding.
fn authorized_engine(shared: &Shared, parts: &Parts, name: &str) -> Result<Arc<Engine>, Box<Response>> {
    super::access::require_binding_right(shared, parts, name)?;
    engine(shared)
}
