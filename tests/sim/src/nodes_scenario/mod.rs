//! The scenario with whole nodes, which runs everything below the gRPC handlers. Queue clients send, receive, settle,
//! peek, purge and delete; other clients publish and subscribe to stored events.
//!
//! Clients use the same streams and calls as the SDKs, at any node. They report each response to the
//! [`oracle`](crate::oracle), which tracks where each message may be, or to the [event oracle](crate::stored_events),
//! which tracks the sequence of each event.

pub mod amqp;
mod batches;
pub mod bindings;
#[cfg(test)]
mod claims;
mod clients;
mod consumers;
#[cfg(test)]
mod declared;
pub mod disks;
#[cfg(test)]
mod elections;
mod events;
mod final_checks;
#[cfg(test)]
mod full_disk;
mod holders;
pub mod kafka;
pub mod management;
pub mod mirrors;
pub mod operators;
mod producers;
mod receivers;
pub mod rules;
#[cfg(test)]
mod scripted;
#[cfg(test)]
mod slow;
pub mod streams;
pub mod transactions;
#[cfg(test)]
mod transfers;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use kubemq_access::port::Port as _;
use kubemq_maintenance::DEFAULT_PACK_AFTER;
use kubemq_management::Management;
use kubemq_node::membership::{Membership, Verdict};
use kubemq_node::{Formation, Node, NodeResources, Options, StartError};
use kubemq_policy::routing::Routing;
use kubemq_policy::rules::Rule;
use kubemq_port_amqp::AmqpPort;
use kubemq_port_kafka::{Kafka, KafkaSession};
use kubemq_proto::validate::QueueLimits;
use kubemq_raft::network::{Call, PeerFrame, Replies, StreamKind};
use kubemq_raft::{Member, PeerError};
use kubemq_runtime::{OnFailure, Random, Runtime};
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use parking_lot::Mutex;

use self::operators::Launch;
use self::streams::buckets::BucketSetup;
use crate::cluster::{Boot, CONVERGENCE_TIMEOUT, Cluster, Program};
use crate::cuts::check_progress_under_cuts;
use crate::faults::{FaultPlan, MAX_DRIFT_PPM, end_faults, inject_faults};
use crate::network::{Endpoint, address};
use crate::openraft_runtime::SimRuntime;
use crate::oracle::{ChannelNumber, Leadership, Oracle};
use crate::run::{PlantedBug, RunConfig, RunReport};
use crate::slowness::check_majority_progress;
use crate::stored_events::EventOracle;
use crate::world::{Simulation, World};

const NODES: usize = 3;
/// A Raft id modulo this is the number of the node that created it.
const MAX_NODES: u64 = 256;
/// How far the time that clients are shown may be from the leader's wall clock.
const WALL_CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// The workload's channels: three general queues, one with a single consumer, one for dead letters, one that is purged,
/// deleted and recreated, and one with at-most-once consumers, which may lose responses. Their default dead-letter queues
/// follow.
const CHANNELS: [&str; 2 * crate::oracle::DEFAULT_DEAD_LETTERS] = [
    "work-0",
    "work-1",
    "work-2",
    "solo",
    "dead",
    "scrap",
    "once",
    "work-0.dead",
    "work-1.dead",
    "work-2.dead",
    "solo.dead",
    "dead.dead",
    "scrap.dead",
    "once.dead",
];
const SINGLE_CONSUMER: ChannelNumber = 3;
const DEAD_LETTERS: ChannelNumber = 4;
const SCRATCH: ChannelNumber = 5;
const AT_MOST_ONCE: ChannelNumber = 6;

/// Thresholds that are small enough for segment rollovers, snapshots, purges and removals to happen during a run.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    segment: u64,
    tail: u64,
    snapshot: u64,
    keep: u64,
    index: u64,
}

