//! The HTTP server, for HTTP/1.1, HTTP/2 and gRPC.
//!
//! A connection is closed if it does not send its first line in time, if it takes too long over a request's headers or
//! idles between requests, or if it ignores HTTP/2 pings. The time for a request's body is up to its handler: see
//! [`body`](crate::body).

mod closing;
mod opening;
mod private_socket;
mod stream;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::http::{StatusCode, Version};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::{Body as _, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use kubemq_runtime::group::{Group, GroupHandle};
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Clock, Runtime};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use self::closing::MAX_CLOSE_TIME;
pub use self::closing::{CLOSE_TIMEOUT, SentBytes};
pub use self::private_socket::PrivateSocket;
pub use self::stream::{HttpStream, LINGER_TIMEOUT};
use crate::Stream;
use crate::accept::{Options, Peer, accept, accept_while_in_service};
use crate::disconnect::Disconnector;

/// The timeout for the first line of a connection's first request, or for the HTTP/2 preface.
pub const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(10);
/// While the node is out of service, how long the gRPC port waits for a call before it closes a new connection.
const EARLY_CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout for a request's headers, including the idle time before them.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The max size of an HTTP/2 request's headers: 32 KiB for a token with many groups, and 16 KiB for the rest.
pub const MAX_HEADER_LIST_BYTES: u32 = 48 * 1024;
/// How long an HTTP/2 connection may be idle before a keepalive ping is sent.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// How long the client may take to acknowledge that ping.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The flow-control window of one gRPC stream.
pub const GRPC_STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The flow-control window of one gRPC connection, across all its streams. The HTTP/2 library closes a connection when
/// unread frames smaller than 256 bytes waste more than half of this. A stream that the node does not read for a while
/// can hold a full window of such frames, because many clients send each message in its own frame.
pub const GRPC_CONNECTION_WINDOW_BYTES: u32 = 64 * GRPC_STREAM_WINDOW_BYTES;
/// The max frame size. Larger frames mean fewer reads, but each upload that waits for memory holds one frame outside
/// the ingest budget.
const GRPC_MAX_FRAME_BYTES: u32 = 64 * 1024;
/// This is high because clients put all their subscriptions on one connection.
const GRPC_MAX_STREAMS: u32 = 1_000_000;
/// The max number of streams that a client may reset before they are accepted. Above it, the connection is closed.
const GRPC_MAX_PENDING_RESET_STREAMS: usize = 1024;
/// The max number of concurrent requests on an HTTP/2 connection that is not gRPC, and the flow-control window of each.
const MAX_STREAMS: u32 = 200;
const STREAM_WINDOW_BYTES: u32 = 128 * 1024;

/// A request whose body has not been read.
pub type Request = axum::http::Request<Incoming>;
/// Handles the requests of one connection.
pub type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;
/// Sets up a new connection, which runs in the given group. Returns its byte stream, possibly wrapped, and its handler.
pub type Open = Arc<dyn Fn(HttpStream, Peer, &GroupHandle) -> (Box<dyn Io>, Handler) + Send + Sync>;
/// The same for a gRPC connection.
pub type OpenGrpc = Arc<dyn Fn(GrpcSocket, Peer, &GroupHandle) -> (Box<dyn Io>, Handler) + Send + Sync>;

/// What a server serves, with the function that sets up each connection.
pub enum Service {
    /// HTTP/1.1 and HTTP/2.
    Http(Open),
    /// Only HTTP/2, with many long-lived streams, and connections may be idle. Keepalive pings are up to the byte stream
    /// that the function returns.
    Grpc(OpenGrpc),
}

impl Service {
    fn is_grpc(&self) -> bool {
        matches!(self, Self::Grpc(_))
    }
}

