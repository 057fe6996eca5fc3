//! The process around a node: it starts the ports, the data directory, the node and the interfaces, and shuts them
//! down.
//!
//! Everything that can be rejected is checked before anything is written: first the ports, then the data directory.
//! Calls that arrive before the node serves wait for it. This module knows nothing about queues.

mod copies;
mod environment;
mod error;
mod layers;
mod member;
mod node;
mod preflight;
mod process;
mod profile;
mod quarantines;
mod ready;
mod routing;
mod signals;
mod systemd;
mod warnings;

use std::sync::Arc;

use kubemq_access::Phase;
use kubemq_admin::Metrics;
use kubemq_bindings as bindings;
use kubemq_bindings::NodeBroker;
use kubemq_listener::bind::listen;
use kubemq_management::Management;
use kubemq_node::Node;
use kubemq_node::membership::Verdict;
use kubemq_runtime::{OnFailure, Runtime};
use kubemq_telemetry::{LogBuffer, SpanCounters, Traces};

use self::environment::NodeEnvironment;
pub use self::error::ServerError;
use self::member::Member;
use self::node::StartedNode;
pub use self::preflight::{Preflight, preflight};
use self::process::{EXIT_MARGIN, Listeners, Process, StopReason};
pub(crate) use self::ready::BUILD_NOTICE;
pub use self::routing::RoutingError;
use self::signals::Signals;
use crate::config::Config;
use crate::config::watched::FILE_POLL_INTERVAL;
use crate::data_dir::DataDir;
use crate::ports::Topics;
use crate::{ports, upgrade};

/// How a run of the server ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// A signal stopped it.
    Stopped,
    /// The node has quarantined its files. It resyncs from its peers once the process has been restarted.
    NeedsRestart,
}

/// Runs a node on real files and sockets until a signal stops it, or with `stops_with_stdin` the end of standard input.
///
/// # Errors
///
/// [`ServerError`] if the node failed to start or stopped unexpectedly.
pub async fn run(
    mut config: Config,
    stops_with_stdin: bool,
    runtime: Runtime,
    lines: &LogBuffer,
) -> Result<Ended, ServerError> {
    let mut signals =
        Signals::install(&runtime, stops_with_stdin, config.is_temporary).map_err(ServerError::Signals)?;
    log_configuration(&config);
    install_crypto_provider();

    let environment = NodeEnvironment::new(&config, runtime.clone());
    let security = kubemq_security::start(&config.security, &environment.certificates, &runtime).await?;
    let routing = routing::start(config.routing.as_ref(), security.status(), &runtime).await?;

    let listeners = Listeners::bind(&config, &runtime)?;
    let cluster = config.cluster.take();
    let peers =
        cluster.as_ref().map(|cluster| listen("the cluster", cluster.address, "--set cluster.port")).transpose()?;
    let cluster = cluster.zip(peers.map(|(listener, _)| listener));
    let mut process = Process::start(&config, &environment, &security, listeners);

    let started = Box::pin(node::start(&config, cluster, &environment, &security, routing, &process.ports));
    let StartedNode { node, management, member, data_dir, running } = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "stopped before the node was ready");
            return Ok(Ended::Stopped);
        }
        started = started => started?,
    };
    let topics = process.ports.topics().ok_or(ServerError::Task { task: "ports" })?;
    let upgraded = data_dir.was_upgraded.then(|| config.clone());
    let traces = attach(&process, &node, management, topics, member.as_ref(), &mut config, lines);
    if let Some((config, bindings)) = upgraded.zip(process.handles.bindings.get()) {
        drop(runtime.tasks.spawn("upgrade-steps", OnFailure::Log, upgrade::log_steps(config, bindings.clone())));
    }

    let served = tokio::select! {
        biased;
        served = process.serve(&node, member.as_ref(), &mut signals, config.shutdown_delay) => served,
        error = data_dir.displaced(&runtime) => Err(ServerError::DataDirGone(error)),
    };
    let reason = served.inspect_err(|_| process.phase.send(Phase::Failed))?;

    log_stop(&reason);
    let stop_began = runtime.clock.now();
    tokio::select! {
        biased;
        _ = signals.next() => return Err(ServerError::Interrupted),
        has_stopped = process.stop(node, config.grace) => {
            if has_stopped {
                running.end().await.map_err(ServerError::Log)?;
            }
        }
    }
    if let Some(traces) = traces {
        traces.flush(config.grace.saturating_sub(runtime.clock.now().since(stop_began) + EXIT_MARGIN)).await;
    }

    finish(reason, data_dir, &environment).await
}

