//! The scenario with only Raft and the log: three or five nodes whose state machine records what it applies, and clients
//! that write.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use kubemq_raft::network::{Call, PeerFrame, Replies, StreamKind};
use kubemq_raft::{
    Batch, CommittedEntry, Envelope, Member, Node, Origin, PeerError, ProposeError, RestoreError, Restorer,
    SnapshotSource, StateMachine, Store, Submit as _, TimeFile,
};
use kubemq_runtime::sync::oneshot;
use kubemq_runtime::{OnFailure, Random};
use kubemq_storage::fs::Disk;
use kubemq_storage::log::Log;
use kubemq_storage::snapshot::Snapshots;
use parking_lot::Mutex;

use self::record::{REFERENCED_WRITES, Record, RecordRestorer, RecordSnapshot, Write};
use crate::cluster::{Boot, CONVERGENCE_TIMEOUT, Cluster, Program};
use crate::cuts::check_progress_under_cuts;
use crate::faults::{FaultKind, FaultPlan, end_faults, inject_faults};
use crate::network::{Endpoint, address};
use crate::openraft_runtime::SimRuntime;
use crate::run::{PlantedBug, RunConfig, RunReport};
use crate::slowness::{Slowness, check_majority_progress};
use crate::world::{Fingerprint, Simulation, World, random};

mod record;

const CLIENTS: u64 = 4;
/// The state machine requests a snapshot once this many writes are not covered by a durable one.
const SNAPSHOT_THRESHOLD: usize = 400;
/// The slowest conditions during the faults. Clients must still get a response within their timeout.
const MAX_SLOWNESS: Slowness = Slowness { flush: Duration::from_millis(400), ..Slowness::WORST };

/// The entries that the nodes have applied, and the clients that wait for them.
#[derive(Default)]
struct Ledger {
    /// Per entry: its checksum and time on the first node that applied it, and that node.
    entries: BTreeMap<u64, (u64, u64, usize)>,
    /// The waiting clients, by node, incarnation and write number.
    waiting: BTreeMap<(usize, u64, u64), oneshot::Sender<Result<u64, ProposeError>>>,
    applied: u64,
    restored: u64,
}

struct Recorder {
    world: World,
    incarnation: Arc<crate::world::Incarnation>,
    ledger: Arc<Mutex<Ledger>>,
    record: Arc<Mutex<Record>>,
    planted_bug: PlantedBug,
}

fn checksum(time: u64, bytes: &[Bytes]) -> u64 {
    let mut fingerprint = Fingerprint::default();
    fingerprint.word(time);
    for bytes in bytes {
        fingerprint.bytes(bytes);
    }
    fingerprint.value()
}

impl Recorder {
    /// Records an applied entry. Fails if it conflicts with another node's copy, or if its time does not increase.
    fn check_entry(&self, ledger: &mut Ledger, entry: &CommittedEntry, found: u64) -> Result<(), String> {
        let (node, index) = (self.incarnation.node, entry.id.index);
        let (first, _, first_node) = *ledger.entries.entry(index).or_insert((found, entry.time, node));
        if first != found {
            return Err(format!("entry {index} has conflicting content on nodes {node} and {first_node}"));
        }
        let before = ledger.entries.range(..index).next_back();
        if before.is_some_and(|(_, (_, time, _))| *time >= entry.time) {
            return Err(format!("entry {index} does not have a later time than the entry before it"));
        }
        ledger.applied += 1;
        Ok(())
    }