/// A new gRPC connection. It needs no [`HttpStream`], because its port buffers the input anyway and HTTP/2 never lingers.
pub struct GrpcSocket {
    /// The socket, after the TLS handshake.
    pub stream: Stream,
    /// What has been read from it already. The port's byte stream must return this first.
    pub opening: Bytes,
    /// The port must add what it writes to the socket, or a slow response is cut off when the connection must close.
    pub sent: SentBytes,
}

/// A byte stream.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// Passes a request to a router.
pub fn route(router: &Router, request: Request) -> BoxFuture<'static, Response> {
    router.clone().oneshot(request).map(|Ok(response)| response).boxed()
}

/// An HTTP server.
pub struct Server {
    /// The bound port.
    pub listener: TcpListener,
    /// How it accepts connections.
    pub options: Options,
    /// What it serves.
    pub service: Service,
}

impl Server {
    /// Serves until `stop` completes. Then it closes the port, and waits until the open connections have finished their
    /// current requests. It does not wait for connections that were upgraded.
    pub fn serve<'a>(self, runtime: Runtime, stop: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, ()> {
        self.serve_boxed(runtime, stop.boxed())
    }

    /// Not generic and not `async`, so that the HTTP server is compiled once, in this crate.
    fn serve_boxed(self, runtime: Runtime, stop: BoxFuture<'_, ()>) -> BoxFuture<'_, ()> {
        self.run(runtime, stop).boxed()
    }

    async fn run(self, runtime: Runtime, stop: BoxFuture<'_, ()>) {
        let Self { listener, options, service } = self;
        let is_grpc = service.is_grpc();
        let stopping = CancellationToken::new();
        let stop_connections = stopping.clone().drop_guard();
        // Nothing is sent: each connection holds a sender, so the receiver learns when the last one has ended.
        let (is_open, mut all_closed) = mpsc::channel::<()>(1);
        let weak_is_open = is_open.downgrade();
        let clock = runtime.clock.clone();
        let disconnector = options.disconnector.clone();
        let shared = Arc::new(Shared { service, clock, stopping, disconnector });
        let serve = move |stream, peer| {
            in_group(shared.clock.clone(), |group| async move {
                if let Some(_is_open) = weak_is_open.upgrade() {
                    shared.serve_connection(stream, peer, group).await;
                }
            })
        };
        let accepting = async {
            let listener = listener;
            if is_grpc {
                accept(&listener, &options, &runtime, serve).await;
            } else {
                accept_while_in_service(listener, &options, &runtime, serve).await;
            }
        };
        tokio::select! {
            biased;
            () = stop => {}
            () = accepting => {}
        }
        drop((stop_connections, is_open));
        runtime.clock.timeout(MAX_CLOSE_TIME, all_closed.recv()).await.ok();
    }
}

/// What the connections of a server share.
struct Shared {
    service: Service,
    clock: Clock,
    stopping: CancellationToken,
    disconnector: Disconnector,
}

/// Returns a new group, whose first member serves a connection.
fn in_group<F: Future<Output = ()> + Send + 'static>(clock: Clock, serve: impl FnOnce(GroupHandle) -> F) -> Group {
    let group = Group::new(clock);
    group.handle().spawn("connection", serve(group.handle().clone()).boxed());
    group
}

/// Runs the requests of an HTTP/2 connection in its group.
#[derive(Clone)]
struct GroupExecutor(GroupHandle);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for GroupExecutor {
    fn execute(&self, request: F) {
        self.0.spawn("request", request.boxed());
    }
}

