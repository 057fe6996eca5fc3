//! The process around a node: it starts the ports, the data directory, the node and the interfaces, and shuts them
//! down.
//!
//! Everything that can be rejected is checked before anything is written: first the ports, then the data directory.
//! Calls that arrive before the node serves wait for it. This module knows nothing about queues.

mod member;
mod memory;
mod preflight;
mod ready;
mod signals;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_listener::bind::{self, BindError, listen};
use kubemq_node::node::{Node, NodeResources, Options, StartError};
use kubemq_raft::Peers;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime, Task};
use kubemq_storage::Error as StorageError;
use kubemq_storage::fs::{Disk, RealDisk};
use kubemq_storage::index::{IndexWriter, SledIndex, SledOptions};
use kubemq_storage::log::SyncPolicy;
use tokio::net::TcpListener;

pub use self::preflight::preflight;
use self::ready::{Addresses, Ready};
use self::signals::Signals;
use crate::admin::{self, NodeHandles};
use crate::admission::{IngestBudget, Phase};
use crate::auth::{self, Security, SecurityError};
use crate::bindings::{self, NodeBroker};
use crate::config::Config;
use crate::data_dir::{self, DataDir, DataDirError};
use crate::grpc::server as grpc;
use crate::metrics::Metrics;
use crate::peers::Cluster;
use crate::peers::members::Members;
use crate::peers::secret::SecretError;
use crate::power::{self, RunningMarker};
use crate::rest;
use crate::telemetry::lines::LogBuffer;

/// The part of the shutdown grace period that is reserved for the process to exit.
const EXIT_MARGIN: Duration = Duration::from_millis(300);

/// Why the server failed to start, or stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The security configuration is unusable.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The cluster credentials are unusable.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// A port cannot be used.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The node could not start from the data directory's contents.
    #[error("the node could not start")]
    Start(#[from] StartError),
    /// Signal handlers could not be installed.
    #[error("cannot install the signal handlers")]
    Signals(#[source] io::Error),
    /// The gRPC interface ended unexpectedly.
    #[error("the gRPC interface failed")]
    Grpc(#[source] grpc::ServeError),
    /// The log can no longer be written.
    #[error("the log failed; no more writes are acknowledged")]
    Log(#[source] StorageError),
    /// A critical task ended.
    #[error("the task {task} failed; no more writes are acknowledged")]
    Task {
        /// The task's name.
        task: &'static str,
    },
    /// A second signal arrived during shutdown.
    #[error("a second signal ended the process before shutdown had completed")]
    Interrupted,
}

impl ServerError {
    /// Returns whether only this attempt to start was rejected, and the stored data is intact.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Bind(_) | Self::Security(_) | Self::Secret(_) => true,
            Self::DataDir(error) => !matches!(error, DataDirError::Disk { .. }),
            Self::Start(StartError::Storage { cause, .. }) => {
                matches!(cause, StorageError::Locked { .. } | StorageError::UnknownVersion { .. })
            }
            _ => false,
        }
    }
}

/// Runs a node on real files and sockets until a signal stops it.
///
/// # Errors
///
/// [`ServerError`] if the node failed to start or stopped unexpectedly.
pub async fn run(mut config: Config, runtime: Runtime, lines: &LogBuffer) -> Result<(), ServerError> {
    let mut signals = Signals::install(runtime.clock.clone()).map_err(ServerError::Signals)?;
    log_configuration(&config);
    install_crypto_provider();
    let security = Security::start(&config.security, &runtime).await?;
    let (http, http_address) = listen("HTTP", config.api.address, "--http-port")?;
    let (grpc, grpc_address) = listen("gRPC", config.grpc.address, "--grpc-port")?;
    warn_if_insecure(&config.security, grpc_address);
    let (rest, rest_address) = rest_listener(&config)?.unzip();
    let cluster = config.cluster.take();
    let peers =
        cluster.as_ref().map(|cluster| listen("the cluster", cluster.address, "--set cluster.port")).transpose()?;
    let cluster = cluster.zip(peers.map(|(listener, _)| listener));
    let grpc_options = grpc::GrpcOptions { management_port: http_address.port(), ..grpc_options(&config) };
    let addresses = Addresses { grpc: grpc_address, rest: rest_address, http: http_address };
    let listeners = Listeners { http, grpc, rest, addresses };
    let mut process = Process::start(runtime, &security, listeners, grpc_options.clone(), config.rest.options.clone());

    let started = Box::pin(start(&config, cluster, &process.runtime));
    let (node, members, data_dir, running) = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "stopped before the node was ready");
            return Ok(());
        }
        started = started => started?,
    };
    process.handles.metrics.get_or_init(|| Metrics::new(&node, &grpc_options, lines, security.failures()));
    if let Some(members) = members {
        process.handles.members.get_or_init(|| members);
    }
    process.phase.send(Phase::Serving(node.gateway().clone()));
    let broker = NodeBroker::new(node.gateway().clone(), security.access().clone(), grpc_address, node.raft().watch())
        .with_ports(&security, grpc_options.ingest.clone());
    let bindings = std::mem::take(&mut config.bindings);
    let members = process.handles.members.get().cloned();
    process.handles.engine.get_or_init(|| bindings::start(broker, bindings, node.replica(), members.clone()));
    announce_when_ready(&node, members, &config, addresses);

    let signal = match process.serve(&node, &mut signals).await {
        Ok(signal) => signal,
        Err(error) => {
            process.phase.send(Phase::Failed);
            return Err(error);
        }
    };
    tracing::info!(signal, "kubemq server shutdown started");
    tokio::select! {
        biased;
        _ = signals.next() => return Err(ServerError::Interrupted),
        has_stopped = process.stop(node, config.grace) => {
            if has_stopped {
                running.end().await.map_err(ServerError::Log)?;
            }
        }
    }
    drop(data_dir);
    tracing::info!("kubemq server shutdown completed");
    Ok(())
}

