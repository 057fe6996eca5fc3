//! The gRPC listener: its setup and shutdown.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_listener::http::{self, Handler, Open, Server};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::service::Routes;

use super::calls::Calls;
use super::connection::MonitoredConnection;
use super::dead_clients::DeadClientDetector;
use super::joined_io::JoinedIo;
use super::keepalive::Keepalive;
use crate::admission::{Admission, Connections, Disconnectable, Durations, IngestBudget, Phase, ServerInfo};
use crate::auth::{Port, Security};

/// TCP keepalive settings. A dead client machine is detected after eleven seconds, even with data in flight (see
/// [`DeadClientDetector`]). Until then, its client ids stay in use. A stalled process is not detected this way, because
/// its kernel still responds; see [`Keepalive`].
const TCP_KEEPALIVE: KeepaliveSettings =
    KeepaliveSettings { idle_time: Duration::from_secs(5), interval: Duration::from_secs(2), max_probes: 3 };

struct KeepaliveSettings {
    idle_time: Duration,
    interval: Duration,
    max_probes: u32,
}

/// How long calls in progress may continue after shutdown begins.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The gRPC server's settings.
#[derive(Clone)]
pub struct GrpcOptions {
    /// The max size of a request or response, in bytes.
    pub max_message_bytes: usize,
    /// The budget from which requests reserve memory.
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
    /// How long a client may be silent before it gets a keepalive ping.
    pub keepalive_interval: Duration,
    /// How long it may then take to respond.
    pub keepalive_timeout: Duration,
    /// Whether Go clients are told which of their polls are settled.
    pub completes_go_polls: bool,
    /// The max time that a shutdown can spare for responders to finish the requests from other nodes.
    pub responder_drain_timeout: Duration,
}

impl Default for GrpcOptions {
    fn default() -> Self {
        Self {
            max_message_bytes: 100 * 1024 * 1024,
            ingest: IngestBudget::default(),
            durations: Durations::default(),
            connections: Connections::default(),
            host: String::new(),
            version: "2.6.0".to_owned(),
            management_port: 0,
            keepalive_interval: http::KEEP_ALIVE_INTERVAL,
            keepalive_timeout: http::KEEP_ALIVE_TIMEOUT,
            completes_go_polls: true,
            responder_drain_timeout: DRAIN_TIMEOUT,
        }
    }
}

/// Creates the admission control for clients, which other interfaces share.
#[must_use]
pub fn new_admission(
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

/// Serves the API and `other_services` until the node shuts down and all calls have ended. Shutdown first ends streams,
/// with a status that tells clients to reconnect. It ends responders' streams once no request is waiting for a response,
/// and closes the connections last. The stop signals of `admission` are raised at those points.
#[must_use]
pub fn serve(
    listener: TcpListener,
    options: GrpcOptions,
    admission: Arc<Admission>,
    other_services: Routes,
) -> BoxFuture<'static, ()> {
    let draining = drain(Arc::clone(&admission), options.responder_drain_timeout);
    let open = open_connection(Arc::clone(&admission), other_services.prepare(), options);
    let server = Server { listener, options: admission.client_port(Port::Grpc), is_grpc: true, open };
    server.serve(admission.runtime.clone(), draining)
}

/// Ends the calls in progress on all client ports: during each outage, and finally at the shutdown. Until then it also
/// watches for stalls and for changes of the users.
async fn drain(admission: Arc<Admission>, responder_timeout: Duration) {
    tokio::select! {
        biased;
        () = admission.stopping() => {}
        () = admission.disconnect_during_outages() => {}
        () = admission.watch_for_stalls() => {}
        () = admission.follow_users() => {}
    }

    admission.raise_stop();
    let finished = async {
        // The responders serve the other nodes for as long as this node's own calls take.
        admission.calls.idle().await;
        if let Phase::Stopping(gateway) = admission.phase() {
            gateway.drain_responders(responder_timeout).await;
        }
    };
    if admission.runtime.clock.timeout(DRAIN_TIMEOUT, finished).await.is_err() {
        tracing::warn!("shutdown timed out; aborted the calls still in progress");
    }
    admission.raise_final_stop();
}

/// Returns the function that sets up each connection.
fn open_connection(admission: Arc<Admission>, routes: Routes, options: GrpcOptions) -> Open {
    let KeepaliveSettings { idle_time, interval, max_probes } = TCP_KEEPALIVE;
    let keepalive = TcpKeepalive::new().with_time(idle_time).with_interval(interval).with_retries(max_probes);
    let dead_client_detector = DeadClientDetector::new(admission.runtime.clone(), idle_time + interval * max_probes);
    Arc::new(move |stream, peer, group| {
        let socket = stream.socket();
        SockRef::from(socket).set_tcp_keepalive(&keepalive).ok();
        let endpoints = socket.local_addr().ok().zip(socket.peer_addr().ok());

        let clock = admission.runtime.clock.clone();
        let stream = MonitoredConnection::new(JoinedIo::new(stream, group), clock.clone(), options.connections.clone())
            .with_dead_client_detection(&dead_client_detector, endpoints);
        let mut info = stream.info(admission.security.connection_info(Port::Grpc, &peer));
        let connection = info.connection.clone();
        let stream = Keepalive::new(stream, connection, clock, options.keepalive_interval, options.keepalive_timeout);
        let stream = Disconnectable::new(stream, &mut info);

        let calls = Calls::new(Arc::clone(&admission), routes.clone(), &options, info, group.clone());
        let handler: Handler = Box::new(move |request: http::Request| {
            Arc::clone(&calls)
                .handle(request.map(Body::new))
                .map(|response| response.map(axum::body::Body::new))
                .boxed()
        });
        (Box::new(stream), handler)
    })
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
