//! The gRPC listener: its setup and shutdown.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use kubemq_proto::FILE_DESCRIPTOR_SET;
use kubemq_proto::kubemq::kubemq_server::KubemqServer;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use socket2::TcpKeepalive;
use tokio::net::TcpListener;
use tonic::codec::CompressionEncoding;
use tonic::transport::Server;
use tonic_health::pb::health_server::HealthServer;

use super::calls::CallsLayer;
use super::connection::MonitoredConnection;
use super::dead_clients::DeadClientDetector;
use super::health::HealthService;
use super::{Connections, Service};
use crate::admission::{Admission, Durations, IngestBudget, Phase, ServerInfo};
use crate::auth::{Port, Security};
use crate::incoming::{Connection, Incoming};
use crate::open_files::ConnectionLimit;

/// The flow-control window of one stream.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
/// The flow-control window of one connection, across all its streams. The HTTP/2 library closes a connection when
/// unread frames smaller than 256 bytes waste more than half of this. A stream that the node does not read for a while
/// can hold a full window of such frames, because many clients send each message in its own frame.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 64 * STREAM_WINDOW_BYTES;
/// The max frame size. Larger frames mean fewer, larger reads.
const MAX_FRAME_BYTES: u32 = 1024 * 1024;
/// This is high because clients put all their subscriptions on one connection.
const MAX_STREAMS: u32 = 1_000_000;
/// The max number of streams that a client may reset before they are accepted. Above it, the connection is closed.
const MAX_PENDING_RESET_STREAMS: usize = 1024;
/// How long a connection may be idle before an HTTP/2 keepalive ping is sent.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// How long the client may take to acknowledge that ping.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// TCP keepalive settings. A dead client machine is detected after eleven seconds, even with data in flight (see
/// [`DeadClientDetector`]). Until then, its client ids stay in use. A stalled process is not detected this way, because
/// its kernel still responds; see [`KEEP_ALIVE_INTERVAL`].
const TCP_KEEPALIVE: KeepaliveSettings =
    KeepaliveSettings { idle_time: Duration::from_secs(5), interval: Duration::from_secs(2), max_probes: 3 };

struct KeepaliveSettings {
    idle_time: Duration,
    interval: Duration,
    max_probes: u32,
}

/// How long calls in progress may continue after shutdown begins.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long connections may take to close after that.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The gRPC server's settings.
#[derive(Clone)]
pub struct GrpcOptions {
    /// The max size of a request or response, in bytes.
    pub max_message_bytes: usize,
    /// The budget from which requests reserve memory before they are buffered.
    pub ingest: IngestBudget,
    /// The call latency histograms.
    pub durations: Durations,
    /// The counter of open connections.
    pub connections: Connections,
    /// The host name that a ping reports. If empty, a generic name is used.
    pub host: String,
    /// The version reported to clients, which compare it with the versions that they know.
    pub version: String,
    /// The management port that a ping announces.
    pub management_port: u16,
}

impl Default for GrpcOptions {
    fn default() -> Self {
        Self {
            max_message_bytes: 100 * 1024 * 1024,
            ingest: IngestBudget::new(256 * 1024 * 1024),
            durations: Durations::default(),
            connections: Connections::default(),
            host: String::new(),
            version: "2.6.0".to_owned(),
            management_port: 0,
        }
    }
}

/// Why the gRPC server failed.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The API's descriptors are invalid.
    #[error("could not set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The listener failed.
    #[error("could not serve connections")]
    Transport(#[from] tonic::transport::Error),
}

/// Serves the API until the node shuts down and all calls have ended. Shutdown first ends streams, with a status that
/// tells clients to reconnect. It ends responders' streams once no request is waiting for a response, and closes the
/// connections last.
///
/// # Errors
///
/// [`ServeError`] if the server could not be set up or its listener failed.
pub async fn serve(
    listener: TcpListener,
    options: GrpcOptions,
    runtime: Runtime,
    phase: watch::Receiver<Phase>,
) -> Result<(), ServeError> {
    let security = Security::disabled(&runtime);
    let incoming = Incoming::new(listener, Port::Grpc, &security, &runtime, ConnectionLimit::for_clients());
    let admission = new_admission(&options, runtime, security, phase);
    serve_with_admission(incoming, options, admission).await
}

