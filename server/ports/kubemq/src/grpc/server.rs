//! The gRPC port: its settings and its listener.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_access::port::{Listener, Port, Priority};
use kubemq_access::{Admission, Audience, Connections, PortKind};
use kubemq_listener::http::{self, Server, Service};
use kubemq_listener::tls::Protocol;
use kubemq_node::OpenedNode;
use kubemq_runtime::Clock;
use tokio::net::TcpListener;

use super::{Durations, ServerInfo, connection};

const KIND: PortKind =
    PortKind { connection_task: "grpc-connection", alpn: Protocol::Http2, audience: Audience::Clients };

/// The gRPC server's settings.
#[derive(Clone)]
pub struct GrpcOptions {
    /// The max size of a request or response, in bytes.
    pub max_message_bytes: usize,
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
}

impl Default for GrpcOptions {
    fn default() -> Self {
        Self {
            max_message_bytes: 100 * 1024 * 1024,
            host: String::new(),
            version: "2.6.0".to_owned(),
            management_port: 0,
            keepalive_interval: http::KEEP_ALIVE_INTERVAL,
            keepalive_timeout: http::KEEP_ALIVE_TIMEOUT,
            completes_go_polls: true,
        }
    }
}

/// KubeMQ's API over gRPC. Clones share their counters.
#[derive(Clone)]
pub struct GrpcPort {
    address: SocketAddr,
    pub(super) options: GrpcOptions,
    server_info: Arc<ServerInfo>,
    durations: Durations,
    connections: Connections,
}

impl GrpcPort {
    /// The [key](Listener::key) of its listener.
    pub const KEY: &str = "grpc";

    /// Creates the port of a server that starts now.
    #[must_use]
    pub fn new(address: SocketAddr, options: GrpcOptions, clock: &Clock) -> Self {
        Self {
            address,
            server_info: Arc::new(ServerInfo::new(&options.host, &options.version, options.management_port, clock)),
            options,
            durations: Durations::default(),
            connections: Connections::default(),
        }
    }

    /// Returns a port with the default options, which is not meant to be bound.
    #[cfg(test)]
    pub fn for_tests() -> Self {
        Self::new(([127, 0, 0, 1], 0).into(), GrpcOptions::default(), &Clock::real())
    }

    /// Returns what a ping reports.
    #[must_use]
    pub fn server_info(&self) -> &Arc<ServerInfo> {
        &self.server_info
    }

    /// Returns the latencies of calls.
    #[must_use]
    pub fn durations(&self) -> &Durations {
        &self.durations
    }

    /// Returns the counter of open connections.
    #[must_use]
    pub fn connections(&self) -> &Connections {
        &self.connections
    }
}

impl Port for GrpcPort {
    fn attach(&self, node: &mut OpenedNode) {
        crate::api::attach(node);
    }

    fn listeners(&self) -> Vec<Listener> {
        let port = self.clone();

        vec![Listener {
            name: "gRPC",
            key: Self::KEY,
            task: "grpc",
            setting: "grpc.port",
            flag: "--grpc-port",
            address: self.address,
            priority: Priority::High,
            advertised: None,
            serve: Box::new(move |listener, _, admission| serve(listener, admission, port)),
        }]
    }
}

/// Serves until a shutdown has ended all calls, and then closes the connections.
fn serve(listener: TcpListener, admission: Arc<Admission>, port: GrpcPort) -> BoxFuture<'static, ()> {
    let open = connection::opener(Arc::clone(&admission), port, KIND);
    let server = Server { listener, options: admission.client_port(KIND), service: Service::Grpc(open) };

    server.serve(admission.runtime.clone(), async move { admission.final_stop.raised().await })
}
