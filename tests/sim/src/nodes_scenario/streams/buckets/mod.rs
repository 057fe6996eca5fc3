//! The scenario in which the topics of `streams` are offloaded and backed up to a bucket that fails.
//!
//! While the faults last, a restored node runs beside the cluster. Then the bucket has a long `outage`. At the end all
//! disks are lost, and the cluster returns from the bucket (`restores`). Throughout, all kept `backups` must restore.

mod backups;
mod outage;
mod restores;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, try_join};
use kubemq_maintenance::OffloadOptions;
use kubemq_management::backup::BackupSchedule;
use kubemq_node::Options;
use kubemq_policy::rules::Rule;
use kubemq_replica::bucket::{BucketOptions, DEFAULT_DELETE_DELAY};
use kubemq_replica::reads::ChunkCacheOptions;
use kubemq_runtime::Random;
use parking_lot::Mutex;

use super::model::Cleanup;
use super::readers::read_state;
use super::{PACK_AFTER, Stream, StreamClient};
use crate::bucket::{BucketFault, Health, KEPT_BACKUPS, Listing, SimBucket};
use crate::cluster::{CONVERGENCE_TIMEOUT, Cluster};
use crate::faults::FaultPlan;
use crate::nodes_scenario::{NODES, Nodes, Scenario, Sizes};
use crate::run::{RunConfig, RunReport};
use crate::world::{Simulation, World};

/// The topic that only `DeleteRecords` trims.
const ARCHIVE: &str = "archive";
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const BACKUP_INTERVAL: Duration = Duration::from_secs(4);
const DELETE_DELAY: Duration = Duration::from_secs(2);
/// It is longer than a node stalls, as the real timeout is.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The member whose `backup.keep` is too low by mistake.
const MISCONFIGURED_NODE: usize = 2;
/// A clone that has the same mistake, and runs for less than its `bucket.deleteDelay`.
const LONE_CLONE_NODE: usize = 104;

/// The bucket of the nodes, with sizes that give many objects, chunks and evictions in one run.
#[derive(Clone)]
pub(in crate::nodes_scenario) struct BucketSetup {
    bucket: SimBucket,
    max_object_bytes: u64,
    chunk_bytes: u64,
    cached_chunks: u64,
}

impl BucketSetup {
    fn draw(bucket: SimBucket, random: &Random) -> Self {
        Self {
            bucket,
            max_object_bytes: 16_000 + random.below(100_000),
            chunk_bytes: 2_000 + random.below(16_000),
            cached_chunks: 8 + random.below(56),
        }
    }

    /// Completes the options of a starting node, and returns those of its management layer.
    pub(in crate::nodes_scenario) fn configure(
        &self,
        node: usize,
        options: &mut Options,
    ) -> kubemq_management::Options {
        options.bucket = Some(BucketOptions {
            delete_delay: if node == LONE_CLONE_NODE { DEFAULT_DELETE_DELAY } else { DELETE_DELAY },
            check_interval: CHECK_INTERVAL,
            token_interval: Duration::from_secs(3),
            request_timeout: Duration::from_secs(3),
            ..BucketOptions::new("sim://bucket", self.bucket.connect(node))
        });
        options.retention.offload_after = Some(PACK_AFTER);
        options.offloading = OffloadOptions {
            min_object_bytes: 1_000,
            max_object_bytes: self.max_object_bytes,
            max_rewrite_bytes: self.max_object_bytes / 8,
            upload_timeout: UPLOAD_TIMEOUT,
            check_interval: CHECK_INTERVAL,
        };
        options.chunk_cache = ChunkCacheOptions {
            chunk_bytes: self.chunk_bytes,
            capacity_bytes: Some(self.cached_chunks * self.chunk_bytes),
        };

        let keep = if matches!(node, MISCONFIGURED_NODE | LONE_CLONE_NODE) { 1 } else { KEPT_BACKUPS };
        let backups = BackupSchedule { interval: Some(BACKUP_INTERVAL), keep, piece_bytes: 64 << 10 };
        kubemq_management::Options { backups, ..kubemq_management::Options::default() }
    }
}

/// The state shared by the scenario's tasks.
#[derive(Clone)]
struct Deployment {
    /// The original cluster.
    scenario: Scenario,
    /// The cluster whose objects must stay.
    owner: Arc<Mutex<Cluster<Nodes>>>,
    bucket: SimBucket,
    streams: Vec<Arc<Stream>>,
    archive: Arc<Stream>,
    random: Random,
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 20 * CONVERGENCE_TIMEOUT;
    let mut simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let random = simulation.world().random("buckets");
    let sizes = Sizes::draw(&random);
    let bucket = SimBucket::new(&simulation, config.planted_bug);

