//! Another process fills the disk of a standalone node, before each of the node's disk calls in turn. The space of
//! purged messages must be freed afterwards.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use kubemq_node::{Node, NodeResources, Options};
use kubemq_port_kubemq::api::KubemqApi as _;
use kubemq_proto::kubemq::QueueMessage;
use kubemq_raft::network::NoPeers;
use kubemq_runtime::Runtime;
use kubemq_storage::fs::faulty::{Fault, Operation};
use kubemq_storage::fs::{Disk as _, FaultyDisk, MemoryDisk};
use kubemq_storage::index::{IndexWriter, MemoryIndex, OpenOutcome};
use parking_lot::Mutex;

use super::clients::CLIENT;
use crate::disk::{DiskFaults, SimDisk};
use crate::world::{Order, Simulation};

const SEGMENT_BYTES: u64 = 32 << 10;
/// These fill three segments and part of a fourth.
const MESSAGES: usize = 10;
const MESSAGE_BYTES: usize = 9_000;
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(15);

/// For how long the other process takes every byte that becomes free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Filling {
    Once,
    UntilPurge,
    Forever,
}

/// The process that fills the disk.
#[derive(Default)]
struct OtherProcess {
    /// How many calls the node has made that take, free or measure space.
    calls: u64,
    /// The calls before which the disk is filled.
    fills_before: Range<u64>,
}

impl OtherProcess {
    fn before_call(&mut self, operation: Operation, disk: &MemoryDisk) {
        use Operation::{Allocate, FreeSpace, Remove, Rename, SetLen, Write};
        if !matches!(operation, Allocate | FreeSpace | Remove | Rename | SetLen | Write) {
            return;
        }
        if self.fills_before.contains(&self.calls) {
            let total = disk.total_space(Path::new("data")).now_or_never().unwrap().unwrap();
            disk.set_capacity(total - disk.free_space(Path::new("data")).now_or_never().unwrap().unwrap());
        }
        self.calls += 1;
    }
}

struct Fixture {
    node: Node,
    runtime: Runtime,
    disk: MemoryDisk,
    other: Arc<Mutex<OtherProcess>>,
}

/// Runs a script on a node that has just started, and that writes a snapshot after `snapshot_idle` without writes.
fn run<T: Send + 'static, F: Future<Output = T> + Send>(
    snapshot_idle: Duration,
    script: impl FnOnce(Fixture) -> F + Send + 'static,
) -> T {
    let mut simulation = Simulation::new(1, Order::Any, Duration::from_secs(300), false);
    let (world, harness) = (simulation.world(), simulation.harness());
    let result = simulation.run(async move {
        let (runtime, disk) = (world.runtime(&harness), MemoryDisk::new());
        disk.set_capacity(1 << 30);
        let other = Arc::new(Mutex::new(OtherProcess::default()));
        let slow = SimDisk::new(world.clone(), harness.node, disk.clone(), world.random("disk"), DiskFaults::default());
        let (filler, filled) = (Arc::clone(&other), disk.clone());
        let shared = FaultyDisk::new(Arc::new(slow), runtime.clock.clone(), move |call| {
            filler.lock().before_call(call.operation, &filled);
            Fault::None
        });
        let mut options = Options::new("data");
        options.raft.snapshot_idle = snapshot_idle;
        options.log.segment_bytes = SEGMENT_BYTES;
        options.log.reserve_bytes = 4 * SEGMENT_BYTES;
        let index = IndexWriter::start(|| Ok((MemoryIndex::new(), OpenOutcome::Fresh)), &runtime);
        let resources =
            NodeResources { runtime: runtime.clone(), disk: Arc::new(shared), peers: Arc::new(NoPeers), index };
        let (node, ..) =
            super::start_node(options, kubemq_management::Options::default(), None, resources).await.unwrap();
        other.lock().calls = 0;
        script(Fixture { node, runtime, disk, other }).await
    });
    result.unwrap_or_else(|failure| panic!("{failure}"))
}

impl Fixture {
    /// Returns whether the message was stored.
    async fn send(&self, channel: &str, bytes: usize) -> bool {
        let (client_id, channel, body) = (CLIENT.to_owned(), channel.to_owned(), vec![7; bytes].into());
        let message = QueueMessage { client_id, channel, body, ..QueueMessage::default() };
        !self.node.session().kubemq().send(message).await.unwrap().is_error
    }

    async fn purge(&self, channel: &str) {
        self.node.session().receiver().purge(CLIENT, channel).await.unwrap();
    }

    /// Returns the file names of the segments that are no longer written to.
    fn sealed_segments(&self) -> Vec<String> {
        let sealed = self.node.log().segments().into_iter().filter(|segment| segment.sealed);
        sealed.map(|segment| format!("{:012}.seg", segment.number)).collect()
    }

