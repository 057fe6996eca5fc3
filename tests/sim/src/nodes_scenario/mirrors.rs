//! The scenario in which several copiers fill one mirror at once, at any nodes, until an operator ends it.
//!
//! Every fetch must have exactly the source's records among the offsets that it covers. No acknowledged copy may be lost,
//! and none may be stored after the cutover.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use kubemq_formats::topics::config::{ConfigChange, MIRROR};
use kubemq_port_kafka::KafkaSession;
use kubemq_port_kafka::types::{
    CopyBatch, ErrorCode, FetchPartition, FetchRequest, FetchedPartition, Isolation, KafkaResult, NewTopic,
    OffsetQuery, TopicPartition,
};
use kubemq_proto::kafka::Record;
use kubemq_runtime::{OnFailure, Random};

use super::batches::only_partition;
use super::clients::{CLIENT, Client};
use super::kafka::is_retriable;
use super::{Nodes, Scenario, run_workload};
use crate::cluster::CONVERGENCE_TIMEOUT;
use crate::faults::{FaultPlan, end_faults, inject_faults};
use crate::run::{PlantedBug, RunConfig, RunReport};

const TOPIC: &str = "orders";
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// More than the copiers take from a partition.
const SOURCE_RECORDS_PER_SECOND: u64 = 1_000;

/// One partition of the source.
struct Source {
    at: TopicPartition,
    start: i64,
    offsets: Vec<i64>,
    /// The highest end that a copier was told.
    acknowledged: AtomicI64,
}

impl Source {
    fn draw(random: &Random, partition: i32, count: u64) -> Self {
        let start = (random.below(2) << 35) as i64;
        let mut offsets = Vec::new();
        let mut next = start;
        for _ in 0..count {
            next += match random.below(200) {
                0 => random.below(1 << 34) as i64,
                1..20 => random.below(2_000) as i64,
                _ => 0,
            };
            offsets.push(next);
            next += 1;
        }

        let at = TopicPartition { topic: TOPIC.to_owned(), partition };
        Self { at, start, offsets, acknowledged: AtomicI64::new(0) }
    }

    fn offsets_from(&self, from: i64) -> &[i64] {
        &self.offsets[self.offsets.partition_point(|offset| *offset < from)..]
    }

    fn records(&self, offsets: Range<i64>) -> Vec<Record> {
        let record = |offset: &i64| Record {
            offset: *offset,
            timestamp: offset % 1_000,
            value: Some(format!("{}:{offset:0100}", self.at.partition).into()),
            ..Record::default()
        };

        self.offsets_from(offsets.start).iter().take_while(|offset| **offset < offsets.end).map(record).collect()
    }

    /// Returns a batch of about `count` records. It may end inside a gap.
    fn batch(&self, from: i64, count: usize) -> CopyBatch {
        let next = self.offsets_from(from).get(count).map_or(from, |offset| offset - 1).max(from).max(self.start);

        CopyBatch { to: self.at.clone(), from, records: self.records(from..next), next, log_start: self.start }
    }

    fn check(&self, from: i64, fetched: &FetchedPartition) -> Result<(), String> {
        if fetched.records != self.records(from..fetched.next_offset) {
            return Err(format!("{:?} differs from its source in {from}..{}", self.at, fetched.next_offset));
        }
        if fetched.high_watermark > 0 && fetched.log_start_offset != self.start {
            return Err(format!("{:?} starts at {}, not at {}", self.at, fetched.log_start_offset, self.start));
        }
        Ok(())
    }
}

/// Returns consecutive batches, of which some are lost.
fn pipeline(client: &Client, source: &Source, end: i64) -> Vec<CopyBatch> {
    let mut batches = Vec::new();
    let mut from = end;

    for _ in 0..3 {
        let mut batch = source.batch(from, client.below(40));
        from = batch.next;
        if client.scenario.planted_bug == PlantedBug::UnchainedCopy {
            batch.from = 0;
        }
        if client.below(8) > 0 {
            batches.push(batch);
        }
    }
    batches
}