/// Announces readiness once a leader is known.
fn announce_when_ready(node: &Node, members: Option<Members>, config: &Config, addresses: Addresses) {
    let (replica, config) = (node.replica().clone(), config.clone());
    let tasks = replica.runtime().tasks.clone();
    let task = async move {
        if let Some(members) = members {
            members.admitted().await;
        }
        replica.leadership().wait_until_serving().await;
        let ready = Ready::new(&config, addresses, replica.runtime());
        // Print on a separate thread, because standard output may block.
        let printing = async move { ready.announce(config.log.format) };
        drop(replica.runtime().tasks.spawn_thread("ready-line", OnFailure::Log, printing));
    };
    drop(tasks.spawn("ready", OnFailure::Log, task));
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

/// Installs the process-wide crypto provider for libraries that need one.
fn install_crypto_provider() {
    // Fails only if the process already runs another node, which installed the same provider.
    auth::crypto_provider().install_default().ok();
}

/// Warns about configurations that are less secure than an operator might expect.
fn warn_if_insecure(security: &auth::Options, grpc: SocketAddr) {
    let has_certificates = security.certificates.as_ref().is_some_and(|certificates| certificates.client_ca.is_some());
    let Some(tokens) = &security.tokens else {
        if security.policy.is_some() && !(has_certificates && security.client_id_from_certificate) {
            tracing::warn!(
                "the policy trusts the ClientID that each client claims: set authentication.enable or require client \
                 certificates to verify it"
            );
        }
        if bind::is_reachable_remotely(grpc) && !has_certificates {
            let missing =
                if security.certificates.is_some() { "no authentication" } else { "neither TLS nor authentication" };
            tracing::warn!(
                "{grpc} has {missing}: anyone who can reach it can read and write every message; keep the network \
                 private, or set grpc.bindAddress to 127.0.0.1"
            );
        }
        return;
    };
    if security.certificates.is_none() && bind::is_reachable_remotely(grpc) {
        tracing::warn!("{grpc} has no TLS: tokens can be intercepted and reused");
    }
    if security.policy.is_some()
        && !tokens.rules.require_client_id
        && tokens.rules.identity_claim.is_none()
        && !has_certificates
    {
        tracing::warn!(
            "a token without the claim ClientID can act as any client in the policy: set \
             authentication.identityClaim to the claim that names the client, or authentication.requireClientId"
        );
    }
}

fn log_configuration(config: &Config) {
    match &config.file {
        Some(file) => tracing::info!("loaded configuration from {file}"),
        None => tracing::info!("no configuration file found, using defaults"),
    }
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
}

/// Locks the data directory and starts a node on it. A standalone node can serve calls when this returns, whereas a
/// cluster node continues joining in the background.
async fn start(
    config: &Config,
    cluster: Option<(Cluster, TcpListener)>,
    runtime: &Runtime,
) -> Result<(Node, Option<Members>, DataDir, RunningMarker), ServerError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    let membership = cluster.as_ref().map(|(cluster, _)| (cluster.name.clone(), cluster.is_explicit));
    let environment = NodeEnvironment {
        boot_id: runtime.clock.boot().map(|boot_id| boot_id.id).unwrap_or_default(),
        syncs_at_intervals: config.flush != SyncPolicy::EveryGroup,
        disk,
        data,
        runtime: runtime.clone(),
    };
    let opening = open(environment.clone(), membership);
    let opened = runtime.tasks.spawn_thread("data-directory", OnFailure::Log, opening).await;
    let OpenedDataDir { data_dir, is_in_cluster, lost_power } =
        opened.map_err(|_| ServerError::Task { task: "data-directory" })??;

    let options = options(config, environment.data.clone());
    let starting = Box::pin(async {
        if let Some((cluster, listener)) = cluster.filter(|_| is_in_cluster) {
            let (node, members, running) = member::start(cluster, listener, &environment, options, lost_power).await?;
            return Ok((node, Some(members), running));
        }
        let running = environment.mark_running().await?;
        // After a power loss, the index may refer to messages that were lost.
        let node = Node::start(options, environment.resources(Arc::new(NoPeers), lost_power)).await?;
        node.ready().await;
        Ok((node, None, running))
    });
    let node = tokio::select! {
        biased;
        task = runtime.tasks.failure() => Err(ServerError::Task { task }),
        started = starting => started,
    };
    // A failed task is the root cause, so report it rather than the errors that follow from it.
    let (node, members, running) = match runtime.tasks.failure().now_or_never() {
        Some(task) => Err(ServerError::Task { task }),
        None => node,
    }?;
    Ok((node, members, data_dir, running))
}

