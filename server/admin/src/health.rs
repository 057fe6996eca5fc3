//! `/health` is the liveness probe: restart the node if it fails. `/ready` is the readiness probe: route clients to the
//! node only while it succeeds.

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kubemq_access::Phase;
use kubemq_status::health::HealthProblem;

use crate::shared::Shared;

fn is_healthy(phase: &Phase) -> bool {
    matches!(phase, Phase::Serving(_) | Phase::Stopping(_))
}

fn status(is_ok: bool) -> StatusCode {
    if is_ok { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR }
}

pub(super) async fn health(State(shared): State<Shared>) -> Response {
    let healthy = is_healthy(&shared.admission.phase());
    let process = [(kubemq_api::PROCESS_HEADER, shared.setup.started.0)];
    (status(healthy), process, if healthy { "healthy" } else { "not healthy" }).into_response()
}

pub(super) async fn ready(State(shared): State<Shared>) -> Response {
    let healthy = is_healthy(&shared.admission.phase());
    let ready = shared.admission.is_ready();
    let problem = if ready { None } else { problem(&shared) };
    let reason = problem.map(|problem| format!(",\"reason\":{}", serde_json::Value::from(problem))).unwrap_or_default();
    let body = format!("{{\"is_healthy\":{healthy},\"is_ready\":{ready}{reason}}}");
    (status(ready), [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

/// Returns why the node is not ready, if there is a known reason.
fn problem(shared: &Shared) -> Option<String> {
    if shared.gateway().is_some_and(|gateway| gateway.status().is_disk_stalled()) {
        return Some(HealthProblem::DiskStalled.to_string());
    }

    if shared.gateway().is_some_and(|gateway| gateway.status().corruption().repairs().is_corrupt) {
        return Some(HealthProblem::Corrupt.to_string());
    }

    if let Some(reason) = shared.admission.security.why_not_ready() {
        return Some(reason.to_owned());
    }

    let outage = || Some(shared.gateway()?.status().why_not_serving()?.to_string());
    match shared.handles.members.get() {
        Some(members) => members.membership().problem().or_else(outage),
        None => shared.handles.startup.reason(),
    }
}
