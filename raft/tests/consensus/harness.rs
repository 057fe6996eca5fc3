//! A Raft group in one process, with an in-memory network and in-memory disks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kubemq_raft::memory_network::MemoryNetwork;
use kubemq_raft::{
    Batch, CommittedEntry, Envelope, Member, Node, Options, Origin, PartRange, ProposeError, RestoreError, Restorer,
    Role, SnapshotSource, StateMachine, StateWalker, Store, Submit as _, TimeFile, WalkStep,
};
use kubemq_runtime::Runtime;
use kubemq_storage::fs::faulty::{Fault, Operation};
use kubemq_storage::fs::{Disk, FaultyDisk, MemoryDisk};
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;
use parking_lot::Mutex;

/// The timeout for every wait in these tests.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The test state machine's state: for each key, the log position of its latest value.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct RecordedState {
    /// The keys that are in memory.
    values: BTreeMap<u64, (u64, u16)>,
    /// Evicted keys, whose positions are stored only in the newest durable snapshot.
    evicted: BTreeSet<u64>,
    /// The batch numbers in the order in which they were applied.
    pub(crate) order: Vec<u64>,
    pub(crate) time: u64,
    /// Whether an entry's timestamp ever failed to increase.
    pub(crate) time_regressed: bool,
    digest: u64,
}

impl RecordedState {
    pub(crate) fn keys(&self) -> BTreeSet<u64> {
        self.values.keys().chain(&self.evicted).copied().collect()
    }

    pub(crate) fn evicted(&self) -> usize {
        self.evicted.len()
    }

    fn put(&mut self, key: u64, entry: u64, part: u16) {
        for word in [key, entry, u64::from(part)] {
            self.digest = (self.digest.rotate_left(7) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15);
        }
        self.evicted.remove(&key);
        self.values.insert(key, (entry, part));
    }
}

/// A test state machine. Like the broker, it stores references to bodies rather than the bodies. Once a durable
/// snapshot holds a reference, only its key stays in memory.
#[derive(Clone, Default)]
pub(crate) struct Recorder(pub Arc<Mutex<RecordedState>>);

/// The part of a snapshot that has been read so far.
#[derive(Default)]
pub(crate) struct RecorderRestorer(Option<RecordedState>);

impl Restorer for RecorderRestorer {
    fn push(&mut self, mut chunk: Bytes) -> Result<(), RestoreError> {
        if let Some(state) = &mut self.0 {
            state.evicted.insert(chunk.get_u64_le());
            return Ok(());
        }
        let time = chunk.get_u64_le();
        let time_regressed = chunk.get_u8() == 1;
        let digest = chunk.get_u64_le();
        let mut state = RecordedState { time, time_regressed, digest, ..RecordedState::default() };
        while chunk.has_remaining() {
            state.order.push(chunk.get_u64_le());
        }
        self.0 = Some(state);
        Ok(())
    }
}

impl StateMachine for Recorder {
    fn apply(&mut self, entries: Vec<CommittedEntry>) {
        let mut state = self.0.lock();
        for entry in entries {
            state.time_regressed |= entry.time <= state.time;
            state.time = entry.time;
            let mut part = 1;
            for batch in Envelope::from_parts(&entry.parts).unwrap().batches {
                state.order.push(batch.number);
                for _ in 0..batch.operations {
                    let key = entry.parts.get(part).unwrap().get_u64_le();
                    state.put(key, entry.id.index, part);
                    part += 1;
                }
            }
        }
    }

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        Box::new(RecorderSnapshot(self.0.lock().clone()))
    }

    fn begin_restore(&self) -> Box<dyn Restorer> {
        Box::new(RecorderRestorer::default())
    }

    fn restore(&mut self, restorer: Box<dyn Restorer>) -> Result<(), RestoreError> {
        let read: RecorderRestorer = restorer.downcast()?;
        *self.0.lock() = read.0.ok_or_else(|| RestoreError("empty".to_owned()))?;
        Ok(())
    }

    fn on_snapshot_durable(&mut self, index: u64) {
        let state = &mut *self.0.lock();
        let held = state.values.extract_if(.., |_, (entry, _)| *entry <= index);
        state.evicted.extend(held.map(|(key, _)| key));
    }

    fn wants_snapshot(&self) -> bool {
        false
    }

    fn digest(&self) -> u64 {
        self.0.lock().digest
    }
}