/// Copies a partition until the mirror has ended.
async fn keep_copying(client: Client, source: Arc<Source>) -> Result<(), String> {
    loop {
        let end = match client.until_done(|kafka| async move { kafka.mirror().ends(TOPIC).await }).await {
            Ok(ends) => ends[source.at.partition as usize],
            Err(error) if error.code == ErrorCode::PolicyViolation => return Ok(()),
            Err(error) => return Err(format!("reading the ends failed with {error:?}")),
        };

        // The other copier may move on meanwhile.
        client.sleep_up_to(300).await;
        let batches = pipeline(&client, &source, end);
        let sending = client
            .scenario
            .cluster
            .call(client.node(), CALL_TIMEOUT, |running| send(running.kafka_session(CLIENT), batches));

        for result in sending.await.unwrap_or_default() {
            match result {
                Ok(end) => {
                    source.acknowledged.fetch_max(end, Ordering::Relaxed);
                }
                Err(error) if error.code == ErrorCode::PolicyViolation => return Ok(()),
                Err(error) if is_retriable(&error) || error.code == ErrorCode::OutOfOrderSequenceNumber => {}
                Err(error) => return Err(format!("a copy failed with {error:?}")),
            }
        }
    }
}

async fn send(kafka: KafkaSession, batches: Vec<CopyBatch>) -> Vec<KafkaResult<i64>> {
    let mut pending = Vec::new();
    for batch in batches {
        pending.push(kafka.mirror().copy(batch).await);
    }

    join_all(pending).await
}

/// Fetches from offsets that were acknowledged: those of records, and those in gaps.
async fn keep_fetching(client: Client, source: Arc<Source>) -> Result<(), String> {
    while client.is_running() {
        client.sleep_up_to(300).await;
        let end = source.acknowledged.load(Ordering::Relaxed);
        let copied = source.offsets.partition_point(|offset| *offset < end);
        if copied == 0 {
            continue;
        }

        let from = end.min(source.offsets[client.below(copied as u64)] + client.below(10) as i64);
        let fetched = client.until_done(|kafka| fetch(kafka, source.at.clone(), from)).await;
        source.check(from, &fetched.map_err(|error| format!("a fetch from {from} failed with {error:?}"))?)?;
    }
    Ok(())
}

async fn fetch(kafka: KafkaSession, from: TopicPartition, offset: i64) -> KafkaResult<FetchedPartition> {
    let max_bytes = 32 << 10;
    let partitions = vec![FetchPartition { from, offset, max_bytes, known_epoch: None }];
    let request = FetchRequest { partitions, max_bytes, ..FetchRequest::default() };

    only_partition(kafka.reader().fetch(&request).await)
}

/// Ends the mirror after a while. Returns the end of each partition.
async fn cut_over(client: Client, sources: Vec<Arc<Source>>, after: Duration) -> KafkaResult<Vec<i64>> {
    client.scenario.cluster.world().sleep(after).await;
    while sources.iter().any(|source| source.acknowledged.load(Ordering::Relaxed) <= source.offsets[0]) {
        client.sleep_up_to(100).await;
    }

    let end = |kafka: KafkaSession| async move {
        let changes = [(MIRROR.to_owned(), ConfigChange::Set("false".to_owned()))];
        kafka.admin().alter_topic_config(TOPIC, &changes, false).await
    };
    client.until_done(end).await?;

    let mut ends = Vec::new();
    for source in &sources {
        let latest = |kafka: KafkaSession| {
            let query = [(source.at.clone(), OffsetQuery::Latest)];
            async move { kafka.reader().list_offsets(&query, Isolation::default()).await.remove(0) }
        };
        ends.push(client.until_done(latest).await?.offset);
    }
    Ok(ends)
}

