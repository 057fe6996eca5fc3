//! The process around a node: it starts the ports, the data directory, the node and the interfaces, and shuts them
//! down.
//!
//! Everything that can be rejected is checked before anything is written: first the ports, then the data directory.
//! Calls that arrive before the node serves wait for it. This module knows nothing about queues.

mod member;
mod memory;
mod old_secret;
mod preflight;
mod profile;
mod ready;
mod routing;
mod signals;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::OptionFuture;
use kubemq_listener::bind::{self, BindError, listen};
use kubemq_node::backup::{Directory, Survivor};
use kubemq_node::catalog::Catalog;
use kubemq_node::membership::{Refusal, Verdict};
use kubemq_node::node::{Node, NodeResources, Options, StartError};
use kubemq_node::types::routing::Routing;
use kubemq_raft::Peers;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{OnFailure, Runtime, Task};
use kubemq_storage::Error as StorageError;
use kubemq_storage::fs::{Disk, RealDisk};
use kubemq_storage::index::{IndexWriter, SledIndex, SledOptions};
use kubemq_storage::log::SyncPolicy;
use tokio::net::TcpListener;

use self::member::Member;
pub use self::preflight::preflight;
use self::ready::{Addresses, Ready};
pub use self::routing::RoutingError;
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
use crate::telemetry::traces::{SpanCounters, Traces};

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
    /// The routing table is unusable.
    #[error(transparent)]
    Routing(#[from] RoutingError),
    /// A port cannot be used.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory does not fit the node's peers.
    #[error(transparent)]
    Refused(#[from] Refusal),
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
    #[error("the task {task} failed; no more writes are acknowledged; the log lines above give the cause")]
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
            Self::Bind(_) | Self::Security(_) | Self::Secret(_) | Self::Routing(_) | Self::Refused(_) => true,
            Self::DataDir(error) => !matches!(error, DataDirError::Disk { .. }),
            Self::Start(StartError::Storage { cause, .. }) => {
                matches!(cause, StorageError::Locked { .. } | StorageError::UnknownVersion { .. })
            }
            _ => false,
        }
    }
}

/// How a run of the server ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// A signal stopped it.
    Stopped,
    /// The node has quarantined its files. It resyncs from its peers once the process has been restarted.
    NeedsRestart,
}