fn log_stop(reason: &StopReason) {
    match reason {
        StopReason::Signal(signal) => tracing::info!(signal, "kubemq server shutdown started"),
        StopReason::Verdict(Verdict::Resync(why)) => tracing::warn!("{why}; it restarts empty and resyncs"),
        StopReason::Verdict(Verdict::Refuse(_)) => {}
    }
}

/// Releases the data directory of a node that has stopped. For a resync it empties the directory first.
async fn finish(reason: StopReason, data_dir: DataDir, environment: &NodeEnvironment) -> Result<Ended, ServerError> {
    match reason {
        StopReason::Signal(_) => {
            drop(data_dir);
            tracing::info!("kubemq server shutdown completed");
            Ok(Ended::Stopped)
        }
        StopReason::Verdict(Verdict::Refuse(refusal)) => Err(refusal.into()),
        StopReason::Verdict(Verdict::Resync(why)) => {
            member::prepare_resync(environment, &why).await.map(|()| Ended::NeedsRestart)
        }
    }
}

/// Lets the ports serve a node that has started, and starts what runs beside it. Returns the export of traces.
fn attach(
    process: &Process,
    node: &Node,
    management: Management,
    topics: Topics,
    member: Option<&Member>,
    config: &mut Config,
    lines: &LogBuffer,
) -> Option<Traces> {
    let Process { admission, handles, ports, addresses, .. } = process;
    let security = &admission.security;
    let spans = Arc::<SpanCounters>::default();
    let traces = start_traces(config, node, &spans);
    let management = handles.management.get_or_init(|| management);
    ports.share_services(handles);
    let schedules = management.schedules.clone();
    handles
        .metrics
        .get_or_init(|| Metrics::new(node, management, topics.clone(), ports.metrics(config), lines, admission, spans));
    let members = member.map(|member| member.members.clone());
    if let Some(members) = &members {
        admission.membership.get_or_init(|| members.membership().clone());
        handles.members.get_or_init(|| members.clone());
    }
    let started_at = process.runtime.clock.wall();
    process.phase.send(Phase::Serving(node.gateway().clone()));
    let address = ports::bound_main_address(config, &addresses.clients);
    let broker = NodeBroker::new(node.replica(), node.gateway().clone(), topics, security.access().clone(), address)
        .with_ports(security, admission.ingest.clone());
    let rules = node.replica().rules().clone();
    std::mem::take(&mut config.rules).watch(node.gateway(), move |reloaded| rules.set_file_rules(reloaded));
    std::mem::take(&mut config.schedules).watch(node.gateway(), move |reloaded| schedules.file.send(reloaded));
    let bindings = std::mem::take(&mut config.bindings);
    let options = bindings::Options {
        secrets_directory: bindings.secrets_directory.clone(),
        files: bindings.watch(node.gateway()),
        registry: &kubemq_drivers::REGISTRY,
        secrets_poll_interval: FILE_POLL_INTERVAL,
        started_at,
    };
    let requests = member.map(|member| &*member.binding_requests);
    let bindings = bindings::start(node.replica(), node.gateway(), broker, requests, options);
    handles.bindings.get_or_init(|| bindings);
    ready::announce_when_ready(node, Arc::clone(admission), config, addresses.clone());
    traces
}

/// Turns tracing on, if a collector is configured.
fn start_traces(config: &Config, node: &Node, counters: &Arc<SpanCounters>) -> Option<Traces> {
    let gateway = node.gateway();
    let traces = Traces::start(config.traces.as_ref()?, &config.host, Arc::clone(counters), gateway.runtime())?;
    gateway.traces().trace_to(traces.sink());
    Some(traces)
}

/// Installs the process-wide crypto provider for libraries that need one.
fn install_crypto_provider() {
    // Fails only if the process already runs another node, which installed the same provider.
    kubemq_security::crypto_provider().install_default().ok();
}

fn log_configuration(config: &Config) {
    match &config.file {
        Some(file) => tracing::info!("loaded configuration from {file}"),
        None if config.is_temporary => {}
        None => tracing::info!("no configuration file found, using defaults"),
    }
    if config.security.local_only.clients {
        tracing::info!("serving only this machine: for others, turn on authentication or set {}", ports::BIND_SETTING);
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
}
