//! The scenario in which Kafka clients use any node while the leader keeps changing, and the topic gains a partition.
//!
//! `producers` retry until each batch is acknowledged, and `members` consume in groups. In the end every node must
//! hold each record once, in the order of its producer, and at the offset that clients saw.

mod members;
mod producers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use kubemq_port_kafka::KafkaSession;
use kubemq_port_kafka::types::{
    ErrorCode, FetchPartition, FetchRequest, FetchedPartition, KafkaError, KafkaResult, NewTopic, TopicPartition,
};
use kubemq_runtime::OnFailure;
use parking_lot::Mutex;

use super::clients::{CLIENT, Client};
use super::{Nodes, Scenario, run_workload};
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::faults::{FaultPlan, end_faults, inject_faults};
use crate::nodes_scenario::batches::only_partition;
use crate::run::{RunConfig, RunReport};

const TOPIC: &str = "orders";
/// The topic starts with one or two partitions, and grows to this many.
const PARTITIONS: i32 = 3;
/// How long a client waits for a response, unless it is one that gives up early.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);

/// A partition and an offset.
type Position = (i32, i64);

/// What the clients have observed.
#[derive(Default)]
struct History {
    /// The value that was acknowledged or fetched at each position.
    records: BTreeMap<Position, Bytes>,
    /// The values that native clients sent and the cluster confirmed.
    native: Vec<Bytes>,
    retries: u64,
    group: members::GroupHistory,
}

/// A client of the scenario.
#[derive(Clone)]
struct KafkaClient {
    client: Client,
    history: Arc<Mutex<History>>,
}

fn at(partition: i32) -> TopicPartition {
    TopicPartition { topic: TOPIC.to_owned(), partition }
}

/// Returns whether a client retries after this error without doing anything else.
pub(super) fn is_retriable(error: &KafkaError) -> bool {
    use ErrorCode::{
        CoordinatorLoadInProgress, CoordinatorNotAvailable, KafkaStorageError, LeaderNotAvailable, NotEnoughReplicas,
        NotLeaderOrFollower, RequestTimedOut,
    };
    let of_groups = [CoordinatorLoadInProgress, CoordinatorNotAvailable];
    of_groups.contains(&error.code)
        || [LeaderNotAvailable, NotLeaderOrFollower, NotEnoughReplicas, RequestTimedOut, KafkaStorageError]
            .contains(&error.code)
}

impl Client {
    /// Repeats a call at any nodes, each time on a new connection, until it has a response that a client would not
    /// retry.
    pub(super) async fn until_done<T, F>(&self, call: impl Fn(KafkaSession) -> F) -> KafkaResult<T>
    where
        T: Send + 'static,
        F: Future<Output = KafkaResult<T>> + Send + 'static,
    {
        let cluster = &self.scenario.cluster;

        loop {
            let calling = cluster.call(self.node(), CALL_TIMEOUT, |it| call(it.kafka_session(CLIENT)));
            match calling.await {
                Some(response) if !response.as_ref().is_err_and(is_retriable) => return response,
                _ => self.sleep_up_to(100).await,
            }
        }
    }
}

impl KafkaClient {
    fn fail(&self, reason: String) {
        self.client.scenario.cluster.world().fail(reason);
    }

    /// Makes a call on a new connection to `node`. Returns `None` if there was no response.
    async fn call_at<T, F>(&self, node: usize, timeout: Duration, call: impl FnOnce(KafkaSession) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.client.scenario.cluster.call(node, timeout, |running| call(running.kafka_session(CLIENT))).await
    }

    /// Makes a call at any node. Returns `None`, after a backoff, if the client should simply try again.
    async fn call<T, F>(&self, call: impl FnOnce(KafkaSession) -> F) -> Option<KafkaResult<T>>
    where
        T: Send + 'static,
        F: Future<Output = KafkaResult<T>> + Send + 'static,
    {
        let response = self.call_at(self.client.node(), CALL_TIMEOUT, call).await;
        let response = response.filter(|response| !response.as_ref().is_err_and(is_retriable));
        if response.is_none() {
            self.client.sleep_up_to(100).await;
        }
        response
    }