fn builder(is_grpc: bool, group: GroupHandle) -> Builder<GroupExecutor> {
    let mut builder = Builder::new(GroupExecutor(group));
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
    let mut http2 = builder.http2();
    http2.timer(TokioTimer::new()).max_header_list_size(MAX_HEADER_LIST_BYTES);

    if is_grpc {
        http2
            .auto_date_header(false)
            .initial_stream_window_size(GRPC_STREAM_WINDOW_BYTES)
            .initial_connection_window_size(GRPC_CONNECTION_WINDOW_BYTES)
            .max_frame_size(GRPC_MAX_FRAME_BYTES)
            .max_concurrent_streams(GRPC_MAX_STREAMS)
            .max_pending_accept_reset_streams(GRPC_MAX_PENDING_RESET_STREAMS)
            // The library counts these over the connection's lifetime, which may be months.
            .max_local_error_reset_streams(None);
    } else {
        http2.keep_alive_interval(KEEP_ALIVE_INTERVAL).keep_alive_timeout(KEEP_ALIVE_TIMEOUT);

        // Requests that wait for memory must not use up the connection's window, or they would block the others.
        http2
            .max_concurrent_streams(MAX_STREAMS)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(MAX_STREAMS * STREAM_WINDOW_BYTES);
    }
    builder
}

impl Shared {
    /// Reads the first bytes of a connection. Returns `None` if it must be closed without a response.
    async fn read_opening(&self, stream: &mut Stream) -> Option<Bytes> {
        let opening = self.clock.timeout(FIRST_LINE_TIMEOUT, opening::read(stream)).await.ok()?.ok()?;
        if !self.service.is_grpc() {
            return Some(opening);
        }
        if !opening.starts_with(opening::HTTP2_PREFACE) {
            return None;
        }
        if self.disconnector.is_in_service() {
            return Some(opening);
        }

        // gRPC's libraries wait for the server's settings, and try their next address if they get none. The command line
        // sends its call at once, and needs the response to name the cause and to find the management port.
        self.clock.timeout(EARLY_CALL_TIMEOUT, opening::read_to_first_call(stream, &opening)).await.ok()?.ok()
    }

    async fn serve_connection(&self, mut stream: Stream, peer: Peer, group: GroupHandle) {
        // Each connection polls its own token, so that they do not contend for one lock.
        let clock = &self.clock;
        let stopping = self.stopping.child_token();
        let Some(Some(opening)) = stopping.run_until_cancelled(self.read_opening(&mut stream)).await else { return };
        let [has_request, lingers]: [Arc<AtomicBool>; 2] = Default::default();
        let sent = SentBytes::default();
        let (io, handler) = match &self.service {
            Service::Http(open) => {
                let stream = HttpStream::new(stream, opening, sent.clone(), Arc::clone(&lingers), clock.clone());
                open(stream, peer, &group)
            }
            Service::Grpc(open) => open(GrpcSocket { stream, opening, sent: sent.clone() }, peer, &group),
        };

        let note_request = Arc::clone(&has_request);
        let service = service_fn(move |request: Request| {
            note_request.store(true, Ordering::Relaxed);
            let has_body = !request.body().is_end_stream();
            let lingers = (request.version() != Version::HTTP_2).then(|| Arc::clone(&lingers));
            handler(request).map(move |response| {
                if let Some(lingers) = lingers {
                    let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                    lingers.store(is_upgrade || (has_body && !response.status().is_success()), Ordering::Relaxed);
                }
                Ok::<_, Infallible>(response)
            })
        });
        let is_grpc = self.service.is_grpc();
        let builder = builder(is_grpc, group);
        let mut serving = Box::pin(builder.serve_connection_with_upgrades(TokioIo::new(io), service));
        // The HTTP/2 library has no timeout for a connection that only acknowledges pings.
        let stays_unused = async {
            if !is_grpc {
                clock.sleep(HEADER_READ_TIMEOUT).await;
            }
            !is_grpc && !has_request.load(Ordering::Relaxed)
        };
        let must_close = stopping.run_until_cancelled(self.disconnector.next_disconnect());

        let result = tokio::select! {
            biased;
            result = serving.as_mut() => result,
            true = stays_unused => return,
            _ = must_close => {
                serving.as_mut().graceful_shutdown();
                sent.wait_while_sending(clock, serving).await.unwrap_or(Ok(()))
            }
        };
        if let Err(error) = result {
            // The error concerns the client, which already knows.
            tracing::debug!(%error, "connection closed with an error");
        }
    }
}