/// The environment that a node runs in.
#[derive(Clone)]
struct NodeEnvironment {
    disk: Arc<dyn Disk>,
    data: PathBuf,
    runtime: Runtime,
    /// The machine's boot id.
    boot_id: String,
    /// Whether the node uses interval durability.
    syncs_at_intervals: bool,
}

impl NodeEnvironment {
    /// Records in the data directory that a node is running.
    async fn mark_running(&self) -> Result<RunningMarker, ServerError> {
        let Self { disk, data, boot_id, syncs_at_intervals, runtime } = self.clone();
        let marking = async move { RunningMarker::begin(disk, &data, &boot_id, syncs_at_intervals).await };
        let marked = runtime.tasks.spawn_thread("note", OnFailure::Log, marking).await;
        marked.map_err(|_| ServerError::Task { task: "note" })?.map_err(ServerError::Log)
    }

    /// Returns the runtime, disk, peers and index for a node, optionally clearing the on-disk index first.
    fn resources(&self, peers: Arc<dyn Peers>, clear_index: bool) -> NodeResources {
        let dir = self.data.join("index");
        let open = if clear_index { SledIndex::open_empty } else { SledIndex::open };
        let index = IndexWriter::start(move || open(&dir, SledOptions::default()), &self.runtime);
        NodeResources { runtime: self.runtime.clone(), disk: Arc::clone(&self.disk), peers, index }
    }
}

/// A locked data directory.
struct OpenedDataDir {
    data_dir: DataDir,
    /// Whether it belongs to a node of the cluster.
    is_in_cluster: bool,
    /// Whether the node may have lost recently acknowledged writes.
    lost_power: bool,
}

/// Locks the data directory and checks it against the cluster, which is given by its name and whether it was configured
/// explicitly. Warns if the node may have lost recently acknowledged writes.
async fn open(environment: NodeEnvironment, cluster: Option<(String, bool)>) -> Result<OpenedDataDir, ServerError> {
    let NodeEnvironment { disk, data, boot_id, .. } = environment;
    let data_dir = DataDir::open(Arc::clone(&disk), data.clone()).await?;
    let membership = cluster.as_ref().map(|(name, is_explicit)| (name.as_str(), *is_explicit));
    let is_in_cluster = data_dir::check_cluster(&*disk, &data, membership).await?;
    if cluster.is_some() && !is_in_cluster {
        tracing::warn!(
            "the node has run standalone so far and stays standalone: set cluster.size or --peers to make it the \
             first node of its cluster"
        );
    }
    let lost_power = power::lost_power(&*disk, &data, &boot_id).await.map_err(ServerError::Log)?;
    if lost_power {
        tracing::warn!(
            "the machine went down while this node was running with durability interval: recently acknowledged \
             messages may be lost"
        );
    }
    Ok(OpenedDataDir { data_dir, is_in_cluster, lost_power })
}