/// Reads a whole partition at a node, given its end at the cutover.
async fn check_log(scenario: &Scenario, node: usize, source: &Source, end: i64) -> Result<(), String> {
    if source.acknowledged.load(Ordering::Relaxed) > end {
        return Err(format!("{:?} ended at {end}, before a copy that was acknowledged", source.at));
    }

    let mut offset = source.start;
    while offset < end {
        let fetching = scenario
            .cluster
            .call(node, CALL_TIMEOUT, |running| fetch(running.kafka_session(CLIENT), source.at.clone(), offset));
        let fetched = fetching.await.ok_or("a node did not respond")?.map_err(|error| error.to_string())?;

        source.check(offset, &fetched)?;
        if fetched.high_watermark != end {
            return Err(format!("{:?} moved from {end} to {} after the cutover", source.at, fetched.high_watermark));
        }
        if fetched.next_offset == offset {
            return Err(format!("a consumer of {:?} is stuck at {offset}", source.at));
        }
        offset = fetched.next_offset;
    }
    Ok(())
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let nodes = |sizes| Nodes { pack_after: Duration::from_secs(1), ..Nodes::new(sizes) };

    run_workload(config, 8 * CONVERGENCE_TIMEOUT, nodes, work)
}

/// Creates the mirror, and returns the partitions of its source.
async fn create(admin: &Client, seconds: u64) -> Result<Vec<Arc<Source>>, String> {
    let partitions = 1 + admin.below(2) as i32;
    let create = move |kafka: KafkaSession| async move {
        let config = vec![(MIRROR.to_owned(), "true".to_owned())];
        kafka.admin().create_topic(&NewTopic { name: TOPIC.to_owned(), partitions, config }, false).await
    };
    // After an unknown outcome, the next attempt is rejected.
    if let Err(error) = admin.until_done(create).await
        && error.code != ErrorCode::TopicAlreadyExists
    {
        return Err(format!("creating the mirror failed with {error:?}"));
    }

    let count = (1 + seconds) * SOURCE_RECORDS_PER_SECOND;
    Ok((0..partitions).map(|partition| Arc::new(Source::draw(&admin.rng, partition, count))).collect())
}

/// Runs the clients under faults, and then the final checks. Returns a summary of the work done.
async fn work(scenario: Scenario, plan: FaultPlan) -> Result<String, String> {
    let cluster = &scenario.cluster;
    let world = cluster.world();
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));
    let admin = Client::new(&scenario, "admin", 1, u64::MAX);
    let sources = Box::pin(create(&admin, plan.seconds)).await?;

    let until = world.now() + plan.seconds * 1_000_000_000;
    let mut clients: Vec<BoxFuture<'static, Result<(), String>>> = Vec::new();
    for (number, source) in (1..).zip(&sources) {
        let client = |role: &str| Client::new(&scenario, role, number, until);
        clients.push(Box::pin(keep_copying(client("copier"), Arc::clone(source))));
        clients.push(Box::pin(keep_copying(client("other copier"), Arc::clone(source))));
        clients.push(Box::pin(keep_fetching(client("reader"), Arc::clone(source))));
    }

    let tasks = world.runtime(cluster.harness()).tasks;
    let clients = tasks.spawn("clients", OnFailure::StopNode, join_all(clients));
    let cutover = cut_over(admin, sources.clone(), Duration::from_millis(800 * plan.seconds));
    let cutover = tasks.spawn("cutover", OnFailure::StopNode, Box::pin(cutover));
    inject_faults(cluster.clone(), plan).await;
    end_faults(cluster);
    cluster.wait_for_membership().await?;

    for result in clients.await.map_err(|_| "the clients did not finish")? {
        result?;
    }
    let ends = cutover.await.map_err(|_| "the cutover did not finish")?.map_err(|error| error.to_string())?;

    cluster.wait_until_converged().await?;
    let mut records = 0;
    for (source, end) in sources.iter().zip(ends) {
        for node in cluster.nodes() {
            Box::pin(check_log(&scenario, node, source, end)).await?;
        }
        records += source.offsets.len() - source.offsets_from(end).len();
    }

    cluster.wait_until_converged().await?;
    scenario.check_equal()?;
    Ok(format!("{records} records in {} partitions", sources.len()))
}