struct RecorderSnapshot(RecordedState);

impl RecorderSnapshot {
    fn walk<T: Send + 'static>(&self, head: Option<T>, make_item: fn(u64, u64, u16) -> T) -> Box<dyn StateWalker<T>> {
        let RecordedState { values, evicted, .. } = self.0.clone();
        Box::new(MergingWalker { head, values, evicted, fed: 0, found: None, make_item })
    }
}

impl SnapshotSource for RecorderSnapshot {
    fn chunks(&self) -> Box<dyn StateWalker<Bytes>> {
        let mut head = BytesMut::new();
        head.put_u64_le(self.0.time);
        head.put_u8(u8::from(self.0.time_regressed));
        head.put_u64_le(self.0.digest);
        self.0.order.iter().for_each(|number| head.put_u64_le(*number));
        self.walk(Some(head.freeze()), |key, entry, part| {
            let mut chunk = BytesMut::new();
            chunk.put_u64_le(key);
            chunk.put_u64_le(entry);
            chunk.put_u16_le(part);
            chunk.freeze()
        })
    }

    fn referenced_parts(&self) -> Box<dyn StateWalker<Vec<PartRange>>> {
        let keys =
            self.walk(None, |_, entry, part| PartRange { entry, first: part, count: 1, bytes: BODY_BYTES as u32 });
        Box::new(SortingWalker { keys, ranges: BTreeSet::new() })
    }
}

/// Collects the ranges of all keys, and returns them in log order.
struct SortingWalker {
    keys: Box<dyn StateWalker<PartRange>>,
    ranges: BTreeSet<PartRange>,
}

impl StateWalker<Vec<PartRange>> for SortingWalker {
    fn next(&mut self) -> Result<WalkStep<Vec<PartRange>>, RestoreError> {
        loop {
            match self.keys.next()? {
                WalkStep::Item(range) => self.ranges.extend([range]),
                WalkStep::End => break,
                _ => return Ok(WalkStep::NeedPreviousChunk),
            }
        }

        Ok(self.ranges.pop_first().map_or(WalkStep::End, |range| WalkStep::Item(vec![range])))
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.keys.feed(chunk);
    }
}

/// Walks the in-memory keys, then the previous snapshot for the evicted ones.
struct MergingWalker<T> {
    head: Option<T>,
    values: BTreeMap<u64, (u64, u16)>,
    /// Evicted keys that have not been found yet.
    evicted: BTreeSet<u64>,
    /// The number of chunks received from the previous snapshot.
    fed: usize,
    found: Option<T>,
    make_item: fn(u64, u64, u16) -> T,
}

impl<T: Send> StateWalker<T> for MergingWalker<T> {
    fn next(&mut self) -> Result<WalkStep<T>, RestoreError> {
        if let Some(next) = self.head.take().or_else(|| self.found.take()) {
            return Ok(WalkStep::Item(next));
        }
        if let Some((key, (entry, part))) = self.values.pop_first() {
            return Ok(WalkStep::Item((self.make_item)(key, entry, part)));
        }
        Ok(if self.evicted.is_empty() { WalkStep::End } else { WalkStep::NeedPreviousChunk })
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        // If the snapshot ends while keys are missing, the next request for a chunk fails.
        let Some(mut chunk) = chunk else { return };
        self.fed += 1;
        // The first chunk is the header.
        if self.fed > 1 {
            let key = chunk.get_u64_le();
            let entry = chunk.get_u64_le();
            let part = chunk.get_u16_le();
            self.found = self.evicted.remove(&key).then(|| (self.make_item)(key, entry, part));
        }
    }
}

/// One running node.
#[derive(Clone)]
pub(crate) struct Voter {
    pub(crate) node: Node,
    pub(crate) log: Log,
    pub(crate) recorder: Recorder,
}