/// Why a serving node stops.
enum StopReason {
    Signal(&'static str),
    Verdict(Verdict),
}

/// Runs a node on real files and sockets until a signal stops it.
///
/// # Errors
///
/// [`ServerError`] if the node failed to start or stopped unexpectedly.
pub async fn run(mut config: Config, runtime: Runtime, lines: &LogBuffer) -> Result<Ended, ServerError> {
    let mut signals = Signals::install(runtime.clock.clone()).map_err(ServerError::Signals)?;
    log_configuration(&config);
    install_crypto_provider();
    let security = Security::start(&config.security, &runtime).await?;
    let routing = routing::start(config.routing.as_ref(), &runtime).await?;
    let (http, http_address) = listen("HTTP", config.api.address, "--http-port")?;
    let (grpc, grpc_address) = listen("gRPC", config.grpc.address, "--grpc-port")?;
    warn_if_insecure(&config.security, grpc_address);
    if config.security.is_api_open && !security.authenticates() && bind::is_reachable_remotely(http_address) {
        tracing::warn!("api.open is set: anyone who can reach {http_address} can read and delete messages");
    }
    let (rest, rest_address) = rest_listener(&config)?.unzip();
    let cluster = config.cluster.take();
    let peers =
        cluster.as_ref().map(|cluster| listen("the cluster", cluster.address, "--set cluster.port")).transpose()?;
    let cluster = cluster.zip(peers.map(|(listener, _)| listener));
    let grpc_options = grpc::GrpcOptions { management_port: http_address.port(), ..grpc_options(&config) };
    let addresses = Addresses { grpc: grpc_address, rest: rest_address, http: http_address };
    let setup = admin::Setup {
        grpc_port: grpc_address.port(),
        rest_port: rest_address.map(|address| address.port()),
        settings: crate::config::listing(&config),
        retention: config.retention.clone(),
    };
    let listeners = Listeners { http, grpc, rest, setup };
    let mut process = Process::start(runtime, &security, listeners, grpc_options.clone(), config.rest.options.clone());

    let environment = NodeEnvironment::new(&config, process.runtime.clone());
    let started = Box::pin(start(&config, cluster, &environment, &security, routing));
    let (node, member, data_dir, running) = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "stopped before the node was ready");
            return Ok(Ended::Stopped);
        }
        started = started => started?,
    };
    let spans = Arc::<SpanCounters>::default();
    let traces = start_traces(&config, &node, &spans);
    process.handles.metrics.get_or_init(|| Metrics::new(&node, &grpc_options, lines, security.failures(), spans));
    if let Some(member) = &member {
        process.handles.members.get_or_init(|| member.members.clone());
    }
    process.phase.send(Phase::Serving(node.gateway().clone()));
    let broker = NodeBroker::new(node.gateway().clone(), security.access().clone(), grpc_address, node.raft().watch())
        .with_ports(&security, grpc_options.ingest.clone());
    let rules = node.replica().rules().clone();
    std::mem::take(&mut config.rules).watch(node.replica(), move |reloaded| rules.set_file_rules(reloaded));
    let gateway = node.gateway().clone();
    std::mem::take(&mut config.schedules).watch(node.replica(), move |reloaded| gateway.set_file_schedules(reloaded));
    let bindings = std::mem::take(&mut config.bindings);
    let members = process.handles.members.get().cloned();
    let bindings = bindings::start(broker, bindings, node.replica(), members.clone());
    process.handles.engine.get_or_init(|| Arc::clone(bindings.engine()));
    process.handles.bindings.get_or_init(|| bindings);
    announce_when_ready(&node, members, &config, addresses);

    let reason = match process.serve(&node, member.as_ref(), &mut signals).await {
        Ok(reason) => reason,
        Err(error) => {
            process.phase.send(Phase::Failed);
            return Err(error);
        }
    };
    match &reason {
        StopReason::Signal(signal) => tracing::info!(signal, "kubemq server shutdown started"),
        StopReason::Verdict(Verdict::Resync(why)) => tracing::warn!("{why}; it restarts empty and resyncs"),
        StopReason::Verdict(Verdict::Refuse(_)) => {}
    }
    let stop_began = process.runtime.clock.now();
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
        traces.flush(config.grace.saturating_sub(process.runtime.clock.now().since(stop_began) + EXIT_MARGIN)).await;
    }
    match reason {
        StopReason::Signal(_) => {
            drop(data_dir);
            tracing::info!("kubemq server shutdown completed");
            Ok(Ended::Stopped)
        }
        StopReason::Verdict(Verdict::Refuse(refusal)) => Err(refusal.into()),
        StopReason::Verdict(Verdict::Resync(why)) => {
            member::prepare_resync(&environment, &why).await.map(|()| Ended::NeedsRestart)
        }
    }
}

/// Turns tracing on, if a collector is configured.
fn start_traces(config: &Config, node: &Node, counters: &Arc<SpanCounters>) -> Option<Traces> {
    let gateway = node.gateway();
    let traces = Traces::start(config.traces.as_ref()?, &config.host, Arc::clone(counters), gateway.runtime())?;
    gateway.trace_to(traces.sink());
    Some(traces)
}

