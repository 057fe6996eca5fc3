//! The HTTP management API: liveness, readiness, metrics, bindings and cluster membership.
//!
//! It starts first and stops last, so that monitoring can see why a node is not serving. It can change only bindings
//! and cluster membership, and only for authorized callers.

mod access;
mod bindings;
mod cluster;
mod health;
mod metrics;

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use kubemq_connectors::Engine;
use kubemq_node::session::stream::Stop;
use serde::Serialize as _;
use serde_json::{Value, json};

use crate::admission::{Admission, IncomingCall};
use crate::auth::Origins;
use crate::http;
use crate::incoming::Incoming;
use crate::metrics::Metrics;
use crate::peers::members::Members;

/// The parts of the node that the API queries. Each is set once the node has started.
#[derive(Clone, Default)]
pub(crate) struct NodeHandles {
    /// The node's metrics.
    pub(crate) metrics: Arc<OnceLock<Metrics>>,
    /// The binding engine.
    pub(crate) engine: Arc<OnceLock<Arc<Engine>>>,
    /// Cluster membership. Never set on a standalone node.
    pub(crate) members: Arc<OnceLock<Members>>,
}

/// Serves the API until the process exits. Requests for unknown paths are pointed to the gRPC port.
pub(crate) async fn serve(incoming: Incoming, admission: Arc<Admission>, handles: NodeHandles, grpc_port: u16) {
    let runtime = admission.runtime.clone();
    http::serve(incoming, routes(admission, handles, grpc_port), runtime, Stop::new()).await;
}

/// Returns the path and handler of every endpoint.
pub(crate) fn endpoints() -> [(&'static str, MethodRouter<Shared>); 9] {
    [
        ("/health", get(health::health)),
        ("/ready", get(health::ready)),
        (METRICS_PATH, get(metrics::metrics)),
        ("/bindings", get(bindings::list)),
        ("/bindings/stats", get(bindings::stats)),
        ("/bindings/request", post(bindings::request)),
        ("/bindings/{name}/{what}", post(bindings::pause)),
        ("/cluster", get(cluster::status)),
        ("/cluster/{what}", post(cluster::change)),
    ]
}

/// Paths that need no authentication, because health probes have neither a token nor a certificate.
pub(crate) const PUBLIC_PATHS: [&str; 2] = ["/health", "/ready"];
const METRICS_PATH: &str = "/metrics";

/// Middleware that authenticates a request, if authentication is configured.
async fn admit(State(admission): State<Arc<Admission>>, request: Request, next: Next) -> Response {
    // Localhost is trusted, but a foreign web page must not gain that trust through the user's browser.
    if !Origins::default().admit(request.headers()) {
        return (StatusCode::FORBIDDEN, "browser requests from this origin are not allowed\n").into_response();
    }
    let path = request.uri().path();
    let is_public = PUBLIC_PATHS.contains(&path) || path == METRICS_PATH && admission.security.metrics_are_public();
    let call = IncomingCall { method: None, headers: request.headers(), extensions: request.extensions(), is_public };
    let admitted = match admission.caller(&call) {
        Ok(_) => Ok(()),
        Err(rejection) => admission.retry_or_reject(rejection, &call).await,
    };
    match admitted {
        Ok(()) => next.run(request).await,
        Err(rejection) => {
            let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, scheme, format!("{rejection}\n")).into_response()
        }
    }
}

/// Builds the router.
pub(crate) fn routes(admission: Arc<Admission>, handles: NodeHandles, grpc_port: u16) -> Router {
    let endpoints = endpoints().into_iter();
    endpoints
        .fold(Router::new(), |router, (path, handler)| router.route(path, handler))
        .fallback(async move || not_found(grpc_port))
        .layer(from_fn_with_state(Arc::clone(&admission), admit))
        .with_state(Shared { admission, handles })
}

/// Responds to an unknown path, usually requested by a messaging client that uses the wrong port. The header is for
/// programs, the text for people.
fn not_found(grpc_port: u16) -> impl IntoResponse {
    let text = format!(
        "not found: this port serves only /health, /ready, /metrics, /bindings and /cluster; send messages to gRPC \
         port {grpc_port}\n"
    );
    (StatusCode::NOT_FOUND, [(header::ALT_SVC, format!("h2c=\":{grpc_port}\""))], text)
}

fn error_response(status: StatusCode, error: &str) -> Response {
    json_response(status, &json!({"Error": error}))
}

fn json_response(status: StatusCode, value: &Value) -> Response {
    let mut text = Vec::new();
    let formatter = serde_json::ser::PrettyFormatter::with_indent(b"\t");
    // Serializing a JSON value into memory cannot fail.
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut text, formatter)).ok();
    (status, [(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// State shared by all handlers.
#[derive(Clone)]
pub(crate) struct Shared {
    admission: Arc<Admission>,
    handles: NodeHandles,
}

#[cfg(test)]
mod tests;
