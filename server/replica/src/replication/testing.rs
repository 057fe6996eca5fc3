//! A standalone replica in memory, for unit tests here and in the layers above.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::missing_panics_doc, reason = "only tests run this")]

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Applied, BatchView, Kind, NEWEST_LEVEL, Name, Operation, State};
use kubemq_policy::rules::Rules;
use kubemq_raft::network::NoPeers;
use kubemq_raft::{Store, TimeFile};
use kubemq_runtime::task::{AbortOnDrop, abort_all};
use kubemq_runtime::{Clock, Runtime, Task};
use kubemq_storage::fs::faulty::{self, Call, Fault};
use kubemq_storage::fs::{Disk, FaultyDisk, MemoryDisk};
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;
use parking_lot::Mutex;

use super::documents::CLUSTER_ID;
pub use super::reads::chunks::RETRY_BACKOFF;
use super::replica::Replica;
use super::{ReplicaOptions, ReplicaResources};
use crate::links::message::PubSubBatch;
use crate::links::{Link, LinkObserver};

/// The data directory.
pub const DATA: &str = "/data";

const TIMEOUT: Duration = Duration::from_secs(60);

/// What a test may change about its replica.
#[derive(Default)]
pub struct Setup {
    pub options: ReplicaOptions,
    pub log: log::Options,
}

impl Setup {
    /// Starts a replica that serves at the newest protocol level, and continues from what `disk` holds.
    pub async fn start(self, disk: Arc<dyn Disk>) -> TestReplica {
        let runtime = Runtime::real();
        let data = std::path::Path::new(DATA);
        let log = Log::open(Arc::clone(&disk), data.join("log"), self.log, &runtime).await.unwrap();
        let known = log.state().node_id;
        let node = known.unwrap_or_else(|| runtime.random.u64() >> 1 | 1);
        if known.is_none() {
            log.allocate(0).await.unwrap();
            log.save_node_id(node).await.unwrap();
        }
        let snapshots = Snapshots::open(Arc::clone(&disk), data.join("snapshots"), &runtime).await.unwrap();

        let mut options = self.options;
        options.raft.node = node;
        let resources = ReplicaResources {
            start_raft: kubemq_raft::start,
            store: Store { log, snapshots, time: TimeFile::new(disk, data.join("CLOCK")) },
            index: memory_index(&runtime),
            runtime,
            peers: Arc::new(NoPeers),
            rules: Rules::default(),
            link_observer: Box::new(NoLinks),
        };
        let replica = Replica::start(options, resources).await.unwrap();
        let tasks = replica.spawn_tasks(None, known.is_none()).into_iter().map(Task::abort_on_drop).collect();

        replica.raft().start_standalone(TIMEOUT).await.unwrap();
        let serving = async {
            raise_level(&replica).await;
            replica.leadership().wait_until_serving().await;
        };
        replica.runtime().clock.timeout(TIMEOUT, serving).await.expect("the replica serves");
        TestReplica { replica, tasks }
    }
}

/// Raises the protocol level and gives the cluster an id, as the membership of a node does.
async fn raise_level(replica: &Replica) {
    let has_id = || replica.shared_state().read(|state| state.documents().get(CLUSTER_ID).is_some());
    let id = format!("\"{:016x}\"", replica.runtime().random.u64());
    let put_id = Operation::Put { name: Name::new(CLUSTER_ID).unwrap(), revision: Some(0), value: id.into() };
    let operations = vec![Operation::Raise { level: NEWEST_LEVEL }.to_bytes(), put_id.to_bytes()];

    replica.leadership().wait_until_elected().await;
    while !has_id() && replica.proposer().propose(operations.clone()).await.is_err() {
        replica.runtime().clock.sleep(Duration::from_millis(10)).await;
    }

    let mut documents = replica.catalog_parts().documents.clone();
    documents.wait_for(|documents| documents.get(CLUSTER_ID).is_some()).await.unwrap();
}

/// A standalone replica opens no links.
struct NoLinks;

impl LinkObserver for NoLinks {
    fn opened(&self, _link: &Link) {}

    fn closed(&self, _link: &Link) {}

    fn received(&self, _link: &Link, _batch: &PubSubBatch, _payloads: Vec<Bytes>) {}
}

/// A running replica with its tasks.
pub struct TestReplica {
    replica: Replica,
    tasks: Vec<AbortOnDrop<()>>,
}

impl std::ops::Deref for TestReplica {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.replica
    }
}

impl TestReplica {
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Aborts a task of the layer under test when the replica stops.
    pub fn add_task(&mut self, task: Task<()>) {
        self.tasks.push(task.abort_on_drop());
    }

    /// Commits the submitted operations and syncs the log.
    pub async fn stop(self) {
        self.replica.drain(Duration::MAX).await;
        abort_all(self.tasks).await;
        self.replica.close().await;
    }
}

/// Starts a replica with the default settings.
pub async fn start(disk: &MemoryDisk) -> TestReplica {
    Setup::default().start(Arc::new(disk.clone())).await
}

/// Returns an on-disk index that is in memory.
#[must_use]
pub fn memory_index(runtime: &Runtime) -> IndexWriter {
    IndexWriter::start(|| Ok((MemoryIndex::default(), OpenOutcome::Fresh)), runtime)
}

/// Returns the settings of a log with no tail cache and small segments.
#[must_use]
pub fn uncached_log() -> log::Options {
    log::Options { segment_bytes: 32 << 10, tail_cache_bytes: 0, ..Default::default() }
}

/// Returns a disk in memory whose reads of the log suffer what `fault` holds at the time.
pub fn disk_with_read_fault(fault: Arc<Mutex<Fault>>) -> Arc<dyn Disk> {
    let decide = move |call: &Call<'_>| {
        let is_log_read = call.operation == faulty::Operation::Read && call.path.starts_with("/data/log");
        if is_log_read { *fault.lock() } else { Fault::None }
    };

    Arc::new(FaultyDisk::new(Arc::new(MemoryDisk::default()), Clock::real(), decide))
}

/// Waits for a condition that a background task makes true.
pub async fn until(replica: &Replica, condition: impl Fn() -> bool) {
    let clock = &replica.runtime().clock;
    let wait = async {
        while !condition() {
            clock.sleep(Duration::from_millis(1)).await;
        }
    };
    clock.timeout(TIMEOUT, wait).await.expect("timed out waiting for the condition");
}

/// Returns an operation that stores a message without delay, TTL or options.
pub fn publish(kind: Kind, channel: &str, message: impl Into<Bytes>) -> Operation {
    let channel = Name::new(channel).unwrap();
    Operation::Publish { kind, channel, delay_ms: 0, expiration_ms: 0, options: None, message: message.into() }
}

/// Applies operations as the next entry, whose index is also its time.
pub fn apply_next(state: &mut State, operations: &[Operation]) -> Applied {
    let operations: Vec<Bytes> = operations.iter().map(Operation::to_bytes).collect();
    let entry = state.entry() + 1;
    let batch = BatchView { origin: 1, epoch: 1, number: entry, first_part: 1, operations: &operations };

    state.apply(entry, entry, &[batch])
}
