//! Snapshots can be larger than memory, so only a few of their chunks may be in memory at a time.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_raft::memory_network::MemoryNetwork;
use kubemq_raft::{
    CommittedEntry, Node, Options, PartRange, RestoreError, Restorer, SnapshotSource, StateMachine, StateWalker, Store,
    TimeFile, WalkStep,
};
use kubemq_runtime::Runtime;
use kubemq_storage::fs::{Disk, MemoryDisk};
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;

const CHUNKS: u64 = 20_000;
/// The max chunks in memory: those buffered for one write, plus those queued behind it.
const MAX_CHUNKS_IN_MEMORY: u64 = 1_000;

/// Tracks the current and the peak number of chunks in memory.
#[derive(Default)]
struct ChunkCounter {
    current: AtomicU64,
    peak: AtomicU64,
}

struct Chunk(Arc<ChunkCounter>, [u8; 8]);

impl Chunk {
    fn make(counter: &Arc<ChunkCounter>, number: u64) -> Bytes {
        let now = counter.current.fetch_add(1, Ordering::Relaxed) + 1;
        counter.peak.fetch_max(now, Ordering::Relaxed);
        Bytes::from_owner(Self(Arc::clone(counter), number.to_le_bytes()))
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.0.current.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A state machine whose state is a sequence of numbered chunks. Once there is a snapshot, all of them are evicted to
/// it.
#[derive(Clone, Default)]
struct LargeMachine {
    counter: Arc<ChunkCounter>,
    durable: bool,
    restored: Arc<AtomicU64>,
    walks: Arc<AtomicU64>,
}

#[derive(Default)]
struct Count(u64);

impl Restorer for Count {
    fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError> {
        let number = chunk.as_array::<8>().map(|bytes| u64::from_le_bytes(*bytes));
        if number != Some(self.0) {
            return Err(RestoreError(format!("{number:?} instead of {}", self.0)));
        }
        self.0 += 1;
        Ok(())
    }
}

impl StateMachine for LargeMachine {
    fn apply(&mut self, _: Vec<CommittedEntry>) {}

    fn snapshot(&mut self) -> Box<dyn SnapshotSource> {
        Box::new(self.clone())
    }

    fn begin_restore(&self) -> Box<dyn Restorer> {
        Box::new(Count::default())
    }

    fn restore(&mut self, restorer: Box<dyn Restorer>) -> Result<(), RestoreError> {
        let read: Count = restorer.downcast()?;
        self.restored.store(read.0, Ordering::Relaxed);
        if read.0 == CHUNKS { Ok(()) } else { Err(RestoreError("chunks are missing".to_owned())) }
    }

    fn on_snapshot_durable(&mut self, _: u64) {
        self.durable = true;
    }

    fn wants_snapshot(&self) -> bool {
        !self.durable
    }

    fn digest(&self) -> u64 {
        0
    }
}

impl SnapshotSource for LargeMachine {
    fn chunks(&self) -> Box<dyn StateWalker<Bytes>> {
        self.walks.fetch_add(1, Ordering::Relaxed);
        Box::new(ChunkWalker { machine: self.clone(), next: 0, fed: None })
    }

    fn referenced_parts(&self) -> Box<dyn StateWalker<Vec<PartRange>>> {
        Box::new(EmptyWalker)
    }
}

struct EmptyWalker;

impl StateWalker<Vec<PartRange>> for EmptyWalker {
    fn next(&mut self) -> Result<WalkStep<Vec<PartRange>>, RestoreError> {
        Ok(WalkStep::End)
    }

    fn feed(&mut self, _: Option<Bytes>) {}
}

struct ChunkWalker {
    machine: LargeMachine,
    next: u64,
    fed: Option<Bytes>,
}

impl StateWalker<Bytes> for ChunkWalker {
    fn next(&mut self) -> Result<WalkStep<Bytes>, RestoreError> {
        if self.next == CHUNKS {
            return Ok(WalkStep::End);
        }
        if self.machine.durable && self.fed.take().is_none() {
            return Ok(WalkStep::NeedPreviousChunk);
        }
        self.next += 1;
        Ok(WalkStep::Item(Chunk::make(&self.machine.counter, self.next - 1)))
    }

    fn feed(&mut self, chunk: Option<Bytes>) {
        self.fed = chunk;
    }
}

async fn start(disk: &MemoryDisk, machine: LargeMachine) -> (Node, Log) {
    let runtime = Runtime::real();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let log = Log::open(Arc::clone(&disk), PathBuf::from("/log"), log::Options::default(), &runtime).await.unwrap();
    let snapshots = Snapshots::open(Arc::clone(&disk), PathBuf::from("/snapshots"), &runtime).await.unwrap();
    let store = Store { log: log.clone(), snapshots, time: TimeFile::new(disk, "/CLOCK") };
    let peers = MemoryNetwork::new().peers(1, runtime.clone());
    let node = kubemq_raft::start(Options::new(1), store, Box::new(machine), peers, runtime);
    let node = node.await.unwrap();
    node.start_standalone(Duration::from_secs(60)).await.unwrap();
    (node, log)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn few_snapshot_chunks_are_in_memory_at_once() {
    let disk = MemoryDisk::new();
    let machine = LargeMachine::default();
    // The state machine requests its first snapshot, so the test does not have to.
    let (node, log) = start(&disk, machine.clone()).await;
    let clock = Runtime::real().clock;
    let deadline = clock.now() + Duration::from_secs(60);
    while node.durable_snapshot().is_none() {
        assert!(clock.now() < deadline, "no snapshot was written although the state machine requested one");
        clock.sleep(Duration::from_millis(5)).await;
    }
    node.stop().await;
    log.close().await.unwrap();
    let (node, log) = start(&disk, machine.clone()).await;
    assert_eq!(machine.restored.load(Ordering::Relaxed), CHUNKS);
    // The election after the restart added an entry, so a new snapshot is written, and all of its chunks come from the
    // first file.
    let walks = machine.walks.load(Ordering::Relaxed);
    node.snapshot().await.unwrap();
    assert!(machine.walks.load(Ordering::Relaxed) > walks);
    let peak = machine.counter.peak.load(Ordering::Relaxed);
    assert!((1..MAX_CHUNKS_IN_MEMORY).contains(&peak), "{peak} chunks were in memory at once");
    assert_eq!(machine.counter.current.load(Ordering::Relaxed), 0);
    node.stop().await;
    log.close().await.unwrap();
}