impl Sizes {
    fn draw(random: &Random) -> Self {
        Self {
            segment: 32 * 1024 + random.below(256 * 1024),
            tail: 16 * 1024 + random.below(256 * 1024),
            snapshot: 32 * 1024 + random.below(512 * 1024),
            keep: 16 * 1024 + random.below(256 * 1024),
            // Most clusters get less memory for the index than they need.
            index: if random.below(4) == 0 { 128 << 20 } else { random.below(8 * 1024) },
        }
    }
}

/// A running node and its runtime.
#[derive(Clone)]
pub(crate) struct Running {
    node: Arc<Node>,
    management: Management,
    kafka: Kafka,
    amqp: Option<Arc<kubemq_port_amqp::Server>>,
    runtime: Runtime,
    /// Set once the node has concluded that it cannot continue on its data directory.
    verdict: Arc<OnceLock<Verdict>>,
}

impl Running {
    /// Opens a Kafka connection without restrictions.
    fn kafka_session(&self, client_id: &str) -> KafkaSession {
        self.kafka.session(&self.node.session(), client_id)
    }

    /// Returns the leader known to this node, whose number is `node`, or the node itself if it knows no leader.
    fn leadership(&self, node: usize) -> Leadership {
        let status = self.node.raft().status();
        let node = status.leader.and_then(|leader| usize::try_from(leader % MAX_NODES).ok()).unwrap_or(node);
        Leadership { node, term: status.term }
    }
}

struct Nodes {
    sizes: Sizes,
    /// The channel rules in each node's configuration file.
    rules: Vec<Rule>,
    /// The age from which stored events are packed.
    pack_after: Duration,
    /// The disk space that sends must leave free, or 0.
    reserve_bytes: u64,
    /// Where the nodes offload events and keep backups.
    bucket: Option<BucketSetup>,
    /// Whether the nodes have the AMQP port.
    serves_amqp: bool,
    /// How the operator starts each node. A node without an entry is bootstrapped with fixed ids.
    launches: Mutex<BTreeMap<usize, Launch>>,
}

impl Nodes {
    fn new(sizes: Sizes) -> Self {
        Self {
            sizes,
            rules: Vec::new(),
            pack_after: DEFAULT_PACK_AFTER,
            reserve_bytes: 0,
            bucket: None,
            serves_amqp: false,
            launches: Mutex::default(),
        }
    }
}

struct Peer(kubemq_node::Endpoint, Option<Membership>);

#[async_trait]
impl Endpoint for Peer {
    async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.0.call(call, request).await
    }

    fn open(&self, channel: StreamKind, requests: Replies) -> Replies {
        self.0.stream(channel, requests)
    }

    fn membership(&self) -> Option<&Membership> {
        self.1.as_ref()
    }
}

impl Program for Nodes {
    type Running = Running;