pub(crate) struct Cluster {
    pub(crate) network: MemoryNetwork,
    pub(crate) running: BTreeMap<u64, Voter>,
    pub(crate) runtime: Runtime,
    pub(crate) disks: BTreeMap<u64, MemoryDisk>,
    /// The nodes on which no sync returns.
    hung_disks: Arc<Mutex<BTreeSet<u64>>>,
    next: AtomicU64,
    tune: fn(&mut Options),
}

impl Cluster {
    /// Starts `count` empty nodes.
    pub(crate) async fn start(count: u64, tune: fn(&mut Options)) -> Self {
        let disks = (1..=count).map(|id| (id, MemoryDisk::new())).collect();
        let mut cluster = Self {
            network: MemoryNetwork::new(),
            running: BTreeMap::new(),
            runtime: Runtime::real(),
            disks,
            hung_disks: Arc::default(),
            next: AtomicU64::new(1),
            tune,
        };
        for id in 1..=count {
            cluster.open(id).await;
        }
        cluster
    }

    /// Starts `count` nodes and bootstraps a group with them.
    pub(crate) async fn form(count: u64, tune: fn(&mut Options)) -> Self {
        let cluster = Self::start(count, tune).await;
        let members = (1..=count).map(|id| (id, Member { address: format!("memory:{id}") })).collect();
        cluster.running[&1].node.initialize(members).await.unwrap();

        // A node learns of the leader from a heartbeat, but can replace it only once it has the first entry.
        let has_formed = || cluster.running.values().all(|voter| !voter.node.status().voters.is_empty());
        cluster.until("the members on every node", || has_formed().then_some(())).await;
        cluster
    }

    /// Starts node `id` from its disk.
    pub(crate) async fn open(&mut self, id: u64) {
        self.try_open(id).await.unwrap();
    }

    /// Like [`Self::open`], but returns the error.
    ///
    /// # Errors
    ///
    /// Fails if the node does not start.
    pub(crate) async fn try_open(&mut self, id: u64) -> Result<(), kubemq_raft::Error> {
        let runtime = Runtime::real();
        let disk = self.disk(id, &runtime);
        let sizes = log::Options { segment_bytes: 32 * 1024, tail_cache_bytes: 16 * 1024, ..log::Options::default() };
        let log = Log::open(Arc::clone(&disk), PathBuf::from("/data/log"), sizes, &runtime).await.unwrap();
        let snapshots = Snapshots::open(Arc::clone(&disk), PathBuf::from("/data/snapshots"), &runtime).await.unwrap();
        let time = TimeFile::new(disk, "/data/CLOCK");
        let mut options = Options::new(id);
        (self.tune)(&mut options);
        let recorder = Recorder::default();
        let peers = self.network.peers(id, runtime.clone());
        let started = kubemq_raft::start(
            options,
            Store { log: log.clone(), snapshots, time },
            Box::new(recorder.clone()),
            peers,
            runtime.clone(),
        );
        let node = match started.await {
            Ok(node) => node,
            Err(error) => {
                log.close().await.unwrap();
                return Err(error);
            }
        };
        self.network.join(id, node.clone(), runtime);
        self.running.insert(id, Voter { node, log, recorder });
        Ok(())
    }

    fn disk(&self, id: u64, runtime: &Runtime) -> Arc<dyn Disk> {
        let hung_disks = Arc::clone(&self.hung_disks);
        Arc::new(FaultyDisk::new(Arc::new(self.disks[&id].clone()), runtime.clock.clone(), move |call| {
            let hangs = call.operation == Operation::Sync && hung_disks.lock().contains(&id);
            if hangs { Fault::Delay(Duration::from_secs(3600)) } else { Fault::None }
        }))
    }

    /// Makes every later sync of node `id` hang.
    pub(crate) fn hang_disk(&self, id: u64) {
        self.hung_disks.lock().insert(id);
    }

    /// Stops node `id` like a killed process: its peers are not notified, and data written to the disk is kept.
    pub(crate) async fn kill(&mut self, id: u64) {
        self.network.leave(id);
        let voter = self.running.remove(&id).unwrap();
        voter.node.stop().await;
        voter.log.close().await.unwrap();
    }

