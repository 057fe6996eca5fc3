//! `/cluster`: cluster status and membership changes. Any node accepts a request and forwards it to the leader.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse as _, Response};
use kubemq_node::catalog::{Catalog, CatalogError};
use kubemq_node::replication::replica::Replica;
use serde_json::{Map, Value, json};

use super::access::require_cluster_right;
use super::{Shared, error_response, json_response};
use crate::peers::control::ControlRequest;
use crate::peers::members::Members;

/// Why a standalone node has no members to show or change.
pub(super) const STANDALONE: &str = "this node is standalone; start it with --peers to run a cluster";

fn members(shared: &Shared) -> Result<&Members, Box<Response>> {
    shared.handles.members.get().ok_or_else(|| Box::new(error_response(StatusCode::NOT_FOUND, STANDALONE)))
}

pub(super) async fn status(State(shared): State<Shared>) -> Response {
    match members(&shared) {
        Ok(members) => to_response(members.execute(ControlRequest::Status).await),
        Err(rejection) => *rejection,
    }
}

/// Runs the operation named in the path, with the arguments in the body.
pub(super) async fn change(
    State(shared): State<Shared>,
    parts: Parts,
    Path(operation): Path<String>,
    body: Bytes,
) -> Response {
    if let Err(rejection) = require_cluster_right(&shared, &parts) {
        return rejection.into_response();
    }
    if operation == "resume" {
        return resume(&shared).await.unwrap_or_else(|rejection| *rejection);
    }
    let members = match members(&shared) {
        Ok(members) => members,
        Err(rejection) => return *rejection,
    };
    let details: Value = match serde_json::from_slice(kubemq_schema::file::bytes_without_bom(&body)) {
        Ok(details) => details,
        Err(error) => return error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}")),
    };
    let change =
        if operation == "snapshot" { Value::from(operation) } else { Map::from_iter([(operation, details)]).into() };
    match serde_json::from_value::<ControlRequest>(change) {
        // Pausing needs the permission for the binding, not the one for the cluster.
        Ok(ControlRequest::Pause(_)) => error_response(StatusCode::BAD_REQUEST, "use /bindings to pause a binding"),
        Ok(change) => to_response(members.execute(change).await),
        Err(error) => error_response(StatusCode::BAD_REQUEST, &format!("invalid request, {error}")),
    }
}

async fn resume(shared: &Shared) -> Result<Response, Box<Response>> {
    let not_serving = || error_response(StatusCode::SERVICE_UNAVAILABLE, "the node is not serving");
    let resumed = end_hold(shared.gateway().ok_or_else(not_serving)?.replica()).await;
    Ok(to_response(resumed.map(|was_on_hold| json!({"was_on_hold": was_on_hold})).map_err(|error| error.to_string())))
}

/// Ends the hold after a restore, and returns whether there was one. A standalone node can be on hold too.
pub(super) async fn end_hold(replica: &Replica) -> Result<bool, CatalogError> {
    let was_on_hold = Catalog::new(replica).resume().await?;
    if was_on_hold {
        tracing::info!("the hold has ended: bindings, retention and expiry are active");
    }
    Ok(was_on_hold)
}

fn to_response(result: Result<Value, String>) -> Response {
    match result {
        Ok(value) => json_response(StatusCode::OK, &value),
        Err(reason) => error_response(StatusCode::CONFLICT, &reason),
    }
}