    fn apply_entry(&self, entry: &CommittedEntry) -> Result<(), String> {
        let index = entry.id.index;
        let envelope = Envelope::from_parts(&entry.parts).map_err(|error| format!("entry {index}: {error}"))?;
        let parts: Vec<Bytes> = (0..entry.parts.count()).filter_map(|part| entry.parts.get(part)).collect();
        let found = checksum(entry.time, &parts);
        self.world.trace(self.incarnation.node, format_args!("apply {index} {found:x}"));
        let mut ledger = self.ledger.lock();
        self.check_entry(&mut ledger, entry, found)?;
        let mut record = self.record.lock();
        if index <= record.last {
            return Err(format!("entry {index} was applied after entry {}", record.last));
        }
        record.last = index;
        let mut part: u16 = 1;
        let mut writes = Vec::new();
        for batch in envelope.batches {
            for _ in 0..batch.operations {
                let bytes = parts.get(usize::from(part)).cloned().unwrap_or_default();
                let number = bytes.clone().try_get_u64_le().map_err(|_| format!("entry {index} has an empty part"))?;
                writes.push(Write { number, entry: index, part, checksum: checksum(0, &[bytes]) });
                part += 1;
            }
        }
        if self.planted_bug == PlantedBug::HashOrder {
            writes = in_hash_order(writes);
        }
        for write in writes {
            record.push(write);
            // Only the incarnation that received the write responds to it.
            if let Some(waiting) =
                ledger.waiting.remove(&(self.incarnation.node, self.incarnation.number, write.number))
            {
                waiting.send(Ok(index)).ok();
            }
        }
        Ok(())
    }
}

#[expect(clippy::disallowed_types, reason = "this is the planted bug")]
fn in_hash_order(writes: Vec<Write>) -> Vec<Write> {
    let map: std::collections::HashMap<u64, Write> = writes.into_iter().map(|write| (write.number, write)).collect();
    map.into_values().collect()
}

impl StateMachine for Recorder {
    fn apply(&mut self, entries: Vec<CommittedEntry>) {
        for entry in entries {
            if let Err(reason) = self.apply_entry(&entry) {
                self.world.fail(reason);
                return;
            }
        }
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        let record = self.record.lock();
        let writes = record.writes.get(record.durable..).unwrap_or_default().to_vec();
        Box::new(RecordSnapshot { last: record.last, durable: record.durable, writes })
    }

    fn begin_restore(&self) -> Box<dyn Restorer> {
        Box::new(RecordRestorer::default())
    }

    fn restore(&mut self, restorer: Box<dyn Restorer>) -> Result<(), RestoreError> {
        let RecordRestorer(record) = restorer.downcast()?;
        self.world.trace(self.incarnation.node, format_args!("restore {} {:x}", record.last, record.digest.value()));
        self.ledger.lock().restored += 1;
        let durable = record.writes.len();
        *self.record.lock() = Record { durable, ..record };
        Ok(())
    }

    fn on_snapshot_durable(&mut self, index: u64) {
        let mut record = self.record.lock();
        record.durable = record.writes.partition_point(|write| write.entry <= index);
    }

    fn wants_snapshot(&self) -> bool {
        let record = self.record.lock();
        record.writes.len() - record.durable >= SNAPSHOT_THRESHOLD
    }

    fn digest(&self) -> u64 {
        self.record.lock().digest.value()
    }
}

#[derive(Clone)]
struct Running {
    node: Node,
    log: Log,
    record: Arc<Mutex<Record>>,
    runtime: kubemq_runtime::Runtime,
}

struct Peer(Node);

#[async_trait]
impl Endpoint for Peer {
    async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.0.handle(call, request).await
    }

    fn open(&self, channel: StreamKind, requests: Replies) -> Replies {
        self.0.handle_stream(channel, requests)
    }
}

struct Recording {
    world: World,
    ledger: Arc<Mutex<Ledger>>,
    planted_bug: PlantedBug,
    sizes: Sizes,
    /// The number of nodes that form the cluster.
    founders: usize,
}

/// Thresholds that are small enough for segment rollovers, snapshots and purges to happen during a run.
#[derive(Clone, Copy, Debug)]
struct Sizes {
    segment: u64,
    snapshot: u64,
    keep: u64,
}

