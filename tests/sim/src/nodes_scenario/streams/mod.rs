//! The scenario in which the leader packs, compacts and trims topics under faults, while clients read them.
//!
//! Each topic has a `producer`, `readers`, and a `model` of all its events. One is compacted by key, one by a rule,
//! and one is only trimmed. The first and the last gain partitions.

pub mod buckets;
mod final_checks;
mod model;
mod producer;
mod readers;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kubemq_policy::rules::Rule;
use kubemq_port_kafka::types::TopicPartition;
use kubemq_runtime::{OnFailure, Random};
use parking_lot::Mutex;
use serde_json::json;

use self::model::{Cleanup, KEY_TAG, Model};
use super::clients::Client;
use super::{NODES, Nodes, Scenario, Sizes};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::run::{RunConfig, RunReport};
use crate::world::Simulation;

const PACK_AFTER: Duration = Duration::from_secs(1);
const MAX_PARTITIONS: usize = 3;
/// How long a client waits for a response.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// A topic, and what its clients know about it.
struct Stream {
    name: &'static str,
    cleanup: Cleanup,
    model: Mutex<Model>,
    group: Mutex<GroupHistory>,
    producer_id: OnceLock<i64>,
}

#[derive(Default)]
struct GroupHistory {
    delivered: BTreeSet<u64>,
    /// The highest offset that has been checked.
    checked: u64,
}

impl Stream {
    fn new(name: &'static str, cleanup: Cleanup) -> Arc<Self> {
        Arc::new(Self {
            name,
            cleanup,
            model: Mutex::new(Model::new(cleanup)),
            group: Mutex::default(),
            producer_id: OnceLock::new(),
        })
    }

    fn draw_all(random: &Random) -> Vec<Arc<Self>> {
        let retention = match random.below(2) {
            0 => Cleanup::MaxEvents(200 + random.below(600)),
            _ => Cleanup::MaxBytes(10_000 + random.below(30_000)),
        };

        [("table", Cleanup::CompactByKey), ("profiles", Cleanup::CompactByTag), ("journal", retention)]
            .map(|(name, cleanup)| Self::new(name, cleanup))
            .into()
    }

    fn rule(&self) -> Option<serde_json::Result<Rule>> {
        let (setting, value) = match self.cleanup {
            Cleanup::CompactByTag => ("compactBy", json!(format!("tags.{KEY_TAG}"))),
            Cleanup::MaxEvents(count) => ("maxMessages", json!(count)),
            Cleanup::CompactByKey | Cleanup::MaxBytes(_) => return None,
        };

        Some(serde_json::from_value(json!({"kind": "events_store", "pattern": self.name, setting: value})))
    }
}

/// A client of one topic.
#[derive(Clone)]
struct StreamClient {
    client: Client,
    stream: Arc<Stream>,
}

impl StreamClient {
    fn new(scenario: &Scenario, stream: &Arc<Stream>, number: u64, until: u64) -> Self {
        Self { client: Client::new(scenario, stream.name, number, until), stream: Arc::clone(stream) }
    }

    fn now(&self) -> u64 {
        self.client.scenario.cluster.world().now()
    }

    fn at(&self, partition: usize) -> TopicPartition {
        TopicPartition { topic: self.stream.name.to_owned(), partition: partition as i32 }
    }

    fn check(&self, result: Result<(), String>) {
        self.client.scenario.check(result.map_err(|reason| format!("{}: {reason}", self.stream.name)));
    }
}

/// Returns a plan that always has crashes, power cuts, partitions and resyncs. Wall clocks do not jump, because that may
/// shorten a tombstone's stay across a restart of all machines.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    use FaultKind::{Crash, IsolateLeader, Lag, PowerLoss, TransferLeader, WallJump};
    let plan = FaultPlan::draw(seed, seconds);
    let mut kinds = [Crash, PowerLoss, IsolateLeader, Lag, TransferLeader].repeat(2);
    kinds.extend(plan.kinds.iter().filter(|kind| **kind != WallJump));

    FaultPlan { kinds, max_gap_millis: 1_500 + plan.max_gap_millis / 2, ..plan }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 11 * CONVERGENCE_TIMEOUT;
    let simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let sizes = Sizes::draw(&simulation.world().random("sizes"));
    let streams = Stream::draw_all(&simulation.world().random("streams"));
    let rules: serde_json::Result<Vec<Rule>> = streams.iter().filter_map(|stream| stream.rule()).collect();

    let file_rules = rules.as_ref().cloned().unwrap_or_default();
    let nodes = Nodes { rules: file_rules, pack_after: PACK_AFTER, ..Nodes::new(sizes) };
    let scenario = Scenario::new(Cluster::new(&simulation, NODES, nodes), config.planted_bug);

    let work = Box::pin(work(scenario.clone(), plan, streams));
    let checked_work = async move {
        rules.map_err(|error| format!("the rules are invalid: {error}"))?;
        work.await
    };
    scenario.run(simulation, sizes, Box::pin(checked_work))
}

/// Returns the clients of a topic. Each fails the run as soon as it finds a fault.
fn clients_of(scenario: &Scenario, stream: &Arc<Stream>, until: u64) -> impl Iterator<Item = BoxFuture<'static, ()>> {
    let client = |number| StreamClient::new(scenario, stream, number, until);
    let clients: [BoxFuture<'static, Result<(), String>>; 7] = [
        Box::pin(client(1).produce()),
        Box::pin(client(2).keep_fetching(100)),
        Box::pin(client(3).keep_fetching(1_500)),
        Box::pin(client(4).keep_subscribing(false)),
        Box::pin(client(5).keep_subscribing(true)),
        Box::pin(client(6).keep_subscribing(true)),
        Box::pin(client(7).watch_group()),
    ];

    let checker = client(0);
    clients.into_iter().map(move |running| {
        let checker = checker.clone();
        Box::pin(async move { checker.check(running.await) }) as BoxFuture<'static, ()>
    })
}

/// Runs the clients under faults, and then the final checks. Returns a summary of the work done.
async fn work(scenario: Scenario, plan: FaultPlan, streams: Vec<Arc<Stream>>) -> Result<String, String> {
    let cluster = &scenario.cluster;
    let world = cluster.world();
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let admins: Vec<_> = streams.iter().map(|stream| StreamClient::new(&scenario, stream, 8, u64::MAX)).collect();
    for admin in &admins {
        admin.create().await?;
    }

    let until = world.now() + plan.seconds * 1_000_000_000;
    let tasks = world.runtime(cluster.harness()).tasks;
    let clients = streams.iter().flat_map(|stream| clients_of(&scenario, stream, until));
    let clients: Vec<_> = clients.map(|client| tasks.spawn("client", OnFailure::StopNode, client)).collect();
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    cluster.wait_for_membership().await?;
    join_all(clients).await;

    let mut summaries = Vec::new();
    for admin in &admins {
        let name = admin.stream.name;
        let summary = Box::pin(admin.check_final_state()).await.map_err(|reason| format!("{name}: {reason}"))?;
        summaries.push(format!("{name}: {summary}"));
    }
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    Ok(summaries.join("; "))
}
