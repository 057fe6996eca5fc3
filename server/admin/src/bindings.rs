//! `/bindings`: the routes that KubeMQ's connectors have.
//!
//! A caller sees the bindings that the policy lets it see, without their secrets. Calling a target needs a permission.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_api::BindingRows;
use kubemq_bindings::LocalBindings;
use kubemq_connectors::engine;
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;

use super::access::{self, Denied};
use super::api::mark_blocked;
use crate::conventions::{error_response, json_response};
use crate::shared::Shared;

fn local(shared: &Shared) -> Result<&LocalBindings, Denied> {
    let message = "the node is not serving yet".to_owned();
    shared.handles.bindings.get().ok_or(Denied { status: StatusCode::SERVICE_UNAVAILABLE, message })
}

pub(super) async fn list(State(shared): State<Shared>, parts: Parts) -> Result<Response, Denied> {
    visible_rows(&shared, &parts, |rows| rows.list).await
}

pub(super) async fn stats(State(shared): State<Shared>, parts: Parts) -> Result<Response, Denied> {
    visible_rows(&shared, &parts, |rows| rows.stats).await
}

/// Responds with the rows of the bindings that run on this node or, with `?scope=cluster`, of all nodes' bindings.
async fn visible_rows(
    shared: &Shared,
    parts: &Parts,
    select: fn(BindingRows) -> Vec<Value>,
) -> Result<Response, Denied> {
    let local = local(shared)?;
    let mut query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let scope = query.find(|(name, _)| name == "scope").map(|(_, scope)| scope.into_owned());
    let report = match scope.as_deref() {
        Some("cluster") => local.report_of_all().await,
        None | Some("node") => local.running(),
        Some(_) => return Ok(error_response(StatusCode::BAD_REQUEST, "unknown scope: use `node` or `cluster`")),
    };

    let mut rows = access::viewer(shared, parts).visible_rows(local, report);
    // A caller without a session may see no transactions.
    if let Ok(session) = access::session(shared, parts) {
        mark_blocked(&session, local, &mut rows.list);
    }

    Ok(json_response(StatusCode::OK, &select(rows).into()))
}

/// A test request for a binding's target.
#[derive(Deserialize)]
struct TargetRequest<'a> {
    binding: String,
    #[serde(borrow)]
    payload: &'a RawValue,
}

pub(super) async fn request(State(shared): State<Shared>, parts: Parts, body: Bytes) -> Result<Response, Denied> {
    let TargetRequest { binding, payload } = match kubemq_schema::json::parse(&body) {
        Ok(request) => request,
        Err(error) => return Ok(error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}"))),
    };
    access::require_binding_right(&shared, &parts, &binding)?;
    let session = access::session(&shared, &parts)?;
    let result = local(&shared)?.try_request(&session, &binding, payload.get()).await;
    Ok(json_response(StatusCode::OK, &result.unwrap_or_else(|error| engine::error_response(&error.to_string()))))
}
