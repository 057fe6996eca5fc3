//! The client API over HTTP and WebSocket, for `curl` and for SDKs that use REST.
//!
//! As for gRPC, [`kubemq_node::kubemq`] defines what calls do. This module has the routes, the response `envelope`,
//! and `request` parsing. Queue calls report an invalid message inside their response, while all other calls fail
//! with an error. Clients check both.
//!
//! Start reading at `dispatch`.

mod dispatch;
mod envelope;
mod events;
mod flushes;
mod fragments;
mod idempotency;
mod middleware;
mod origins;
pub(crate) mod queues;
mod request;
mod requests;
mod settling;
mod socket;
mod trace_headers;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::HeaderName;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, Version};
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, get, post};
use futures_util::future::BoxFuture;
use kubemq_listener::http::{self, CLOSE_TIMEOUT, Handler, Open, Server};
use tokio::net::TcpListener;
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, Predicate as _};

pub(crate) use self::dispatch::Endpoints;
use self::flushes::{FlushCounter, FlushCountingIo};
pub use self::origins::Origins;
use crate::admission::{Admission, Disconnectable};
use crate::auth::Port;

const SEND_PATH: &str = "/queue/send";

/// The REST interface's settings.
#[derive(Clone, Debug)]
pub struct RestOptions {
    /// The max size of a request body, in bytes.
    pub body_limit: usize,
    /// The timeout for reading a request body.
    pub read_timeout: Duration,
    /// The timeout for writing one frame to a WebSocket client.
    pub write_timeout: Duration,
    /// The origins that may call from a browser.
    pub origins: Origins,
}

/// The state passed to every handler.
pub(crate) type Rest = Arc<Interface>;

/// State shared by all calls.
pub(crate) struct Interface {
    admission: Arc<Admission>,
    options: RestOptions,
    /// The API method for each path.
    methods: BTreeMap<&'static str, &'static str>,
    /// The response headers that identify the node.
    server_headers: Vec<(HeaderName, HeaderValue)>,
}

impl Interface {
    fn new(admission: Arc<Admission>, options: RestOptions) -> Self {
        let methods = endpoints().into_iter().map(|(path, method, _)| (path, method)).collect();
        Self { server_headers: server_headers(&admission), admission, options, methods }
    }
}

/// Returns the path, API method and handler of every endpoint.
pub(crate) fn endpoints() -> [(&'static str, &'static str, MethodRouter<Rest>); 14] {
    [
        ("/", "", get(|| async { "hi" })),
        ("/ping", "Ping", get(middleware::ping)),
        ("/send/event", "SendEvent", post(events::send)),
        ("/send/stream", "SendEventsStream", get(events::open)),
        ("/subscribe/events", "SubscribeToEvents", get(events::subscribe)),
        ("/send/request", "SendRequest", post(requests::send)),
        ("/send/response", "SendResponse", post(requests::respond)),
        ("/subscribe/requests", "SubscribeToRequests", get(requests::subscribe)),
        (SEND_PATH, "SendQueueMessage", post(queues::send)),
        ("/queue/send_batch", "SendQueueMessagesBatch", post(queues::send_batch)),
        ("/queue/receive", "ReceiveQueueMessages", post(queues::receive)),
        ("/queue/info", "QueuesInfo", get(queues::info)),
        ("/queue/ack_all", "AckAllQueueMessages", post(queues::ack_all)),
        ("/queue/stream", "StreamQueueMessage", get(queues::open)),
    ]
}

/// Serves the API until the node's last calls have ended and its WebSockets have closed.
#[must_use]
pub fn serve(listener: TcpListener, admission: Arc<Admission>, options: RestOptions) -> BoxFuture<'static, ()> {
    let open = open_connection(Arc::clone(&admission), options);
    let server = Server { listener, options: admission.client_port(Port::Rest), is_grpc: false, open };
    Box::pin(async move {
        let runtime = &admission.runtime;
        let web_sockets = async {
            admission.final_stop.raised().await;
            runtime.clock.timeout(CLOSE_TIMEOUT, admission.web_sockets.idle()).await.ok();
        };
        tokio::join!(server.serve(runtime.clone(), admission.final_stop.raised()), web_sockets);
    })
}

/// Returns the function that sets up each connection. The first one builds the router, which keeps the start short.
fn open_connection(admission: Arc<Admission>, options: RestOptions) -> Open {
    let security = admission.security.clone();
    let shared = LazyLock::new(move || Endpoints::new(admission, options));
    Arc::new(move |io, peer, _| {
        let endpoints = shared.clone();
        let mut info = security.connection_info(Port::Rest, &peer);
        let io = Disconnectable::new(io, &mut info);
        let flushes = FlushCounter::default();
        let io = FlushCountingIo { io, flushes: flushes.clone() };
        let handler: Handler = Box::new(move |mut request: http::Request| {
            request.extensions_mut().insert(flushes.clone());
            request.extensions_mut().insert(info.clone());
            endpoints.handle(request.map(Body::new))
        });
        (Box::new(io), handler)
    })
}

/// Builds the router.
fn router(rest: Rest) -> Router {
    let cors = rest.options.origins.layer();
    // Listed from outermost to innermost, and applied as one layer. Each router layer is a box that every call clones
    // with all its contents.
    let layers = (
        CatchPanicLayer::custom(envelope::on_panic),
        from_fn_with_state(Arc::clone(&rest), middleware::handle_routed),
        cors,
        CompressionLayer::new().compress_when(DefaultPredicate::new().and(may_be_compressed)),
    );
    let endpoints = endpoints().into_iter();
    endpoints
        .fold(Router::new(), |router, (path, _, handler)| router.route(path, handler))
        .fallback(envelope::unknown_path)
        .method_not_allowed_fallback(envelope::unknown_method)
        .with_state::<()>(rest)
        .layer(layers)
}

fn may_be_compressed(_: StatusCode, _: Version, _: &HeaderMap, extensions: &Extensions) -> bool {
    extensions.get::<envelope::Uncompressed>().is_none()
}

/// Returns the response headers that identify the node.
fn server_headers(admission: &Admission) -> Vec<(HeaderName, HeaderValue)> {
    let rows = [
        ("broker", admission.server_info.host.clone()),
        ("x-runtime", "native".to_owned()),
        ("x-powered-by", format!("KubeMQ {}", admission.server_info.version)),
    ];
    let header = |(name, text): (&'static str, String)| {
        Some((HeaderName::from_static(name), HeaderValue::from_str(&text).ok()?))
    };
    rows.into_iter().filter_map(header).collect()
}
