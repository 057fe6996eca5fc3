//! The client API over HTTP and WebSocket, for `curl` and for SDKs that use REST.
//!
//! As for gRPC, [`crate::api`] defines what calls do. This module has the routes, the response `envelope`,
//! and `request` parsing. Queue calls report an invalid message inside their response, while all other calls fail
//! with an error. Clients check both.
//!
//! Start reading at `dispatch`.

#[cfg(test)]
mod admission_tests;
pub(crate) mod browser;
mod connection;
mod dispatch;
mod envelope;
mod events;
mod extra;
mod flushes;
mod fragments;
mod idempotency;
mod middleware;
mod origins;
pub(crate) mod queues;
mod request;
mod requests;
mod server;
mod settling;
mod socket;
mod trace_headers;
mod upgrade;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::header::HeaderName;
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode, Version};
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, get, post};
use kubemq_access::port::JsonRoute;
use kubemq_access::{Admission, InProgress};
use tower_http::catch_panic::CatchPanicLayer;
use tower_http::compression::CompressionLayer;
use tower_http::compression::predicate::{DefaultPredicate, Predicate as _};

pub(crate) use self::dispatch::Endpoints;
pub use self::origins::Origins;
pub use self::server::RestPort;
use crate::api::leases::LeaseCall;
use crate::grpc::{Durations, GrpcPort, ServerInfo};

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
    server_info: Arc<ServerInfo>,
    durations: Durations,
    /// The open WebSockets, which get time to close after the last call has ended.
    web_sockets: InProgress,
    /// The API method for each path.
    methods: BTreeMap<&'static str, &'static str>,
    extra_routes: Vec<JsonRoute>,
    /// The response headers that identify the node.
    server_headers: Vec<(HeaderName, HeaderValue)>,
}

impl Interface {
    fn new(admission: Arc<Admission>, options: RestOptions, grpc: &GrpcPort, extra_routes: Vec<JsonRoute>) -> Self {
        let methods = endpoints().into_iter().map(|(path, method, _)| (path, method)).collect();

        Self {
            admission,
            options,
            server_info: Arc::clone(grpc.server_info()),
            durations: grpc.durations().clone(),
            web_sockets: InProgress::default(),
            methods,
            extra_routes,
            server_headers: server_headers(grpc.server_info()),
        }
    }
}

/// Returns the path, API method and handler of every endpoint.
pub(crate) fn endpoints() -> [(&'static str, &'static str, MethodRouter<Rest>); 17] {
    let on_lease = |call: LeaseCall| post(move |admitted, request| queues::use_receipt(call, admitted, request));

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
        ("/queue/extend", "ExtendLease", on_lease(LeaseCall::Extend)),
        ("/queue/ack", "AckLease", on_lease(LeaseCall::Ack)),
        ("/queue/nack", "NackLease", on_lease(LeaseCall::Nack)),
        ("/queue/info", "QueuesInfo", get(queues::info)),
        ("/queue/ack_all", "AckAllQueueMessages", post(queues::ack_all)),
        ("/queue/stream", "StreamQueueMessage", get(queues::open)),
    ]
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
    let own = endpoints().into_iter().map(|(path, _, handler)| (path, handler));
    let extra: Vec<_> = rest.extra_routes.iter().map(|route| (route.path, extra::handler(route.clone()))).collect();
    own.chain(extra)
        .fold(Router::new(), |router, (path, handler)| router.route(path, handler))
        .fallback(envelope::unknown_path)
        .method_not_allowed_fallback(envelope::unknown_method)
        .with_state::<()>(rest)
        .layer(layers)
}

fn may_be_compressed(_: StatusCode, _: Version, _: &HeaderMap, extensions: &Extensions) -> bool {
    extensions.get::<envelope::Uncompressed>().is_none()
}

/// Returns the response headers that identify the node.
fn server_headers(server_info: &ServerInfo) -> Vec<(HeaderName, HeaderValue)> {
    let rows = [
        ("broker", server_info.host.clone()),
        ("x-runtime", "native".to_owned()),
        ("x-powered-by", format!("KubeMQ {}", server_info.version)),
    ];
    let header = |(name, text): (&'static str, String)| {
        Some((HeaderName::from_static(name), HeaderValue::from_str(&text).ok()?))
    };
    rows.into_iter().filter_map(header).collect()
}