impl Sizes {
    fn draw(random: &Random) -> Self {
        Self {
            segment: 32 * 1024 + random.below(256 * 1024),
            snapshot: 16 * 1024 + random.below(512 * 1024),
            keep: 16 * 1024 + random.below(256 * 1024),
        }
    }
}

impl Program for Recording {
    type Running = Running;

    fn boot(&self, boot: Boot) -> BoxFuture<'static, Result<Running, String>> {
        let (world, ledger, planted_bug, sizes) =
            (self.world.clone(), Arc::clone(&self.ledger), self.planted_bug, self.sizes);
        let founders = self.founders;
        Box::pin(async move {
            let Boot { node, incarnation, runtime, disk, network, joins } = boot;
            let peers = network.peers(&incarnation);
            let chained = |error: &dyn std::error::Error| kubemq_runtime::chain(error).to_string();
            let disk: Arc<dyn Disk> = Arc::new(disk);
            let options = kubemq_storage::log::Options { segment_bytes: sizes.segment, ..Default::default() };
            let log = Log::open(Arc::clone(&disk), PathBuf::from("data/log"), options, &runtime).await;
            let log = log.map_err(|error| chained(&error))?;
            let snapshots = Snapshots::open(Arc::clone(&disk), PathBuf::from("data/snapshots"), &runtime).await;
            let snapshots = snapshots.map_err(|error| chained(&error))?;
            let store = Store { log: log.clone(), snapshots, time: TimeFile::new(disk, "data/CLOCK") };
            let record = Arc::default();
            let machine = Recorder { world, incarnation, ledger, record: Arc::clone(&record), planted_bug };
            let mut options = kubemq_raft::Options::new(node as u64);
            options.snapshot_bytes = sizes.snapshot;
            options.retention_bytes = sizes.keep;
            options.snapshot_idle = Duration::from_secs(5);
            let raft = kubemq_raft::start_on::<SimRuntime>(options, store, Box::new(machine), peers, runtime.clone());
            let raft = raft.await.map_err(|error| chained(&error))?;
            let status = raft.status();
            if node == 1 && !joins && status.voters.is_empty() && status.last.is_none() {
                let member = |node| (node as u64, Member { address: address(node) });
                match raft.initialize((1..=founders).map(member).collect()).await {
                    Ok(()) | Err(kubemq_raft::Error::AlreadyFormed) => {}
                    Err(error) => return Err(chained(&error)),
                }
            }
            Ok(Running { node: raft, log, record, runtime })
        })
    }

    fn endpoint(running: &Running) -> Arc<dyn Endpoint> {
        Arc::new(Peer(running.node.clone()))
    }

    fn raft(running: &Running) -> &Node {
        &running.node
    }

    fn synced(running: &Running) -> u64 {
        running.log.state().synced_index
    }

    fn stopped(running: &Running) -> BoxFuture<'static, String> {
        let running = running.clone();
        Box::pin(async move {
            let mut failure = running.log.failure();
            let mut status = running.node.watch();
            tokio::select! {
                biased;
                name = running.runtime.tasks.failure() => format!("task {name} failed: {:?}", running.node.status().failure),
                _ = failure.wait_for(Option::is_some) => "the log failed".to_owned(),
                _ = status.wait_for(|status| status.role == kubemq_raft::Role::Stopped) => {
                    format!("Raft stopped: {:?}", running.node.status().failure)
                }
            }
        })
    }
}

/// What the clients have observed.
#[derive(Default)]
struct Oracle {
    /// Per client: the acknowledged writes, in order.
    acked: BTreeMap<u64, Vec<u64>>,
    /// Writes that were rejected before they were proposed.
    rejected: BTreeSet<u64>,
    unknown: u64,
    barriers: u64,
}

#[derive(Clone)]
struct Scenario {
    cluster: Cluster<Recording>,
    oracle: Arc<Mutex<Oracle>>,
}

/// The outcome of one write.
enum Outcome {
    Acked,
    Rejected,
    Unknown,
}

