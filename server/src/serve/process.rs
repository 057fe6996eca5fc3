//! The ports of the process: they open before the node starts, and close when it stops.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kubemq_access::limits::DRAIN_TIMEOUT;
use kubemq_access::port::{BoundPorts, Listening, ServingPorts};
use kubemq_access::{Admission, Phase, Security};
use kubemq_admin as admin;
use kubemq_admin::NodeHandles;
use kubemq_listener::bind::listen;
use kubemq_listener::http::{CLOSE_TIMEOUT, PrivateSocket};
use kubemq_listener::ingest::IngestBudget;
use kubemq_node::Node;
use kubemq_node::membership::Verdict;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime, Task};
use kubemq_storage::Error as StorageError;
use tokio::net::TcpListener;

use super::environment::NodeEnvironment;
use super::member::Member;
use super::ready::Addresses;
use super::signals::Signals;
use super::{ServerError, warnings};
use crate::config::Config;
use crate::ports::{MAIN_LISTENER, Ports};

/// The part of the shutdown grace period that is reserved for the process to exit.
pub(super) const EXIT_MARGIN: Duration = Duration::from_millis(300);

/// Why a serving node stops.
pub(super) enum StopReason {
    Signal(&'static str),
    Verdict(Verdict),
}

/// The bound sockets of the ports for clients and for operators.
pub(super) struct Listeners {
    http: TcpListener,
    admin_socket: Option<PrivateSocket>,
    ports: Ports,
    bound: BoundPorts,
    addresses: Addresses,
}

impl Listeners {
    /// Binds the ports, and warns if they are insecure.
    pub(super) fn bind(config: &Config, runtime: &Runtime) -> Result<Self, ServerError> {
        let (http, http_address) = listen("HTTP", config.api.address, "--http-port")?;

        let warn_if_insecure = |listener: &Listening| {
            if listener.key == MAIN_LISTENER {
                for warning in warnings::of_ports(&config.security, listener.address, http_address) {
                    tracing::warn!("{warning}");
                }
            }
        };
        let ports = Ports::new(config, http_address.port(), &runtime.clock);
        let bound = kubemq_access::port::bind(&ports.all(), warn_if_insecure)?;
        let addresses = Addresses { clients: bound.addresses(), http: http_address };

        let admin_socket = config.api.socket.as_deref().map(PrivateSocket::bind).transpose();
        let admin_socket = admin_socket.map_err(ServerError::AdminSocket)?;
        Ok(Self { http, admin_socket, ports, bound, addresses })
    }
}

/// The listeners and shared state around a node.
pub(super) struct Process {
    pub(super) runtime: Runtime,
    pub(super) ports: Ports,
    pub(super) addresses: Addresses,
    pub(super) admission: Arc<Admission>,
    pub(super) phase: watch::Sender<Phase>,
    pub(super) handles: NodeHandles,
    serving: ServingPorts,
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
        let Listeners { http, admin_socket, ports, bound, addresses } = listeners;
        let (phase, phases) = watch::channel(Phase::Starting);
        let ingest = IngestBudget::new(config.memory.ingest_bytes);
        let admission = Admission::new(runtime.clone(), security.clone(), ingest, phases);

        let setup = ports.admin_setup(config, &addresses.clients);
        let handles = NodeHandles { startup: environment.startup.clone(), ..NodeHandles::default() };
        let managing = admin::serve(http, admin_socket, Arc::clone(&admission), handles.clone(), setup);
        let http = runtime.tasks.spawn("http", OnFailure::Log, managing);

        let serving = bound.serve(&admission, config.grace);
        Self { runtime, ports, addresses, admission, phase, handles, serving, http }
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
            task = self.serving.first_ended() => Err(ServerError::Task { task }),
            _ = &mut self.http => Err(ServerError::Task { task: "http" }),
        }
    }

    /// Stops the node within the grace period: new calls are rejected, calls in progress finish, and everything is
    /// fsynced. Returns whether it finished in time.
    pub(super) async fn stop(&mut self, node: Node, grace: Duration) -> bool {
        let began = self.runtime.clock.now();
        let bindings = self.handles.bindings.get();
        let departure = OptionFuture::from(bindings.map(|bindings| bindings.begin_departure(grace / 6))).await;

        self.phase.send(Phase::Stopping(node.gateway().clone()));
        let closed = self.serving.closed();
        let bindings = OptionFuture::from(
            bindings.zip(departure).map(|(bindings, departure)| bindings.stop(departure, grace / 2)),
        );
        let ports = async {
            // The node needs the rest of the period to hand over the leadership.
            let timeout = (grace * 3 / 4).max(DRAIN_TIMEOUT + CLOSE_TIMEOUT);
            if self.runtime.clock.timeout(timeout, closed).await.is_err() {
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
