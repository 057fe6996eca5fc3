//! The ports of the process: they open before the node starts, and close when it stops.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all, join3};
use kubemq_listener::bind::{BindError, listen};
use kubemq_listener::http::{CLOSE_TIMEOUT, PrivateSocket};
use kubemq_node::membership::Verdict;
use kubemq_node::node::Node;
use kubemq_node::types::kafka::Listener;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime, Task};
use kubemq_storage::Error as StorageError;
use kubemq_wire::admission::{Admission, IngestBudget, Phase};
use kubemq_wire::auth::Security;
use kubemq_wire::grpc::server as grpc;
use kubemq_wire::rest;
use tokio::net::TcpListener;

use super::environment::NodeEnvironment;
use super::kafka::KafkaPort;
use super::member::Member;
use super::ready::Addresses;
use super::signals::Signals;
use super::warnings;
use super::{ServerError, grpc_services};
use crate::admin::{self, NodeHandles};
use crate::config::Config;

/// The part of the shutdown grace period that is reserved for the process to exit.
pub(super) const EXIT_MARGIN: Duration = Duration::from_millis(300);

/// Why a serving node stops.
pub(super) enum StopReason {
    Signal(&'static str),
    Verdict(Verdict),
}

/// The bound sockets of the client-facing ports.
pub(super) struct Listeners {
    http: TcpListener,
    admin_socket: Option<PrivateSocket>,
    grpc: TcpListener,
    rest: Option<TcpListener>,
    kafka: Vec<KafkaPort>,
    addresses: Addresses,
}

impl Listeners {
    /// Binds the ports, and warns if they are insecure.
    pub(super) fn bind(config: &Config) -> Result<Self, ServerError> {
        let (http, http_address) = listen("HTTP", config.api.address, "--http-port")?;
        let (grpc, grpc_address) = listen("gRPC", config.grpc.address, "--grpc-port")?;
        for warning in warnings::of_ports(&config.security, grpc_address, http_address) {
            tracing::warn!("{warning}");
        }
        // Before REST, which gives way if it is on its default port.
        let kafka = KafkaPort::bind(config, Listener::Main)?;
        let kafka_external = KafkaPort::bind(config, Listener::External)?;
        let (rest, rest_address) = rest_listener(config)?.unzip();
        let addresses = Addresses {
            grpc: grpc_address,
            rest: rest_address,
            kafka: kafka.as_ref().map(|port| port.addresses.clone()),
            kafka_external: kafka_external.as_ref().map(|port| port.addresses.clone()),
            http: http_address,
        };
        let kafka = kafka.into_iter().chain(kafka_external).collect();

        let admin_socket = config.api.socket.as_deref().map(PrivateSocket::bind).transpose();
        let admin_socket = admin_socket.map_err(ServerError::AdminSocket)?;
        Ok(Self { http, admin_socket, grpc, rest, kafka, addresses })
    }
}

/// Binds the REST port. If that fails and the port was not set explicitly, the node runs without REST.
fn rest_listener(config: &Config) -> Result<Option<(TcpListener, SocketAddr)>, BindError> {
    if !config.rest.enable {
        return Ok(None);
    }
    match listen("REST", config.rest.address, "--rest-port") {
        Ok(listening) => Ok(Some(listening)),
        Err(error) if !config.rest.port_is_explicit => {
            tracing::warn!("REST is disabled: {error}");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The listeners and shared state around a node.
pub(super) struct Process {
    pub(super) runtime: Runtime,
    pub(super) addresses: Addresses,
    pub(super) admission: Arc<Admission>,
    pub(super) grpc_options: grpc::GrpcOptions,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) handles: NodeHandles,
    grpc: Task<()>,
    rest: Option<Task<()>>,
    kafka: Vec<Task<()>>,
    http: Task<()>,
}

impl Process {
    /// Starts serving on all ports, initially without a node.
    pub(super) fn start(
        config: &Config,
        environment: &NodeEnvironment,
        security: &Security,
        listeners: Listeners,
    ) -> Self {
        let runtime = environment.runtime.clone();
        let Listeners { http, admin_socket, grpc, rest, kafka, addresses } = listeners;
        let grpc_options = grpc::GrpcOptions {
            max_message_bytes: config.grpc.body_limit,
            ingest: IngestBudget::new(config.memory.ingest_bytes),
            host: config.host.clone(),
            version: config.grpc.version.clone(),
            management_port: addresses.http.port(),
            keepalive_interval: config.grpc.keepalive_interval,
            keepalive_timeout: config.grpc.keepalive_timeout,
            completes_go_polls: config.grpc.completes_go_polls,
            responder_drain_timeout: config.grace / 4,
            ..grpc::GrpcOptions::default()
        };
        let setup = admin::Setup {
            grpc_port: addresses.grpc.port(),
            rest_port: addresses.rest.map(|address| address.port()),
            settings: crate::config::listing(config),
            retention: config.retention.clone(),
        };
        let (phase, phases) = watch::channel(Phase::Starting);
        let admission = grpc::new_admission(&grpc_options, runtime.clone(), security.clone(), phases);
        let handles = NodeHandles { startup: environment.startup.clone(), ..NodeHandles::default() };
        let serving = admin::serve(http, admin_socket, Arc::clone(&admission), handles.clone(), setup);
        let http = runtime.tasks.spawn("http", OnFailure::Log, serving);
        let rest = rest.map(|listener| {
            let serving = rest::serve(listener, Arc::clone(&admission), config.rest.options.clone());
            runtime.tasks.spawn("rest", OnFailure::StopNode, serving)
        });
        let kafka = kafka.into_iter().filter_map(|port| port.start(&admission)).collect();
        let services = grpc_services::routes(Arc::clone(&admission));
        let serving = grpc::serve(grpc, grpc_options.clone(), Arc::clone(&admission), services);
        let grpc = runtime.tasks.spawn("grpc", OnFailure::StopNode, serving);
        Self { runtime, addresses, admission, grpc_options, phase, handles, grpc, rest, kafka, http }
    }

    /// Serves until the node must stop, which is only `delay` after a SIGTERM.
    pub(super) async fn serve(
        &mut self,
        node: &Node,
        member: Option<&Member>,
        signals: &mut Signals,
        delay: Duration,
    ) -> Result<StopReason, ServerError> {
        let reason = self.stop_reason(node, member, signals).await?;
        if delay.is_zero() || !matches!(reason, StopReason::Signal("SIGTERM")) {
            return Ok(reason);
        }

        tracing::info!(
            delay_seconds = delay.as_secs(),
            "received SIGTERM; serving until the shutdown delay has passed"
        );
        let clock = self.runtime.clock.clone();
        match clock.timeout(delay, Box::pin(self.stop_reason(node, member, signals))).await {
            Ok(Ok(StopReason::Signal(_))) => Err(ServerError::Interrupted),
            Ok(Err(error)) => Err(error),
            // The next start reaches the same verdict.
            Ok(Ok(StopReason::Verdict(_))) | Err(_) => Ok(reason),
        }
    }

    /// Waits for a reason to stop, or a fatal error.
    async fn stop_reason(
        &mut self,
        node: &Node,
        member: Option<&Member>,
        signals: &mut Signals,
    ) -> Result<StopReason, ServerError> {
        let mut log = node.log().failure();
        let failed = async {
            log.wait_for(Option::is_some).await.ok();
            log.borrow().clone().unwrap_or(StorageError::Closed)
        };
        tokio::select! {
            biased;
            signal = signals.next() => Ok(StopReason::Signal(signal)),
            Some(verdict) = OptionFuture::from(member.map(Member::verdict)) => Ok(StopReason::Verdict(verdict)),
            error = failed => Err(ServerError::Log(error)),
            task = self.runtime.tasks.failure() => Err(ServerError::Task { task }),
            _ = &mut self.grpc => Err(ServerError::Task { task: "grpc" }),
            _ = &mut self.http => Err(ServerError::Task { task: "http" }),
        }
    }

    /// Stops the node within the grace period: new calls are rejected, calls in progress finish, and everything is
    /// fsynced. Returns whether it finished in time.
    pub(super) async fn stop(&mut self, node: Node, grace: Duration) -> bool {
        let began = self.runtime.clock.now();
        let mut departure = None;
        if let Some((bindings, members)) = self.handles.bindings.get().zip(self.handles.members.get()) {
            let moves = bindings.moves();
            departure = Some(moves.finish_departure(members, moves.begin_departure(members, grace / 6).await));
        }

        self.phase.send(Phase::Stopping(node.gateway().clone()));
        let grpc = &mut self.grpc;
        let engine = self.handles.bindings.get().map(|bindings| bindings.engine());
        let rest = OptionFuture::from(self.rest.take());
        let kafka = join_all(std::mem::take(&mut self.kafka));
        let bindings = async {
            if let Some(engine) = engine {
                engine.stop(grace / 2).await;
            }
            OptionFuture::from(departure).await;
        };
        let ports = async {
            // The node needs the rest of the period to hand over the leadership.
            let timeout = (grace * 3 / 4).max(grpc::DRAIN_TIMEOUT + CLOSE_TIMEOUT);
            if self.runtime.clock.timeout(timeout, join3(grpc, rest, kafka)).await.is_err() {
                tracing::warn!("shutdown cut off responses to slow clients; raise shutdown.graceSeconds to avoid this");
            }
        };

        let clock = &self.runtime.clock;
        let time_allowed = grace.saturating_sub(EXIT_MARGIN);
        let stopping = async {
            tokio::join!(ports, bindings);
            node.stop_within(time_allowed.saturating_sub(clock.now().since(began))).await;
        };
        let has_stopped = clock.timeout_at(began + time_allowed, stopping).await.is_ok();
        if !has_stopped {
            tracing::warn!(grace_seconds = grace.as_secs(), "shutdown exceeded the grace period and was aborted");
        }
        self.http.abort();
        has_stopped
    }
}
