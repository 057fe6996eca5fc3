//! The HTTP management API: liveness, readiness, metrics, bindings, cluster membership and backups.
//!
//! It starts first and stops last, so that monitoring can see why a node is not serving. It can change only bindings
//! and cluster membership, and only for authorized callers.

mod access;
pub(crate) mod backup;
mod bindings;
mod cluster;
mod health;
mod metrics;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use kubemq_connectors::Engine;
use kubemq_listener::body::{self, BodyLimits};
use kubemq_listener::browser::LOCAL;
use kubemq_listener::http::{self, Handler, Open, Server};
use kubemq_node::replication::replica::Replica;
use kubemq_node::types::log_limiter::LogLimiter;
use serde::Serialize as _;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::admission::{Admission, IncomingCall, Phase};
use crate::auth::{BrowserError, Port};
use crate::bindings::LocalBindings;
use crate::metrics::Metrics;
use crate::peers::members::Members;

/// The parts of the node that the API queries. Each is set once the node has started.
#[derive(Clone, Default)]
pub(crate) struct NodeHandles {
    /// The node's metrics.
    pub(crate) metrics: Arc<OnceLock<Metrics>>,
    /// The binding engine.
    pub(crate) engine: Arc<OnceLock<Arc<Engine>>>,
    /// The bindings that this node has, whether or not they run here.
    pub(crate) bindings: Arc<OnceLock<LocalBindings>>,
    /// Cluster membership. Never set on a standalone node.
    pub(crate) members: Arc<OnceLock<Members>>,
}

/// The limits of a request body.
pub(crate) const BODY_LIMITS: BodyLimits = BodyLimits { max_bytes: 2 * 1024 * 1024, timeout: Duration::from_secs(30) };

/// Serves the API until the process exits. Requests for unknown paths are pointed to the gRPC port.
pub(crate) async fn serve(listener: TcpListener, admission: Arc<Admission>, handles: NodeHandles, grpc_port: u16) {
    let (runtime, security) = (admission.runtime.clone(), admission.security.clone());
    let (router, options) = (routes(admission, handles, grpc_port), security.accept_options(Port::Management));
    let open: Open = Arc::new(move |io, peer| {
        let (router, info) = (router.clone(), security.connection_info(&peer));
        let handler: Handler = Box::new(move |mut request: http::Request| {
            request.extensions_mut().insert(info.clone());
            http::route(&router, request)
        });
        (Box::new(io), handler)
    });
    Server { listener, options, is_grpc: false, open }.serve(runtime, std::future::pending()).await;
}

/// Returns the path and handler of every endpoint.
pub(crate) fn endpoints() -> [(&'static str, MethodRouter<Shared>); 10] {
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
        ("/api/v1/backup", get(backup::save)),
    ]
}

/// Paths that need no authentication, because health probes have neither a token nor a certificate.
pub(crate) const PUBLIC_PATHS: [&str; 2] = ["/health", "/ready"];
const METRICS_PATH: &str = "/metrics";

/// Middleware that authenticates a request, if authentication is configured, and reads its body.
async fn admit(State(admission): State<Arc<Admission>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    // Localhost is trusted, but a foreign web page must not gain that trust through the user's browser.
    let path = parts.uri.path();
    match admission.security.check_browser(&parts, &[LOCAL.to_owned()]) {
        Ok(()) => {}
        // Load balancers send their probes with any host name.
        Err(BrowserError::Host(_)) if PUBLIC_PATHS.contains(&path) && !parts.headers.contains_key(header::ORIGIN) => {}
        Err(error @ BrowserError::Host(_)) => return (StatusCode::FORBIDDEN, format!("{error}\n")).into_response(),
        Err(error @ BrowserError::Origin) => {
            let text = format!(
                "{error}: serve the page from localhost, or through a proxy under the same host name as this port, \
                 and add that name to `api.hosts`\n"
            );
            return (StatusCode::FORBIDDEN, text).into_response();
        }
    }
    let is_public = PUBLIC_PATHS.contains(&path) || path == METRICS_PATH && admission.security.metrics_are_public();
    let call = IncomingCall { method: None, headers: &parts.headers, extensions: &parts.extensions, is_public };
    if let Err(rejection) = admission.authenticate(&call).await {
        let scheme = [(header::WWW_AUTHENTICATE, "Bearer")];
        return (StatusCode::UNAUTHORIZED, scheme, format!("{rejection}\n")).into_response();
    }
    // An unauthenticated caller must not take memory from the budget.
    let (body, mut memory) = (if is_public { Body::empty() } else { body }, admission.ingest.reservation());
    match body::read(body, BODY_LIMITS, &mut memory, &admission.runtime.clock).await {
        Ok(body) => {
            let _memory = memory.take();
            next.run(Request::from_parts(parts, body.into())).await
        }
        Err(error) => error_response(error.status(), &error.to_string()),
    }
}

/// Builds the router.
pub(crate) fn routes(admission: Arc<Admission>, handles: NodeHandles, grpc_port: u16) -> Router {
    let endpoints = endpoints().into_iter();
    endpoints
        .fold(Router::new(), |router, (path, handler)| router.route(path, handler))
        .fallback(async move || not_found(grpc_port))
        .layer(from_fn_with_state(Arc::clone(&admission), admit))
        .with_state(Shared { admission, handles, denials: Arc::default(), backups: backup::Slots::default() })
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
    denials: Arc<LogLimiter>,
    backups: backup::Slots,
}

impl Shared {
    /// Returns the node's replica, or an error response if it is not serving.
    fn replica(&self) -> Result<Replica, Box<Response>> {
        match self.admission.phase() {
            Phase::Serving(gateway) => Ok(gateway.replica().clone()),
            _ => Err(Box::new(error_response(StatusCode::SERVICE_UNAVAILABLE, "the node is not serving"))),
        }
    }
}

#[cfg(test)]
mod tests;
