//! The listeners of the management port, its router, and the admission of each request.

use std::sync::{Arc, LazyLock};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get, post};
use futures_util::future::OptionFuture;
use kubemq_access::{Admission, Audience, ConnectionInfo, PortKind};
use kubemq_listener::body;
use kubemq_listener::browser::LOCAL;
use kubemq_listener::http::{self, Handler, Open, PrivateSocket, Server, Service};
use kubemq_listener::tls::Protocol;
use kubemq_port_kubemq::http::{BrowserError, check_browser};
use tokio::net::TcpListener;

use crate::api::{self, Problem};
use crate::conventions::{API_PREFIX, error_response};
use crate::shared::{NodeHandles, Setup, Shared};
use crate::{access, bindings, cluster, dashboard, health, scrape, stats};

const KIND: PortKind =
    PortKind { connection_task: "http-connection", alpn: Protocol::Http, audience: Audience::Operators };

/// Serves the port and the admin socket until the process exits.
pub async fn serve(
    listener: TcpListener,
    socket: Option<PrivateSocket>,
    admission: Arc<Admission>,
    handles: NodeHandles,
    setup: Setup,
) {
    let runtime = admission.runtime.clone();
    let security = admission.security.clone();
    let options = security.accept_options(KIND);
    let shared = Shared::new(admission, handles, setup);
    // The first connection builds the router, which keeps the start short.
    let router = LazyLock::new({
        let shared = shared.clone();
        move || routes(shared)
    });
    let open: Open = Arc::new(move |io, peer, _| {
        let router = router.clone();
        let info = security.connection_info(KIND, &peer);
        let handler: Handler = Box::new(move |mut request: http::Request| {
            request.extensions_mut().insert(info.clone());
            http::route(&router, request)
        });
        (Box::new(io), handler)
    });
    let record_history = async {
        if let Some(gateway) = shared.admission.serving().await
            && let Some(management) = shared.handles.management.get()
        {
            tokio::select! {
                biased;
                () = shared.admission.stopping() => {}
                () = shared.history.clone().record(gateway, &management.reports, &shared.conditions) => {}
            }
        }
    };

    let socket = OptionFuture::from(socket.map(|socket| socket.serve(socket_handler(shared.clone()), runtime.clone())));
    let serving = Server { listener, options, service: Service::Http(open) }.serve(runtime, std::future::pending());
    tokio::join!(serving, socket, record_history);
}

fn socket_handler(shared: Shared) -> Handler {
    let router = LazyLock::new(move || routes(shared));

    Box::new(move |mut request: http::Request| {
        request.extensions_mut().insert(access::FromAdminSocket);
        http::route(&router, request)
    })
}