    fn boot(&self, boot: Boot) -> BoxFuture<'static, Result<Running, String>> {
        let (sizes, rules, launch) = (self.sizes, self.rules.clone(), self.launches.lock().get(&boot.node).cloned());
        let pack_after = Some(self.pack_after);
        let reserve_bytes = self.reserve_bytes;
        let bucket = self.bucket.clone();
        let amqp = self.serves_amqp.then(|| AmqpPort::new(None));
        Box::pin(async move {
            let (node, joins) = (boot.node, boot.joins);
            let member = |node| (node as u64, Member { address: address(node) });
            let mut raft = kubemq_raft::Options::new(node as u64);
            raft.snapshot_bytes = sizes.snapshot;
            raft.retention_bytes = sizes.keep;
            raft.snapshot_idle = Duration::from_secs(5);
            let log = kubemq_storage::log::Options {
                segment_bytes: sizes.segment,
                tail_cache_bytes: sizes.tail,
                reserve_bytes,
                ..Default::default()
            };
            let mut options = Options {
                id: Some(node as u64),
                formation: if joins {
                    Formation::Join
                } else {
                    Formation::Bootstrap((1..=NODES).map(member).collect::<BTreeMap<_, _>>())
                },
                log,
                raft,
                // Small enough that some responses are full before they hold the requested number of messages.
                queue: QueueLimits { max_response_bytes: 400_000, ..QueueLimits::default() },
                retention: events::retention(),
                index_goal_bytes: sizes.index,
                pack_after,
                rules,
                routing: Routing::enabled(None),
                ..Options::new("data")
            };
            let management = bucket.map(|bucket| bucket.configure(node, &mut options)).unwrap_or_default();
            let peers = match launch {
                Some(launch) => launch.configure(&boot, &mut options).await?,
                None => boot.network.peers(&boot.incarnation),
            };
            let Boot { runtime, disk, .. } = boot;
            let index = IndexWriter::start(|| Ok((MemoryIndex::new(), OpenOutcome::Fresh)), &runtime);
            let interfaces = NodeResources { runtime: runtime.clone(), disk: Arc::new(disk), peers, index };
            let node = start_node(options, management, amqp.as_ref(), interfaces).await;
            let (node, management, kafka) = node.map_err(|error| kubemq_runtime::chain(&error).to_string())?;
            let verdict = Arc::new(OnceLock::new());
            if let Some(membership) = node.membership().cloned() {
                let verdict = Arc::clone(&verdict);
                let supervising = async move { verdict.set(membership.supervise().await).is_ok() };
                drop(runtime.tasks.spawn("membership", OnFailure::StopNode, supervising));
            }
            let amqp = amqp.and_then(|port| amqp::server(&port, &runtime));
            Ok(Running { node: Arc::new(node), management, kafka, amqp, runtime, verdict })
        })
    }

    fn endpoint(running: &Running) -> Arc<dyn Endpoint> {
        Arc::new(Peer(running.node.endpoint().clone(), running.node.membership().cloned()))
    }

    fn raft(running: &Running) -> &kubemq_raft::Node {
        running.node.raft()
    }

    fn synced(running: &Running) -> u64 {
        running.node.log().state().synced_index
    }

    fn stopped(running: &Running) -> BoxFuture<'static, String> {
        let (log, tasks) = (running.node.log().clone(), running.runtime.tasks.clone());
        let raft = running.node.raft().clone();
        Box::pin(async move {
            let mut failure = log.failure();
            tokio::select! {
                biased;
                name = tasks.failure() => format!("task {name} failed: {:?}", raft.status().failure),
                _ = failure.wait_for(Option::is_some) => "the log failed".to_owned(),
            }
        })
    }
}

/// Starts a node with its protocols and its management layer, as the server does.
async fn start_node(
    options: Options,
    management: kubemq_management::Options,
    amqp: Option<&AmqpPort>,
    resources: NodeResources,
) -> Result<(Node, Management, Kafka), StartError> {
    let mut node = Node::open_with(kubemq_raft::start_on::<SimRuntime>, options, resources).await?;
    kubemq_port_kubemq::api::attach(&mut node);
    let kafka = Kafka::attach(&mut node);
    if let Some(amqp) = amqp {
        amqp.attach(&mut node);
    }
    let (node, management) = Management::start(node, management).await?;

    Ok((node, management, kafka))
}

/// The state shared by the scenario's tasks.
#[derive(Clone)]
struct Scenario {
    cluster: Cluster<Nodes>,
    oracle: Arc<Mutex<Oracle>>,
    event_oracle: Arc<Mutex<EventOracle>>,
    planted_bug: PlantedBug,
}

impl Scenario {
    fn new(cluster: Cluster<Nodes>, planted_bug: PlantedBug) -> Self {
        let mut event_oracle = EventOracle::default();
        event_oracle.set_retention(events::TRAIL, events::RETAINED_EVENTS);
        let event_oracle = Arc::new(Mutex::new(event_oracle));
        Self { cluster, oracle: Arc::default(), event_oracle, planted_bug }
    }