fn options(config: &Config, data: PathBuf) -> Options {
    let index_bytes = config.memory.index_bytes.unwrap_or_else(memory::default_index_bytes);
    Options {
        log: kubemq_storage::log::Options {
            segment_bytes: config.segment_bytes,
            tail_cache_bytes: config.memory.tail_cache_bytes,
            page_cache_bytes: config.memory.page_cache_bytes,
            reserve_bytes: config.memory.free_disk_bytes,
            sync_policy: config.flush,
            ..kubemq_storage::log::Options::default()
        },
        raft: kubemq_raft::Options { snapshot_idle: config.snapshot_idle, ..kubemq_raft::Options::new(0) },
        queue: config.queue.clone(),
        pubsub: config.pubsub.clone(),
        retention: config.retention.clone(),
        subscriptions: config.subscriptions,
        compatibility: config.compatibility,
        index_bytes,
        index_goal_bytes: index_bytes / 2,
        scrub: config.scrub,
        ..Options::new(data)
    }
}

fn grpc_options(config: &Config) -> grpc::GrpcOptions {
    grpc::GrpcOptions {
        max_message_bytes: config.grpc.body_limit,
        ingest: IngestBudget::new(config.memory.ingest_bytes),
        host: config.host.clone(),
        version: config.grpc.version.clone(),
        ..grpc::GrpcOptions::default()
    }
}

/// The bound sockets of the three client-facing ports.
struct Listeners {
    http: TcpListener,
    grpc: TcpListener,
    rest: Option<TcpListener>,
    addresses: Addresses,
}

/// The listeners and shared state around a node.
struct Process {
    runtime: Runtime,
    phase: watch::Sender<Phase>,
    handles: NodeHandles,
    grpc: Task<Result<(), grpc::ServeError>>,
    rest: Option<Task<()>>,
    http: Task<()>,
}

impl Process {
    /// Starts serving on all ports, initially without a node.
    fn start(
        runtime: Runtime,
        security: &Security,
        listeners: Listeners,
        grpc_options: grpc::GrpcOptions,
        options: rest::RestOptions,
    ) -> Self {
        let Listeners { http, grpc, rest, addresses } = listeners;
        let (phase, phases) = watch::channel(Phase::Starting);
        let admission = grpc::new_admission(&grpc_options, runtime.clone(), security.clone(), phases);
        let handles = NodeHandles { members: Arc::clone(&admission.members), ..NodeHandles::default() };
        let serving = admin::serve(http, Arc::clone(&admission), handles.clone(), addresses.grpc.port());
        let http = runtime.tasks.spawn("http", OnFailure::Log, serving);
        let rest = rest.map(|listener| {
            runtime.tasks.spawn("rest", OnFailure::StopNode, rest::serve(listener, Arc::clone(&admission), options))
        });
        let grpc = grpc::serve_with_admission(grpc, grpc_options, admission);
        let grpc = runtime.tasks.spawn("grpc", OnFailure::StopNode, grpc);
        Self { runtime, phase, handles, grpc, rest, http }
    }

    /// Waits for a stop signal or a fatal error.
    async fn serve(&mut self, node: &Node, signals: &mut Signals) -> Result<&'static str, ServerError> {
        let mut log = node.log().failure();
        let failed = async {
            log.wait_for(Option::is_some).await.ok();
            log.borrow().clone().unwrap_or(StorageError::Closed)
        };
        tokio::select! {
            biased;
            signal = signals.next() => Ok(signal),
            error = failed => Err(ServerError::Log(error)),
            task = self.runtime.tasks.failure() => Err(ServerError::Task { task }),
            ended = &mut self.grpc => match ended {
                Ok(Err(error)) => Err(ServerError::Grpc(error)),
                _ => Err(ServerError::Task { task: "grpc" }),
            },
            _ = &mut self.http => Err(ServerError::Task { task: "http" }),
        }
    }

    /// Stops the node within the grace period: new calls are rejected, calls in progress finish, and everything is
    /// fsynced. Returns whether it finished in time.
    async fn stop(&mut self, node: Node, grace: Duration) -> bool {
        self.phase.send(Phase::Stopping(node.gateway().clone()));
        let (grpc, engine) = (&mut self.grpc, self.handles.engine.get());
        let rest = futures_util::future::OptionFuture::from(self.rest.take());
        let bindings = async {
            if let Some(engine) = engine {
                engine.stop(grace / 2).await;
            }
        };
        let stopping = async {
            if let (Ok(Err(error)), ..) = tokio::join!(grpc, rest, bindings) {
                tracing::warn!(error = %kubemq_runtime::chain(&error), "the gRPC interface did not close cleanly");
            }
            Box::pin(node.stop()).await;
        };
        let has_stopped = self.runtime.clock.timeout(grace.saturating_sub(EXIT_MARGIN), stopping).await.is_ok();
        if !has_stopped {
            tracing::warn!(grace_seconds = grace.as_secs(), "shutdown exceeded the grace period and was aborted");
        }
        self.http.abort();
        has_stopped
    }
}