/// Returns the path and handler of every endpoint outside the API and the dashboard.
pub(crate) fn endpoints() -> [(&'static str, MethodRouter<Shared>); 13] {
    [
        ("/health", get(health::health)),
        ("/ready", get(health::ready)),
        (METRICS_PATH, get(scrape::metrics)),
        ("/bindings", get(bindings::list)),
        ("/bindings/stats", get(bindings::stats)),
        ("/bindings/request", post(bindings::request)),
        ("/cluster", get(cluster::status)),
        ("/cluster/{what}", post(cluster::change)),
        ("/config", get(stats::config)),
        ("/api/config", get(stats::config)),
        ("/v1/stats/queues", get(stats::queues)),
        ("/v1/stats/events_stores", get(stats::events_stores)),
        ("/v1/stats/attach", get(stats::attach)),
    ]
}

/// Paths that need no authentication, because health probes have neither a token nor a certificate.
const PUBLIC_PATHS: [&str; 2] = ["/health", "/ready"];
const METRICS_PATH: &str = "/metrics";

/// Middleware that authenticates a request, if authentication is configured, and reads its body.
async fn admit(State(shared): State<Shared>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let admission = &shared.admission;
    let path = parts.uri.path();
    let is_api = path.starts_with(API_PREFIX);
    let reject = |status, text: String| match status {
        _ if is_api => Problem::new(status, text).into_response(),
        StatusCode::UNAUTHORIZED => (status, [(header::WWW_AUTHENTICATE, "Bearer")], text + "\n").into_response(),
        _ => (status, text + "\n").into_response(),
    };

    // This includes health probes: a load balancer must not send clients to a node that rejects them.
    if let Some(peer) = parts.extensions.get::<ConnectionInfo>().filter(|peer| peer.is_rejected_as_remote) {
        return reject(StatusCode::FORBIDDEN, admission.security.reject_remote(peer).await.to_string());
    }

    // Localhost is trusted, but a foreign web page must not gain that trust through the user's browser. The API serves
    // only the page of its own origin.
    match check_browser(&admission.security, &parts, &Vec::from_iter((!is_api).then(|| LOCAL.to_owned()))) {
        Ok(()) => {}
        // Load balancers send their probes with any host name.
        Err(BrowserError::Host(_)) if PUBLIC_PATHS.contains(&path) && !parts.headers.contains_key(header::ORIGIN) => {}
        // The dashboard's files hold no data. Once it has loaded, the page shows the API's advice.
        Err(_) if dashboard::has_file(path) && parts.method.is_safe() => {}
        Err(error @ BrowserError::Host(_)) => return reject(StatusCode::FORBIDDEN, error.to_string()),
        Err(error @ BrowserError::Origin) => {
            let text = format!(
                "{error}: serve the page under the same host name as this port, through a proxy that keeps the Host \
                 header, and add that name to `api.hosts`"
            );
            return reject(StatusCode::FORBIDDEN, text);
        }
    }
    let is_public = PUBLIC_PATHS.contains(&path)
        || dashboard::has_file(path)
        || path == api::SESSION_PATH && !parts.headers.contains_key(header::AUTHORIZATION)
        || path == METRICS_PATH && admission.security.metrics_are_public();
    // Alerts need the metrics of a node that is not serving. Its scraper then sees no channel and no binding.
    if !is_public
        && path != METRICS_PATH
        && let Err(denied) = access::check_users_are_current(&shared, &parts)
    {
        return reject(denied.status, denied.message);
    }
    if !is_public && let Err(denied) = access::admit(&shared, &parts).await {
        return reject(denied.status, denied.message);
    }
    // An unauthenticated caller must not take memory from the budget.
    let body = if is_public { Body::empty() } else { body };
    let mut memory = admission.ingest.reservation();
    let limits = api::uploads::body_limits(&shared, &parts);
    match body::read(body, limits, &mut memory, &admission.runtime.clock).await {
        Ok(body) => {
            let _memory = memory.take();
            next.run(Request::from_parts(parts, body.into())).await
        }
        Err(error) if is_api => reject(error.status(), error.to_string()),
        Err(error) => error_response(error.status(), &error.to_string()),
    }
}

/// Builds the router.
pub(crate) fn routes(shared: Shared) -> Router {
    let endpoints = endpoints().into_iter();
    let grpc_port = shared.setup.grpc_port;
    endpoints
        .fold(dashboard::routes(), |router, (path, handler)| router.route(path, handler))
        .nest(API_PREFIX, api::routes(&shared))
        .fallback(async move || not_found(grpc_port))
        .layer(from_fn_with_state(shared.clone(), admit))
        .with_state(shared)
}

/// Responds to an unknown path, usually requested by a messaging client that uses the wrong port. The header is for
/// programs, the text for people.
fn not_found(grpc_port: u16) -> impl IntoResponse {
    let text = format!(
        "not found: this port serves the dashboard at /, the management API at /api/v1, /health, /ready and /metrics; \
         send messages to gRPC port {grpc_port}\n"
    );
    (StatusCode::NOT_FOUND, [(header::ALT_SVC, format!("h2c=\":{grpc_port}\""))], text)
}
