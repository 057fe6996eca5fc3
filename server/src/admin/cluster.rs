//! `/cluster`: the routes of the `kubemq cluster` commands. Any node accepts a request and forwards it to the leader.
//!
//! Unlike the API, they need no serving node, and the status has the details of Raft.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::hold;
use kubemq_node::session::Session;
use kubemq_wire::admission::Phase;
use serde_json::{Map, Value, json};

use super::access::{Denied, require_cluster_right, session};
use super::{Shared, error_response, json_response};
use crate::cluster::control::{Added, ControlRequest};
use crate::cluster::members::Members;

/// Why a standalone node has no members to show or change.
pub(super) const STANDALONE: &str = "this node is standalone; start it with --peers to run a cluster";

async fn members(shared: &Shared) -> Result<&Members, Denied> {
    if matches!(shared.admission.phase(), Phase::Starting) {
        let message = shared.handles.startup.describe().await;
        return Err(Denied { status: StatusCode::SERVICE_UNAVAILABLE, message });
    }
    shared.handles.members.get().ok_or_else(|| Denied { status: StatusCode::NOT_FOUND, message: STANDALONE.to_owned() })
}

pub(super) async fn status(State(shared): State<Shared>) -> Result<Response, Denied> {
    let members = members(&shared).await?;
    Ok(to_response(members.execute(ControlRequest::Status).await))
}

/// Runs the operation named in the path, with the arguments in the body.
pub(super) async fn change(
    State(shared): State<Shared>,
    parts: Parts,
    Path(operation): Path<String>,
    body: Bytes,
) -> Result<Response, Denied> {
    require_cluster_right(&shared, &parts)?;

    // A standalone node can be on hold too.
    if operation == "resume" {
        let session = session(&shared, &parts)?;
        let resumed = hold::end(&session).await.map_err(|error| error.to_string());
        return Ok(to_response(resumed.map(|was_on_hold| json!({"was_on_hold": was_on_hold}))));
    }

    let members = members(&shared).await?;
    let session = session(&shared, &parts)?;
    let details: Value = kubemq_schema::json::parse(&body).map_err(invalid_request)?;
    let change =
        if operation == "snapshot" { Value::from(operation) } else { Map::from_iter([(operation, details)]).into() };
    match serde_json::from_value::<ControlRequest>(change).map_err(invalid_request)? {
        change @ (ControlRequest::Snapshot
        | ControlRequest::Transfer(_)
        | ControlRequest::Add(_)
        | ControlRequest::Remove(_)) => Ok(to_response(execute_audited(&session, members, change).await)),
        _ => Ok(error_response(StatusCode::BAD_REQUEST, "only nodes send this request to each other")),
    }
}

fn invalid_request(error: impl std::fmt::Display) -> Denied {
    Denied { status: StatusCode::BAD_REQUEST, message: format!("invalid request, {error}") }
}

/// Executes a request, and records it if it changed the cluster.
pub(super) async fn execute_audited(
    session: &Session,
    members: &Members,
    request: ControlRequest,
) -> Result<Value, String> {
    let event = |action| AuditEvent::new(action, "cluster");
    let mut event = match &request {
        ControlRequest::Snapshot => Some(event("cluster.snapshot")),
        ControlRequest::Transfer(transfer) => Some(event("cluster.transfer").with("to", &transfer.to)),
        ControlRequest::Add(add) => {
            Some(event("cluster.add").with("address", &add.address).with("replaces", &add.replaces))
        }
        ControlRequest::Remove(remove) => Some(event("cluster.remove").with("member", &remove.member)),
        ControlRequest::Status
        | ControlRequest::Heartbeat(_)
        | ControlRequest::Bindings
        | ControlRequest::Skip(_)
        | ControlRequest::Move(_)
        | ControlRequest::Try(_) => None,
    };
    // A node cannot store a record after it has removed itself.
    let is_own_removal = matches!(&request, ControlRequest::Remove(remove) if members.is_own_name(&remove.member));
    if let Some(event) = event.take_if(|_| is_own_removal) {
        audit::record(session, event).await;
    }
    let response = Box::pin(members.execute(request)).await?;
    if let Some(event) = event.filter(|_| !Added::is_nothing(&response)) {
        audit::record(session, event).await;
    }
    Ok(response)
}

fn to_response(result: Result<Value, String>) -> Response {
    match result {
        Ok(value) => json_response(StatusCode::OK, &value),
        Err(reason) => error_response(StatusCode::CONFLICT, &reason),
    }
}