    /// Like [`KafkaClient::call`], for a call that has no other errors.
    async fn call_or_fail<T, F>(&self, what: &str, call: impl FnOnce(KafkaSession) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = KafkaResult<T>> + Send + 'static,
    {
        self.call(call).await?.map_err(|error| self.fail(format!("{what} failed with {error:?}"))).ok()
    }

    async fn partition_count(&self) -> Option<i32> {
        let topic =
            |kafka: KafkaSession| async move { kafka.metadata().topics(&[TOPIC.to_owned()], false).await.remove(0) };
        Some(self.call_or_fail("a metadata request", topic).await?.partitions)
    }

    /// Fetches from an offset that is known to exist, at any node, so "out of range" is a failure.
    async fn fetch(&self, (partition, offset): Position) -> Option<FetchedPartition> {
        let fetched = self.call_or_fail("a fetch", |kafka| fetch(kafka, (partition, offset))).await?;
        for (record, expected) in fetched.records.iter().zip(offset..) {
            if record.offset != expected {
                self.fail(format!("a fetch from partition {partition} has offset {} for {expected}", record.offset));
            }
            self.observe((partition, record.offset), record.value.clone().unwrap_or_default());
        }
        Some(fetched)
    }

    /// Records that a position holds a value.
    fn observe(&self, position: Position, value: Bytes) {
        let before = self.history.lock().records.insert(position, value.clone());
        if let Some(before) = before.filter(|before| *before != value) {
            self.fail(format!("{position:?} held {before:?}, and now holds {value:?}"));
        }
    }

    async fn add_partitions(self, seconds: u64) {
        self.client.sleep_up_to(500 * seconds).await;
        // After an unknown outcome, the next attempt is rejected.
        let grow = |kafka: KafkaSession| async move { kafka.admin().create_partitions(TOPIC, PARTITIONS, false).await };
        while self.call(grow).await.is_none() {}
    }

    /// Checks what `node` holds against the history.
    async fn check_log(&self, node: usize) -> Result<usize, String> {
        let mut log = BTreeMap::new();
        for partition in 0..PARTITIONS {
            let mut offset = 0;
            loop {
                let fetched = self.call_at(node, CALL_TIMEOUT, |kafka| fetch(kafka, (partition, offset))).await;
                let fetched = fetched.ok_or("a node did not respond")?.map_err(|error| error.to_string())?;
                log.extend(
                    fetched.records.into_iter().map(|it| ((partition, it.offset), it.value.unwrap_or_default())),
                );
                offset = fetched.next_offset;
                if offset == fetched.high_watermark {
                    break;
                }
            }
        }
        let mut values = BTreeSet::new();
        if let Some(value) = log.values().find(|value| !values.insert(*value)) {
            return Err(format!("{value:?} is stored twice"));
        }
        let history = self.history.lock();
        let moved = history.records.iter().find(|(position, value)| log.get(position) != Some(value));
        if let Some(value) = moved.map(|(_, value)| value).or(history.native.iter().find(|it| !values.contains(it))) {
            return Err(format!("{value:?} is lost at node {node}"));
        }
        producers::check_order(&log)?;
        let running = self.client.scenario.cluster.running(node).ok_or("a node is down")?;
        let events =
            running.node.gateway().state().read_local(|state| state.kafka().topic(TOPIC).map(|topic| topic.waiting()));
        if events != Some(log.len() as u64) {
            return Err(format!("the partitions have {} records, but their topic has {events:?}", log.len()));
        }
        Ok(log.len())
    }
}

async fn fetch(kafka: KafkaSession, (partition, offset): Position) -> KafkaResult<FetchedPartition> {
    let max_bytes = 64 << 10;
    let partitions = vec![FetchPartition { from: at(partition), offset, max_bytes, known_epoch: Some(0) }];
    let request = FetchRequest {
        partitions,
        max_wait: Duration::from_millis(50),
        min_bytes: 1,
        max_bytes,
        ..FetchRequest::default()
    };
    only_partition(kafka.reader().fetch(&request).await)
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    run_workload(config, 8 * CONVERGENCE_TIMEOUT, Nodes::new, work)
}

/// Runs the clients under faults, and then the final checks. Returns a summary of the work done.
async fn work(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let cluster = &scenario.cluster;
    let world = cluster.world();
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let history = Arc::<Mutex<History>>::default();
    let client = |role, number, until| KafkaClient {
        client: Client::new(&scenario, role, number, until),
        history: Arc::clone(&history),
    };
    let admin = client("admin", 1, u64::MAX);
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: 1 + i32::from(admin.client.rng.below(2) == 0),
        config: Vec::new(),
    };
    let create = |kafka: KafkaSession| {
        let topic = topic.clone();
        async move { kafka.admin().create_topic(&topic, false).await }
    };
    while admin.call(create).await.is_none() {}
    let steady = Box::pin(admin.join_steady_group()).await;

    let until = world.now() + plan.seconds * 1_000_000_000;
    let mut clients: Vec<BoxFuture<'static, ()>> = vec![
        Box::pin(admin.clone().add_partitions(plan.seconds)),
        Box::pin(client("native", 1, until).send_native_events()),
        Box::pin(client("steady", 1, until).stay_in_group(steady)),
    ];
    for number in 1..=3 {
        clients.push(Box::pin(client("producer", number, until).produce()));
        clients.push(Box::pin(client("member", number, until).consume_in_group()));
    }
    let clients = world.runtime(cluster.harness()).tasks.spawn("clients", OnFailure::StopNode, join_all(clients));
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    clients.await.map_err(|_| "the clients did not finish")?;
    // By then every request with an unknown outcome has been applied, or never will be.
    cluster.wait_until_converged().await?;
    world.sleep(CALL_TIMEOUT).await;
    Box::pin(client("member", 4, u64::MAX).consume_the_rest()).await;
    let mut records = 0;
    for node in cluster.nodes() {
        records = admin.check_log(node).await?;
    }
    let (retries, generations) = {
        let history = history.lock();
        (history.retries, history.group.check_all_consumed(records)?)
    };
    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    Ok(format!("{records} records, {retries} retried batches, {generations} generations"))
}