impl Scenario {
    /// Submits one write to a node and waits for its outcome.
    async fn write(&self, node: usize, number: u64, size: usize, timeout: Duration) -> Outcome {
        let mut operation = BytesMut::with_capacity(8 + size);
        operation.put_u64_le(number);
        operation.resize(8 + size, u8::try_from(number % 251).unwrap_or(0));
        let operation = operation.freeze();
        let Some(incarnation) = self.cluster.incarnation(node) else { return Outcome::Rejected };
        let ledger = Arc::clone(&self.cluster.program().ledger);
        let response = self.cluster.call(node, timeout, move |running| async move {
            let (sender, receiver) = oneshot::channel();
            let key = (incarnation.node, incarnation.number, number);
            ledger.lock().waiting.insert(key, sender);
            let origin = Origin { node: incarnation.node as u64, epoch: incarnation.number };
            let batch = Batch { origin, number, operations: vec![operation].into() };
            let deadline = running.runtime.clock.now() + Duration::from_secs(2);
            let shared_ledger = Arc::clone(&ledger);
            let rejected = move |rejected| {
                if let Some(waiting) = shared_ledger.lock().waiting.remove(&key) {
                    waiting.send(Err(rejected)).ok();
                }
            };
            if let Err(rejected) = running.node.batcher().submit(batch, deadline, Box::new(rejected)) {
                ledger.lock().waiting.remove(&key);
                return Some(Err(rejected));
            }
            receiver.await.ok()
        });
        match response.await.flatten() {
            Some(Ok(index)) => {
                if !self.cluster.is_on_majority(index) {
                    let reason =
                        format!("write {number:x} in entry {index} was acknowledged before a majority had synced it");
                    self.cluster.world().fail(reason);
                }
                Outcome::Acked
            }
            Some(Err(ProposeError::Unknown | ProposeError::Stopped)) | None => Outcome::Unknown,
            Some(Err(_)) => Outcome::Rejected,
        }
    }

    /// Reads a node's state after a read barrier. Every write that was acknowledged earlier must be present.
    async fn read(&self, node: usize) {
        let acked: Vec<_> = self.oracle.lock().acked.values().filter_map(|numbers| numbers.last().copied()).collect();
        let found = self.cluster.call(node, Duration::from_secs(2), |running| async move {
            running.node.read_barrier().await.ok()?;
            let record = running.record.lock();
            Some(record.writes.iter().map(|write| write.number).collect::<BTreeSet<_>>())
        });
        let Some(found) = found.await.flatten() else { return };
        self.oracle.lock().barriers += 1;
        if let Some(missing) = acked.iter().find(|number| !found.contains(number)) {
            self.cluster
                .world()
                .fail(format!("node {node} passed a read barrier without the acknowledged write {missing:x}"));
        }
    }

    async fn client(self, client: u64, until: u64) {
        let world = self.cluster.world().clone();
        let rng = world.random(&format!("client {client}"));
        let mut count = 0;
        while world.now() < until {
            let any = self.cluster.random_node(&rng);
            let node = if rng.below(10) == 0 { any } else { self.cluster.leader().unwrap_or(any) };
            if rng.below(200) == 0 {
                self.read(node).await;
            }
            count += 1;
            let number = client << 32 | count;
            let size = match rng.below(100) {
                0 => rng.below(60_000),
                1..10 => rng.below(4_000),
                _ => rng.below(200),
            };
            let outcome = self.write(node, number, usize::try_from(size).unwrap_or(0), Duration::from_secs(3)).await;
            let mut delay = rng.below(20_000);
            {
                let mut oracle = self.oracle.lock();
                match outcome {
                    Outcome::Acked => oracle.acked.entry(client).or_default().push(number),
                    Outcome::Rejected => {
                        oracle.rejected.insert(number);
                        delay += 20_000;
                    }
                    Outcome::Unknown => oracle.unknown += 1,
                }
            }
            world.sleep(Duration::from_micros(delay)).await;
        }
    }