    /// Waits until none of `segments` is on the disk. Returns those that are left after the timeout.
    async fn wait_for_removal(&self, mut segments: Vec<String>) -> Vec<String> {
        let clock = &self.runtime.clock;
        let deadline = clock.now() + RECLAIM_TIMEOUT;
        while !segments.is_empty() && clock.now() < deadline {
            clock.sleep(Duration::from_millis(500)).await;
            let files = self.disk.list(Path::new("data/log")).await.unwrap();
            segments.retain(|segment| files.contains(segment));
        }
        segments
    }
}

/// Stores messages, writes a snapshot that frees nothing, and purges the messages. With `pins_segments`, each segment
/// also holds a message of another queue and has to be compacted. Returns whether the node got as far as `call`.
fn fill_before(call: u64, filling: Filling, pins_segments: bool) -> bool {
    // A node whose disk is not full at the purge reclaims space only once it is idle.
    run(Duration::from_secs(1), move |fixture| async move {
        let Fixture { node, runtime, other, .. } = &fixture;
        other.lock().fills_before = call..if filling == Filling::Once { call + 1 } else { u64::MAX };
        for _ in 0..MESSAGES {
            if pins_segments {
                fixture.send("stays", 1).await;
            }
            fixture.send("goes", MESSAGE_BYTES).await;
        }
        // This fails if an earlier snapshot has used the reserve for snapshots that free nothing.
        node.raft().snapshot().await.ok();
        runtime.clock.sleep(Duration::from_secs(2)).await;
        let segments = fixture.sealed_segments();
        if filling == Filling::UntilPurge {
            other.lock().fills_before = 0..0;
        }
        fixture.purge("goes").await;
        if filling == Filling::Forever && pins_segments {
            // Compaction finds no space, and must leave enough to remove the segments once they are unreferenced.
            runtime.clock.sleep(Duration::from_secs(5)).await;
            fixture.purge("stays").await;
        }
        let was_filled_late = other.lock().calls <= call;
        assert!(!was_filled_late || segments.len() >= 3, "the messages fill only {segments:?}");
        let left = fixture.wait_for_removal(segments).await;
        assert!(left.is_empty(), "{left:?} are left after the disk was filled before call {call}");
        other.lock().calls > call
    })
}

fn fill_before_each_call(filling: Filling, pins_segments: bool) {
    let calls = (0..).take_while(|call| fill_before(*call, filling, pins_segments)).count();
    assert!(calls > 2 * MESSAGES, "only {calls} calls were tried");
}

#[test]
fn segments_are_removed_whenever_the_disk_is_filled() {
    fill_before_each_call(Filling::Once, false);
}

#[test]
fn segments_are_removed_although_the_other_process_keeps_writing() {
    fill_before_each_call(Filling::Forever, false);
}

#[test]
fn segments_are_compacted_whenever_the_disk_is_filled() {
    fill_before_each_call(Filling::Once, true);
}

#[test]
fn segments_are_compacted_after_the_other_process_took_what_a_snapshot_released() {
    fill_before_each_call(Filling::UntilPurge, true);
}

#[test]
fn compaction_that_finds_no_space_does_not_prevent_a_later_removal() {
    fill_before_each_call(Filling::Forever, true);
}

#[test]
fn snapshots_from_before_the_disk_was_full_do_not_delay_reclaiming() {
    let left = run(4 * RECLAIM_TIMEOUT, |fixture| async move {
        for _ in 0..MESSAGES {
            assert!(fixture.send("goes", MESSAGE_BYTES).await);
            fixture.node.raft().snapshot().await.unwrap();
        }
        fixture.other.lock().fills_before = 0..u64::MAX;
        let segments = fixture.sealed_segments();
        assert!(!segments.is_empty());
        fixture.purge("goes").await;
        fixture.wait_for_removal(segments).await
    });
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn snapshots_that_freed_nothing_on_a_full_disk_do_not_delay_reclaiming() {
    let left = run(4 * RECLAIM_TIMEOUT, |fixture| async move {
        for _ in 0..MESSAGES {
            assert!(fixture.send("goes", MESSAGE_BYTES).await);
        }
        fixture.node.raft().snapshot().await.unwrap();

        fixture.other.lock().fills_before = 0..u64::MAX;
        fixture.runtime.clock.sleep(Duration::from_secs(3)).await;
        assert!(fixture.node.log().is_nearly_full());

        // These raise the backoff to its maximum.
        for _ in 0..8 {
            fixture.node.raft().snapshot().await.unwrap();
        }

        let segments = fixture.sealed_segments();
        assert!(!segments.is_empty());
        fixture.purge("goes").await;
        fixture.wait_for_removal(segments).await
    });
    assert!(left.is_empty(), "{left:?}");
}
