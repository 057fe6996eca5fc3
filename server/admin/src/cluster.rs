//! `/cluster`: the routes of the `kubemq cluster` commands. Any node accepts a request and forwards it to the leader.
//!
//! Unlike the API, they need no serving node, and the status has the details of Raft.

use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use kubemq_access::Phase;
use kubemq_bindings as bindings;
use kubemq_gateway::Session;
use kubemq_management::audit::{self, AuditEvent};
use kubemq_management::hold;
use kubemq_peers::{Added, ControlRequest, MemberError, Members};
use serde::de::Error as _;
use serde_json::{Map, Value, json};

use super::access::{Denied, require_cluster_right, session};
use crate::conventions::{error_response, json_response};
use crate::shared::Shared;

/// Why a standalone node has no members to show or change.
pub(super) const STANDALONE: &str = "this node is standalone; start it with --peers to run a cluster";

/// The names of all control requests. Those from `attend` on are about bindings.
const OPERATIONS: [&str; 10] =
    ["status", "transfer", "add", "remove", "snapshot", "attend", "bindings", "try", "skip", "move"];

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
        let resumed = hold::end(&session).await;
        return Ok(to_response(resumed.map(|was_on_hold| json!({"was_on_hold": was_on_hold}))));
    }

    let members = members(&shared).await?;
    let session = session(&shared, &parts)?;
    let details: Value = kubemq_schema::json::parse(&body).map_err(invalid_request)?;
    match parse_change(&operation, details).map_err(invalid_request)? {
        Some(change) => Ok(to_response(execute_audited(&session, members, change).await)),
        None => Ok(error_response(StatusCode::BAD_REQUEST, "only nodes send this request to each other")),
    }
}

/// Decodes an operator's change. Returns `None` for a valid request that only nodes send.
fn parse_change(operation: &str, details: Value) -> Result<Option<ControlRequest>, serde_json::Error> {
    let request = Value::Object(Map::from_iter([(operation.to_owned(), details)]));

    match operation {
        "snapshot" => Ok(Some(ControlRequest::Snapshot)),
        "transfer" | "add" | "remove" => serde_json::from_value(request).map(Some),
        "status" => serde_json::from_value::<ControlRequest>(request).map(|_| None),
        name if OPERATIONS.contains(&name) => bindings::check_request(request).map(|()| None),
        name => Err(serde_json::Error::unknown_variant(name, &OPERATIONS)),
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
) -> Result<Value, MemberError> {
    let event = |action| AuditEvent::new(action, "cluster");
    let mut event = match &request {
        ControlRequest::Snapshot => Some(event("cluster.snapshot")),
        ControlRequest::Transfer(transfer) => Some(event("cluster.transfer").with("to", &transfer.to)),
        ControlRequest::Add(add) => {
            Some(event("cluster.add").with("address", &add.address).with("replaces", &add.replaces))
        }
        ControlRequest::Remove(remove) => Some(event("cluster.remove").with("member", &remove.member)),
        ControlRequest::Status => None,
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

fn to_response(result: Result<Value, impl std::fmt::Display>) -> Response {
    match result {
        Ok(value) => json_response(StatusCode::OK, &value),
        Err(error) => error_response(StatusCode::CONFLICT, &error.to_string()),
    }
}