    fn acked(&self) -> usize {
        self.oracle.lock().acked.values().map(Vec::len).sum()
    }

    /// Checks that clients made enough progress for the time during which the cluster had a leader. Otherwise the run
    /// proves nothing.
    fn check_progress(&self, available_time: Duration) -> Result<(), String> {
        let acked = self.acked();
        if (acked as u64) < available_time.as_secs() {
            return Err(format!(
                "only {acked} writes were acknowledged in {} s with a leader",
                available_time.as_secs()
            ));
        }
        Ok(())
    }

    /// Checks each node's state against the outcomes that the clients received.
    async fn check_final_state(&self) -> Result<(), String> {
        self.cluster.wait_until_converged().await?;
        for fresh in 0..3 {
            self.write_fresh(fresh).await?;
        }
        self.cluster.wait_until_converged().await?;
        let mut digests = BTreeSet::new();
        for node in self.cluster.nodes() {
            let running = self.cluster.running(node).ok_or("a node is down")?;
            let record = running.record.lock().clone();
            digests.insert((record.last, record.digest.value()));
            self.check_record(node, &record)?;
            self.check_bodies(node, &record).await?;
        }
        if digests.len() != 1 {
            return Err(format!("the nodes' states differ after applying the same entries: {digests:x?}"));
        }
        Ok(())
    }

    /// Retries until one write is acknowledged. Leadership may still move because of a transfer that was requested at
    /// the very end.
    async fn write_fresh(&self, fresh: u64) -> Result<(), String> {
        for attempt in 0..20 {
            let number = (CLIENTS + 1) << 32 | fresh << 8 | attempt;
            let leader = self.cluster.leader().unwrap_or(1);
            if let Outcome::Acked = self.write(leader, number, 10, Duration::from_secs(3)).await {
                self.oracle.lock().acked.entry(CLIENTS + 1).or_default().push(number);
                return Ok(());
            }
            self.cluster.world().sleep(Duration::from_millis(200)).await;
        }
        Err("no new write was acknowledged after the faults ended".to_owned())
    }

    /// Makes one of the writes that follow all other checks, at the leader that `node` knows. Returns whether it was
    /// acknowledged.
    async fn write_last(&self, node: usize) -> bool {
        let leader = self.cluster.inspect(node, |running| running.node.status().leader).flatten();
        let Some(leader) = leader.and_then(|id| usize::try_from(id).ok()) else { return false };

        let number = u64::MAX - (self.cluster.world().now() << 8 | node as u64);
        matches!(self.write(leader, number, 10, Duration::from_secs(20)).await, Outcome::Acked)
    }

    fn check_record(&self, node: usize, record: &Record) -> Result<(), String> {
        let mut positions: BTreeMap<u64, usize> = BTreeMap::new();
        for (position, write) in record.writes.iter().enumerate() {
            if positions.insert(write.number, position).is_some() {
                return Err(format!("node {node} has write {:x} twice", write.number));
            }
        }
        let oracle = self.oracle.lock();
        if let Some(number) = oracle.rejected.iter().find(|number| positions.contains_key(number)) {
            return Err(format!("node {node} has write {number:x}, which was rejected"));
        }
        for numbers in oracle.acked.values() {
            let mut last = None;
            for number in numbers {
                let position = positions.get(number);
                if position.is_none() {
                    return Err(format!("node {node} has lost the acknowledged write {number:x}"));
                }
                if position <= last {
                    return Err(format!(
                        "node {node} has write {number:x} ahead of a write that was acknowledged earlier"
                    ));
                }
                last = position;
            }
        }
        Ok(())
    }

