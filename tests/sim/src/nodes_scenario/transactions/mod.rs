//! The scenario in which Kafka producers run transactions under faults, while the network delays and repeats their
//! requests.
//!
//! `writers` and `processors` are the applications. Each uses a transactional `producer`, which talks to the
//! cluster over a `link`. They and the `readers` report to the `model`, which judges by what readers get.

mod final_checks;
mod link;
mod model;
mod processors;
mod producer;
mod readers;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kubemq_port_kafka::types::{Isolation, TopicPartition};
use kubemq_runtime::OnFailure;
use parking_lot::Mutex;

use self::model::Model;
use super::clients::Client;
use super::{Nodes, Scenario, run_workload};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::{FaultPlan, end_faults, inject_faults};
use crate::run::{PlantedBug, RunConfig, RunReport};

/// The topic that the processors read.
const INPUT: &str = "input";
/// The topic that only the processors write.
const OUTPUT: &str = "output";
/// The topic whose oldest records are deleted now and then.
const JOURNAL: &str = "journal";
/// The topic that is compacted.
const TABLE: &str = "table";
const TOPICS: [&str; 4] = [INPUT, OUTPUT, JOURNAL, TABLE];
/// Each topic starts with one partition, and grows to this many.
const MAX_PARTITIONS: i32 = 3;

const PACK_AFTER: Duration = Duration::from_secs(1);
/// How long a client waits for a response, unless it gives up early.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Partition {
    topic: &'static str,
    number: i32,
}

impl Partition {
    fn at(self) -> TopicPartition {
        TopicPartition { topic: self.topic.to_owned(), partition: self.number }
    }
}

/// A client of the scenario.
#[derive(Clone)]
struct Actor {
    client: Client,
    model: Arc<Mutex<Model>>,
}

impl Actor {
    fn cluster(&self) -> &Cluster<Nodes> {
        &self.client.scenario.cluster
    }

    fn one_in(&self, count: u64) -> bool {
        self.client.rng.below(count) == 0
    }

    fn plants(&self, bug: PlantedBug) -> bool {
        self.client.scenario.planted_bug == bug
    }

    fn any_partition(&self, topics: &[&'static str]) -> Partition {
        let topic = topics[self.client.below(topics.len() as u64)];
        let count = self.model.lock().partition_count(topic);

        Partition { topic, number: self.client.rng.below(count.unsigned_abs().into()) as i32 }
    }
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let nodes = |sizes| Nodes { pack_after: PACK_AFTER, ..Nodes::new(sizes) };

    run_workload(config, 11 * CONVERGENCE_TIMEOUT, nodes, work)
}

/// Returns the clients that run during the faults.
fn clients(admin: &Actor, seconds: u64) -> Vec<BoxFuture<'static, Result<(), String>>> {
    let until = admin.cluster().world().now() + seconds * 1_000_000_000;
    let actor = |role, number| Actor {
        client: Client::new(&admin.client.scenario, role, number, until),
        model: Arc::clone(&admin.model),
    };

    let mut clients: Vec<BoxFuture<'static, Result<(), String>>> = vec![
        Box::pin(actor("plain producer", 1).produce_plainly()),
        Box::pin(actor("cleaner", 1).keep_deleting()),
        Box::pin(actor("writer", 3).write()),
        Box::pin(actor("rival", 1).take_over()),
        Box::pin(actor("uncommitted fetcher", 1).keep_fetching(Isolation::ReadUncommitted)),
    ];
    for number in 1..=2 {
        clients.push(Box::pin(actor("writer", number).write()));
        clients.push(Box::pin(actor("processor", number).process()));
        clients.push(Box::pin(actor("fetcher", number).keep_fetching(Isolation::ReadCommitted)));
        clients.push(Box::pin(actor("subscriber", number).keep_subscribing(false)));
        clients.push(Box::pin(actor("member", number).keep_subscribing(true)));
    }
    for (topic, number) in TOPICS.into_iter().zip(1..) {
        clients.push(Box::pin(actor("grower", number).grow(topic, seconds)));
    }
    clients
}

/// Runs the clients under faults, and then the final checks. Returns a summary of the work done.
async fn work(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let cluster = &scenario.cluster;
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let admin = Actor { client: Client::new(&scenario, "admin", 0, u64::MAX), model: Arc::default() };
    for topic in TOPICS {
        admin.create(topic).await?;
    }

    let tasks = cluster.world().runtime(cluster.harness()).tasks;
    let spawn = |client: BoxFuture<'static, Result<(), String>>| {
        let scenario = scenario.clone();
        tasks.spawn("client", OnFailure::StopNode, async move { scenario.check(client.await) })
    };
    let clients: Vec<_> = clients(&admin, plan.seconds).into_iter().map(spawn).collect();
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    cluster.wait_for_membership().await?;
    join_all(clients).await;

    let summary = Box::pin(admin.check_final_state()).await?;
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    Ok(summary)
}