/// Announces readiness once a leader is known.
fn announce_when_ready(node: &Node, members: Option<Members>, config: &Config, addresses: Addresses) {
    let (replica, config) = (node.replica().clone(), config.clone());
    let tasks = replica.runtime().tasks.clone();
    let task = async move {
        if let Some(members) = members {
            members.membership().admitted().await;
        }
        replica.leadership().wait_until_serving().await;
        if Catalog::new(&replica).is_on_hold() {
            tracing::warn!(
                "the data was restored from a backup and is on hold: bindings, retention and expiry are suspended \
                 until you run `kubemq cluster resume`"
            );
        }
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
    environment: &NodeEnvironment,
    security: &Security,
    routing: Routing,
) -> Result<(Node, Option<Member>, DataDir, RunningMarker), ServerError> {
    let runtime = &environment.runtime;
    let membership = cluster.as_ref().map(|(cluster, _)| (cluster.name.clone(), cluster.is_explicit));
    let opening = open(environment.clone(), membership);
    let opened = runtime.tasks.spawn_thread("data-directory", OnFailure::Log, opening).await;
    let OpenedDataDir { data_dir, is_in_cluster, lost_power } =
        opened.map_err(|_| ServerError::Task { task: "data-directory" })??;

    let options = Options { access: security.access().clone(), routing, ..options(config, environment.data.clone()) };
    let starting = Box::pin(async {
        if let Some((cluster, listener)) = cluster.filter(|_| is_in_cluster) {
            let options = Options { profile: profile::profile(config, &cluster.plan.name), ..options };
            let (node, member, running) = member::start(cluster, listener, environment, options, lost_power).await?;
            return Ok((node, Some(member), running));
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
    let (node, member, running) = match runtime.tasks.failure().now_or_never() {
        Some(task) => Err(ServerError::Task { task }),
        None => node,
    }?;
    Ok((node, member, data_dir, running))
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
    fn new(config: &Config, runtime: Runtime) -> Self {
        Self {
            disk: Arc::new(RealDisk),
            data: std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone()),
            boot_id: runtime.clock.boot().map(|boot_id| boot_id.id).unwrap_or_default(),
            syncs_at_intervals: config.flush != SyncPolicy::EveryGroup,
            runtime,
        }
    }

    fn index_dir(&self) -> PathBuf {
        self.data.join("index")
    }

    /// Records in the data directory that a node is running.
    async fn mark_running(&self) -> Result<RunningMarker, ServerError> {
        let Self { disk, data, boot_id, syncs_at_intervals, runtime } = self.clone();
        let marking = async move { RunningMarker::begin(disk, &data, &boot_id, syncs_at_intervals).await };
        let marked = runtime.tasks.spawn_thread("note", OnFailure::Log, marking).await;
        marked.map_err(|_| ServerError::Task { task: "note" })?.map_err(ServerError::Log)
    }

    /// Returns the runtime, disk, peers and index for a node, optionally clearing the on-disk index first.
    fn resources(&self, peers: Arc<dyn Peers>, clear_index: bool) -> NodeResources {
        let dir = self.index_dir();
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
    let NodeEnvironment { disk, data, boot_id, runtime, .. } = environment;
    let data_dir = DataDir::open(Arc::clone(&disk), data.clone()).await?;
    let is_in_cluster = match &cluster {
        Some((name, is_explicit)) => data_dir::enter_cluster(&*disk, &data, name, *is_explicit).await?,
        None => {
            let log = kubemq_storage::log::Options::default();
            leave_cluster(&Directory { disk: Arc::clone(&disk), data: data.clone(), log, runtime }).await?;
            false
        }
    };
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

/// Prepares a directory for a standalone node. A node can leave its cluster only if it is the last member.
async fn leave_cluster(directory: &Directory) -> Result<(), DataDirError> {
    let Directory { disk, data, .. } = directory;
    let Some(found) = data_dir::cluster_name(&**disk, data).await? else { return Ok(()) };
    if !Survivor::read(directory).await.is_ok_and(|own| own.members.keys().eq([&own.node])) {
        return Err(DataDirError::Cluster { dir: data.clone(), found, is_standalone: true });
    }
    tracing::info!("this node was the last member of the cluster {found} and now runs standalone");
    data_dir::leave_cluster(&**disk, data).await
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
        max_channels: Some(config.memory.max_channels.unwrap_or_else(|| memory::default_max_channels(index_bytes))),
        key_bytes: config.memory.key_bytes.unwrap_or(index_bytes),
        rules: config.rules.items.clone(),
        schedules: config.schedules.items.clone(),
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

/// The bound sockets of the three client-facing ports, and what the management port shows about them.
struct Listeners {
    http: TcpListener,
    grpc: TcpListener,
    rest: Option<TcpListener>,
    setup: admin::Setup,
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
        let Listeners { http, grpc, rest, setup } = listeners;
        let (phase, phases) = watch::channel(Phase::Starting);
        let admission = grpc::new_admission(&grpc_options, runtime.clone(), security.clone(), phases);
        let handles = NodeHandles { members: Arc::clone(&admission.members), ..NodeHandles::default() };
        let serving = admin::serve(http, Arc::clone(&admission), handles.clone(), setup);
        let http = runtime.tasks.spawn("http", OnFailure::Log, serving);
        let rest = rest.map(|listener| {
            runtime.tasks.spawn("rest", OnFailure::StopNode, rest::serve(listener, Arc::clone(&admission), options))
        });
        let grpc = grpc::serve_with_admission(grpc, grpc_options, admission);
        let grpc = runtime.tasks.spawn("grpc", OnFailure::StopNode, grpc);
        Self { runtime, phase, handles, grpc, rest, http }
    }

    /// Waits for a reason to stop, or a fatal error.
    async fn serve(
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