    /// Reads every body that a snapshot would reference.
    async fn check_bodies(&self, node: usize, record: &Record) -> Result<(), String> {
        for write in record.writes.iter().rev().take(REFERENCED_WRITES).copied() {
            let (entry, part) = (write.entry, write.part);
            let read = self.cluster.call(node, Duration::from_secs(10), move |running| async move {
                running.log.read_part(entry, part).await
            });
            match read.await {
                Some(Ok(read)) if checksum(0, std::slice::from_ref(&read.bytes)) == write.checksum => {}
                Some(Ok(_)) => {
                    return Err(format!("node {node}: part {part} of entry {entry} does not match what was written"));
                }
                Some(Err(error)) => {
                    let chain = kubemq_runtime::chain(&error);
                    return Err(format!("node {node}: part {part} of entry {entry} cannot be read: {chain}"));
                }
                None => return Err(format!("node {node}: reading part {part} of entry {entry} timed out")),
            }
        }
        Ok(())
    }
}

/// Returns how many nodes form the cluster in the run of `seed`.
fn founders(seed: u64) -> usize {
    if random(seed, "founders").below(2) == 0 { 3 } else { 5 }
}

/// Draws the faults for `seed`. With five nodes, about a third of them are partial cuts.
pub(crate) fn fault_plan(seed: u64, seconds: u64) -> FaultPlan {
    let mut plan = FaultPlan::draw(seed, seconds);
    if founders(seed) == 5 {
        plan.kinds.extend(vec![FaultKind::PartialCut; 1 + plan.kinds.len() / 2]);
    }
    plan
}

/// Runs the scenario.
#[must_use]
pub fn run(config: &RunConfig) -> RunReport {
    let plan = config.plan();
    let time_limit = Duration::from_secs(config.seconds) + 12 * CONVERGENCE_TIMEOUT;
    let mut simulation = Simulation::new(config.seed, plan.order, time_limit, config.trace);
    let world = simulation.world();
    let ledger = Arc::new(Mutex::new(Ledger::default()));
    let sizes = Sizes::draw(&world.random("sizes"));
    let founders = founders(config.seed);
    let program = Recording { world, ledger: Arc::clone(&ledger), planted_bug: config.planted_bug, sizes, founders };
    let cluster = Cluster::new(&simulation, founders, program);
    let inspected = cluster.clone();
    simulation.at_each_instant(move || inspected.check_instant());
    let scenario = Scenario { cluster, oracle: Arc::default() };
    let (root, seconds) = (scenario.clone(), config.seconds);
    let result = simulation.run(async move {
        let cluster = &root.cluster;
        if root.cluster.program().planted_bug == PlantedBug::AckBeforeSync {
            for node in cluster.nodes() {
                cluster.set_disk(node, |faults| faults.lying_sync = true);
            }
        }
        for node in cluster.nodes() {
            cluster.start(node);
        }
        let random = cluster.world().random("slowness");
        if random.below(4) == 0 {
            MAX_SLOWNESS.draw_up_to(&random).apply(cluster);
        }
        let until = cluster.world().now() + seconds * 1_000_000_000;
        let clients = cluster.world().runtime(cluster.harness());
        let clients: Vec<_> = (1..=CLIENTS)
            .map(|client| clients.tasks.spawn("client", OnFailure::StopNode, root.clone().client(client, until)))
            .collect();
        let available_time = inject_faults(cluster.clone(), plan).await;
        root.check_progress(available_time)?;
        for client in clients {
            client.await.ok();
        }
        end_faults(cluster);
        cluster.wait_for_membership().await?;
        root.check_final_state().await?;
        check_majority_progress(cluster, |node| root.write_last(node)).await?;
        check_progress_under_cuts(cluster, |node| root.write_last(node)).await
    });
    let stats = {
        let (oracle, ledger) = (scenario.oracle.lock(), ledger.lock());
        format!(
            "{} acked, {} unknown, {} rejected, {} barriers, {}, {} snapshots restored, {sizes:?}",
            oracle.acked.values().map(Vec::len).sum::<usize>(),
            oracle.unknown,
            oracle.rejected.len(),
            oracle.barriers,
            scenario.cluster.summary(),
            ledger.restored,
        )
    };
    scenario.cluster.finish(simulation, result, stats)
}