    let archive = Stream::new(ARCHIVE, Cleanup::MaxEvents(1_000_000));
    let mut streams = Stream::draw_all(&random);
    streams.retain(|stream| stream.cleanup != Cleanup::CompactByTag);
    streams.push(Arc::clone(&archive));
    let rules: serde_json::Result<Vec<Rule>> = streams.iter().filter_map(|stream| stream.rule()).collect();

    let nodes = Nodes {
        rules: rules.as_ref().cloned().unwrap_or_default(),
        pack_after: PACK_AFTER,
        bucket: Some(BucketSetup::draw(bucket.clone(), &random)),
        ..Nodes::new(sizes)
    };
    let cluster = Cluster::new(&simulation, NODES, nodes);
    let deployment = Deployment {
        scenario: Scenario::new(cluster.clone(), config.planted_bug),
        owner: Arc::new(Mutex::new(cluster.clone())),
        bucket: bucket.clone(),
        streams,
        archive,
        random,
    };

    let inspected = deployment.clone();
    simulation.at_each_instant(move || inspected.check_instant());
    let result = simulation.run(async move {
        rules.map_err(|error| format!("the rules are invalid: {error}"))?;
        tokio::select! {
            biased;
            result = Box::pin(deployment.watch_backups()) => result,
            result = Box::pin(deployment.work(plan)) => result,
        }
    });

    let stats = format!("{:?}, {}, {sizes:?}", bucket.ledger().stats, cluster.summary());
    cluster.finish(simulation, result, stats)
}

impl Deployment {
    fn world(&self) -> &World {
        self.scenario.cluster.world()
    }

    /// Returns a client of a topic that never runs out of time.
    fn client(&self, cluster: &Cluster<Nodes>, stream: &Arc<Stream>) -> StreamClient {
        let scenario = Scenario::new(cluster.clone(), self.scenario.planted_bug);
        StreamClient::new(&scenario, stream, self.random.u64(), u64::MAX)
    }

    fn check_instant(&self) -> Result<(), String> {
        self.scenario.check_instant()?;
        let owner = self.owner.lock();

        for running in owner.nodes().into_iter().filter_map(|node| owner.running(node)) {
            read_state(&running, |state| self.bucket.ledger().observe(state))?;
        }
        Ok(())
    }

    async fn work(&self, plan: FaultPlan) -> Result<(), String> {
        let until = self.world().now() + plan.seconds * 1_000_000_000;
        let clients = Box::pin(super::work(self.scenario.clone(), plan, self.streams.clone()));
        let faults = async { join(self.inject_bucket_faults(until), Box::pin(self.run_drill(until))).await.1 };
        try_join(clients, faults).await?;

        Box::pin(self.check_outage()).await.map_err(|reason| format!("in an outage of the bucket: {reason}"))?;
        for stream in self.streams.iter().filter(|stream| stream.cleanup.compacts()) {
            if self
                .client(&self.scenario.cluster, stream)
                .read_topic(|channel| channel.packs().offloaded_bytes())
                .await?
                > 0
            {
                return Err(format!("the compacted topic {} was offloaded", stream.name));
            }
        }

        self.wait_until("old backups do not expire", || self.kept_backups().len() <= KEPT_BACKUPS).await?;
        self.bucket.ledger().check_no_orphans()?;
        Box::pin(self.lose_all_disks()).await.map_err(|reason| format!("after the loss of all disks: {reason}"))
    }

    async fn inject_bucket_faults(&self, until: u64) {
        let mut earlier = self.contents();

        while self.world().now() < until {
            let outdated = std::mem::replace(&mut earlier, self.contents());
            self.bucket.set_listing(match self.random.below(6) {
                0 => Listing::Short,
                1 => Listing::Empty,
                2 => Listing::Late(outdated),
                _ => Listing::Exact,
            });
            self.bucket.set_full(self.random.below(8) == 0);
            self.bucket.set_health(match self.random.below(6) {
                0 => Health::Outage(BucketFault::draw(&self.random)),
                1 => Health::Healthy,
                _ => Health::Flaky(1 + self.random.below(15)),
            });
            self.world().sleep(Duration::from_millis(100 + self.random.below(3_000))).await;
        }

        self.bucket.set_health(Health::Healthy);
        self.bucket.set_listing(Listing::Exact);
        self.bucket.set_full(false);
    }

    /// Waits until a condition holds, and otherwise fails with the problem.
    async fn wait_until(&self, problem: &str, holds: impl Fn() -> bool) -> Result<(), String> {
        let deadline = self.world().now() + 2 * CONVERGENCE_TIMEOUT.as_secs() * 1_000_000_000;

        while !holds() {
            if self.world().now() > deadline {
                return Err(problem.to_owned());
            }
            self.world().sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