    /// Runs `work` as the root task, with the checks of each instant. It returns a summary for the report.
    fn run(
        &self,
        mut simulation: Simulation,
        sizes: Sizes,
        work: BoxFuture<'static, Result<String, String>>,
    ) -> RunReport {
        let inspected = self.clone();
        simulation.at_each_instant(move || inspected.check_instant());

        let result = simulation.run(work);

        let summary = if let Ok(Ok(summary)) = &result { summary.as_str() } else { "" };
        let stats = format!("{summary}, {}, {sizes:?}", self.cluster.summary());
        self.cluster.finish(simulation, result.map(|outcome| outcome.map(drop)), stats)
    }

    fn check_instant(&self) -> Result<(), String> {
        self.cluster.check_instant()?;
        if self.cluster.take_cold_start() {
            self.oracle.lock().cold_start(wall_clock_error(self.cluster.world()));
        }
        Ok(())
    }

    fn check(&self, result: Result<(), String>) {
        if let Err(reason) = result {
            self.cluster.world().fail(reason);
        }
    }
}

/// Runs `work` on the cluster that `nodes` configures. It may take `time_after_faults` longer than the faults.
fn run_workload<F: Future<Output = Result<String, String>> + Send + 'static>(
    config: &RunConfig,
    time_after_faults: Duration,
    nodes: impl FnOnce(Sizes) -> Nodes,
    work: impl FnOnce(Scenario, FaultPlan) -> F,
) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + time_after_faults;
    let simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let sizes = Sizes::draw(&simulation.world().random("sizes"));
    let scenario = Scenario::new(Cluster::new(&simulation, NODES, nodes(sizes)), config.planted_bug);

    scenario.run(simulation, sizes, Box::pin(work(scenario.clone(), plan)))
}

/// Returns the maximum error, in nanoseconds, of an interval measured between two wall clock readings on any nodes.
fn wall_clock_error(world: &World) -> u64 {
    let drift = world.now() / 1_000_000 * 2 * MAX_DRIFT_PPM;
    u64::try_from((world.wall_steps() + WALL_CLOCK_TOLERANCE).as_nanos()).unwrap_or(0) + drift
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 15 * CONVERGENCE_TIMEOUT;
    let mut simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let world = simulation.world();
    let sizes = Sizes::draw(&world.random("sizes"));
    let cluster = Cluster::new(&simulation, NODES, Nodes::new(sizes));
    let scenario = Scenario::new(cluster, config.planted_bug);
    let inspected = scenario.clone();
    simulation.at_each_instant(move || inspected.check_instant());
    let (root, seconds) = (scenario.clone(), config.seconds);
    let result = simulation.run(async move {
        let cluster = &root.cluster;
        for node in cluster.nodes() {
            cluster.set_disk(node, |faults| faults.lying_sync = root.planted_bug == PlantedBug::AckBeforeSync);
            cluster.start(node);
        }
        let until = cluster.world().now() + seconds * 1_000_000_000;
        let tasks = cluster.world().runtime(cluster.harness()).tasks;
        let clients = clients::all(&root, until);
        let clients: Vec<_> =
            clients.into_iter().map(|client| tasks.spawn("client", OnFailure::StopNode, client)).collect();
        let available_time = inject_faults(cluster.clone(), plan).await;
        root.check_progress(available_time)?;
        for client in clients {
            client.await.ok();
        }
        end_faults(cluster);
        cluster.wait_for_membership().await?;
        root.check_final_state().await?;

        let write = |node| root.try_store(node, "progress", 10, Duration::from_secs(30));
        check_majority_progress(cluster, write).await?;
        check_progress_under_cuts(cluster, write).await
    });
    let stats = scenario.oracle.lock().stats;
    let events = scenario.event_oracle.lock().stats;
    let stats = format!("{stats:?}, events {events:?}, {}, {sizes:?}", scenario.cluster.summary());
    let mut excuses = scenario.oracle.lock().excuses.clone();
    excuses.add(&scenario.event_oracle.lock().excuses);
    RunReport { excuses, ..scenario.cluster.finish(simulation, result, stats) }
}