/// Creates the admission control for clients, which other interfaces share.
pub(crate) fn new_admission(
    options: &GrpcOptions,
    runtime: Runtime,
    security: Security,
    phase: watch::Receiver<Phase>,
) -> Arc<Admission> {
    let server_info = ServerInfo {
        host: host(&options.host),
        version: options.version.clone(),
        started: runtime.clock.wall(),
        started_at: runtime.clock.now(),
        management_port: options.management_port,
    };
    Admission::new(runtime, security, server_info, options.ingest.clone(), options.durations.clone(), phase)
}

/// Like [`serve`], but with the given admission control, whose stop signals it raises on shutdown.
pub(crate) async fn serve_with_admission(
    incoming: Incoming,
    options: GrpcOptions,
    admission: Arc<Admission>,
) -> Result<(), ServeError> {
    let clock = admission.runtime.clock.clone();
    let service = KubemqServer::new(Service { admission: Arc::clone(&admission) })
        .max_decoding_message_size(options.max_message_bytes)
        .max_encoding_message_size(options.max_message_bytes)
        .accept_compressed(CompressionEncoding::Gzip);
    let reflection =
        || tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET);
    let KeepaliveSettings { idle_time, interval, max_probes } = TCP_KEEPALIVE;
    let incoming = incoming
        .with_keepalive(TcpKeepalive::new().with_time(idle_time).with_interval(interval).with_retries(max_probes));
    let (connection_clock, connections) = (clock.clone(), options.connections);
    let dead_client_detector = DeadClientDetector::new(admission.runtime.clone(), idle_time + interval * max_probes);
    let incoming = futures_util::stream::unfold(incoming, async |mut incoming| Some((incoming.next().await, incoming)));
    let incoming = incoming.map(move |Connection { stream: bytes, peer }| {
        let endpoints = bytes.socket().local_addr().ok().zip(bytes.socket().peer_addr().ok());
        Ok::<_, Infallible>(
            MonitoredConnection::new(bytes, connection_clock.clone(), connections.clone())
                .with_dead_client_detection(&dead_client_detector, endpoints)
                .with_peer(peer),
        )
    });
    let health = Arc::clone(&admission);
    let (stopped, mut is_stopped) = watch::channel(false);
    let signal = {
        let (admission, clock) = (Arc::clone(&admission), clock.clone());
        async move {
            admission.stopping().await;
            admission.stop.raise();
            if clock.timeout(DRAIN_TIMEOUT, admission.idle()).await.is_err() {
                tracing::warn!("shutdown timed out; aborted the calls still in progress");
            }
            admission.final_stop.raise();
            stopped.send(true);
        }
    };
    let serving = Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(MAX_FRAME_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESET_STREAMS))
        .http2_keepalive_interval(Some(KEEP_ALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEP_ALIVE_TIMEOUT))
        .layer(CallsLayer { admission: Arc::clone(&admission), max_message_bytes: options.max_message_bytes })
        .add_service(service)
        .add_service(HealthServer::new(HealthService(health)))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .serve_with_incoming_shutdown(incoming, signal);
    let closing = async {
        is_stopped.wait_for(|stopped| *stopped).await.ok();
        clock.sleep(CLOSE_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        served = serving => Ok(served?),
        // A client that does not close its connection must not block shutdown.
        () = closing => Ok(()),
    }
}

/// Returns the host name that a ping reports, in the form that clients expect.
fn host(configured: &str) -> String {
    let name = configured.replace('.', "_");
    if name.is_empty() {
        return "kubemq".to_owned();
    }
    if name.starts_with(|first: char| first.is_ascii_digit()) { format!("kubemq-{name}") } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_names_have_the_form_that_clients_expect() {
        for (configured, expected) in
            [("", "kubemq"), ("node-1.local", "node-1_local"), ("10.0.0.1", "kubemq-10_0_0_1")]
        {
            assert_eq!(host(configured), expected);
        }
    }
}