    /// Waits until the running nodes agree on a leader that has a quorum, and returns its id.
    pub(crate) async fn leader(&self) -> u64 {
        self.until("a leader", || self.agreed_leader()).await
    }

    fn agreed_leader(&self) -> Option<u64> {
        let leader = self.running.iter().find(|(_, voter)| voter.node.status().quorum_contact)?;
        let agreed = self.running.values().all(|voter| voter.node.status().leader == Some(*leader.0));
        agreed.then_some(*leader.0)
    }

    /// Waits until `condition` returns `Some`.
    pub(crate) async fn until<T>(&self, what: &str, condition: impl Fn() -> Option<T>) -> T {
        let deadline = self.runtime.clock.now() + TEST_TIMEOUT;
        loop {
            if let Some(found) = condition() {
                return found;
            }
            let statuses: Vec<_> = self.running.values().map(|voter| voter.node.status()).collect();
            assert!(self.runtime.clock.now() < deadline, "timed out waiting for {what}: {statuses:#?}");
            self.runtime.clock.sleep(Duration::from_millis(2)).await;
        }
    }

    /// Writes `keys` through the current leader and retries until all are committed. Each body repeats its key.
    pub(crate) async fn write(&self, keys: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut numbers = Vec::new();
        for key in keys {
            numbers.push(self.write_one(key).await);
        }
        numbers
    }

    async fn write_one(&self, key: u64) -> u64 {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        loop {
            let leader = self.leader().await;
            let voter = &self.running[&leader];
            let batch = Batch { origin: Origin { node: 9, epoch: 1 }, number, operations: vec![body(key)].into() };
            let error_slot = Arc::new(Mutex::new(None::<ProposeError>));
            let callback_slot = Arc::clone(&error_slot);
            let deadline = self.runtime.clock.now() + TEST_TIMEOUT;
            let on_error = Box::new(move |error| *callback_slot.lock() = Some(error));
            if voter.node.batcher().submit(batch, deadline, on_error).is_err() {
                continue;
            }
            let applied = || voter.recorder.0.lock().order.contains(&number);
            self.until("a write", || (applied() || error_slot.lock().is_some()).then_some(())).await;
            if applied() {
                return number;
            }
        }
    }

    /// Waits until all running nodes have applied the same entries, and returns the digest.
    pub(crate) async fn wait_until_converged(&self) -> u64 {
        self.until("equal digests", || {
            let mut digests = self.running.values().map(|voter| voter.node.digest());
            let first = digests.next()?;
            let last = self.running.values().filter_map(|voter| voter.node.status().last).max()?;
            (first.0 == last && digests.all(|digest| digest == first)).then_some(first.1)
        })
        .await
    }

    /// Checks that node `id` can read every body that its state references.
    pub(crate) async fn check_bodies(&self, id: u64) {
        let voter = &self.running[&id];
        let referenced = voter
            .node
            .fold_referenced_parts(BTreeSet::new(), |seen, referenced| seen.extend([referenced]))
            .await
            .unwrap();
        let keys = voter.recorder.0.lock().keys();
        assert!(!keys.is_empty());
        let mut found = BTreeSet::new();
        for PartRange { entry, first, count, .. } in referenced {
            assert_eq!(count, 1);
            let read = voter.log.read_part(entry, first).await;
            let read = read.unwrap_or_else(|error| panic!("entry {entry}, part {first}: {error}"));
            let key = read.bytes.clone().get_u64_le();
            assert_eq!(read.bytes, body(key), "key {key}");
            assert!(found.insert(key), "key {key} appears only once");
        }
        assert_eq!(found, keys);
    }

    pub(crate) fn roles(&self) -> Vec<Role> {
        self.running.values().map(|voter| voter.node.status().role).collect()
    }
}

/// The size of each body.
const BODY_BYTES: usize = 1024;

/// Returns the body for `key`.
pub(crate) fn body(key: u64) -> Bytes {
    let mut body = BytesMut::with_capacity(BODY_BYTES);
    while body.len() < BODY_BYTES {
        body.put_u64_le(key);
    }
    body.freeze()
}
