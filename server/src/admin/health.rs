//! `/health` is the liveness probe: restart the node if it fails. `/ready` is the readiness probe: route clients to the
//! node only while it succeeds.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::Shared;
use crate::admission::Phase;
use crate::peers::members::Members;

/// Returns whether the node is healthy, and whether it is ready.
fn health_and_readiness(phase: &Phase) -> (bool, bool) {
    match phase {
        Phase::Starting | Phase::Failed => (false, false),
        Phase::Serving(gateway) => (true, gateway.replica().is_ready()),
        Phase::Stopping(_) => (true, false),
    }
}

fn status(is_ok: bool) -> StatusCode {
    if is_ok { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR }
}

pub(super) async fn health(State(shared): State<Shared>) -> Response {
    let (healthy, _) = health_and_readiness(&shared.admission.phase());
    let process = [(kubemq_cli::client::PROCESS_HEADER, shared.admission.server_info.started.0)];
    (status(healthy), process, if healthy { "healthy" } else { "not healthy" }).into_response()
}

pub(super) async fn ready(State(shared): State<Shared>) -> Response {
    let (healthy, ready) = health_and_readiness(&shared.admission.phase());
    let ready = ready && shared.handles.members.get().is_none_or(Members::is_admitted);
    let body = format!("{{\"is_healthy\":{healthy},\"is_ready\":{ready}}}");
    (status(ready), [(header::CONTENT_TYPE, "application/json")], body).into_response()
}
