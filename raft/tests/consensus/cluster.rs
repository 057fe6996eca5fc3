//! Tests the guarantees of a Raft group with three voters in one process.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use kubemq_raft::memory_network::{MemoryNetwork, NetworkConditions, PartitionMode, Traffic};
use kubemq_raft::network::StreamKind;
use kubemq_raft::{Batch, Error, Member, Node, Options, Origin, PeerError, Role, Store, Submit as _, TimeFile};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::watch;
use kubemq_storage::fs::faulty::{Fault, Operation};
use kubemq_storage::fs::{Disk, FaultyDisk, MemoryDisk};
use kubemq_storage::log::{self, Log};
use kubemq_storage::snapshot::Snapshots;

use crate::harness::{self, Cluster, Recorder, TEST_TIMEOUT};

fn default_options(_: &mut Options) {}

/// Makes the election timeouts longer than a test, so that they cannot produce a new leader.
fn without_election_timeouts(options: &mut Options) {
    options.election_timeout_min = Duration::from_secs(200);
    options.election_timeout_max = Duration::from_secs(300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_elects_replicates_and_reads() {
    let cluster = Cluster::form(3, default_options).await;
    let leader = cluster.leader().await;
    cluster.write(0..50).await;
    cluster.wait_until_converged().await;
    let orders: Vec<_> = cluster.running.values().map(|voter| voter.recorder.0.lock().order.clone()).collect();
    assert_eq!(orders[0], (1..=50).collect::<Vec<_>>());
    assert!(orders.iter().all(|order| *order == orders[0]));
    for id in 1..=3 {
        cluster.check_bodies(id).await;
    }
    assert_eq!(cluster.roles().iter().filter(|role| **role == Role::Leader).count(), 1);

    // Writes committed before a read barrier are visible after it, on every node.
    let number = cluster.write([7]).await[0];
    for voter in cluster.running.values() {
        let (first, second) = tokio::join!(voter.node.read_barrier(), voter.node.read_barrier());
        first.and(second).unwrap();
        assert!(voter.recorder.0.lock().order.contains(&number));
    }
    let follower = cluster.running.iter().find(|(id, _)| **id != leader).unwrap().1;
    assert!(matches!(
        follower.node.initialize([(9, kubemq_raft::Member::default())].into()).await,
        Err(Error::AlreadyFormed)
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_snapshot_does_not_block_the_disk_space_check() {
    let runtime = Runtime::real();
    let memory = MemoryDisk::new();
    static IS_STUCK: AtomicBool = AtomicBool::new(false);
    let disk = FaultyDisk::new(Arc::new(memory.clone()), runtime.clock.clone(), |call| {
        let is_snapshot = call.operation == Operation::Write && call.path.starts_with("/data/snapshots");
        IS_STUCK.fetch_or(is_snapshot, Ordering::Relaxed);
        if is_snapshot { Fault::Delay(Duration::from_secs(3600)) } else { Fault::None }
    });
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let sizes = log::Options { segment_bytes: 32 * 1024, reserve_bytes: 1, ..log::Options::default() };
    let log = Log::open(Arc::clone(&disk), "/data/log".into(), sizes, &runtime).await.unwrap();
    let snapshots = Snapshots::open(Arc::clone(&disk), "/data/snapshots".into(), &runtime).await.unwrap();
    let peers = MemoryNetwork::new().peers(1, runtime.clone());
    let time = TimeFile::new(disk, "/data/CLOCK");
    let store = Store { log: log.clone(), snapshots, time };
    let machine = Recorder::default();
    let starting = kubemq_raft::start(Options::new(1), store, Box::new(machine), peers, runtime.clone());
    let node = starting.await.unwrap();
    node.initialize([(1, Member::default())].into()).await.unwrap();
    let until = async |what: &str, condition: &dyn Fn() -> bool| {
        let deadline = runtime.clock.now() + TEST_TIMEOUT;
        while !condition() {
            assert!(runtime.clock.now() < deadline, "timed out waiting for {what}");
            runtime.clock.sleep(Duration::from_millis(10)).await;
        }
    };
    until("an applied entry", &|| node.status().applied.is_some()).await;

    tokio::select! {
        written = node.snapshot() => panic!("the snapshot has ended: {written:?}"),
        () = until("the snapshot's first write", &|| IS_STUCK.load(Ordering::Relaxed)) => {}
    }
    assert!(!log.is_nearly_full());

    // Less than the reserve of four segments stays free. On an overfull disk, a late write would stop the log.
    let used = u64::MAX - memory.free_space("/data".as_ref()).await.unwrap();
    memory.set_capacity(used + 100 * 1024);
    until("the disk space check", &|| log.is_nearly_full()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_is_replaced_and_rejoins() {
    let mut cluster = Cluster::form(3, default_options).await;
    let first = cluster.leader().await;
    let term = cluster.running[&first].node.status().term;
    cluster.write(0..20).await;
    cluster.kill(first).await;
    let second = cluster.leader().await;
    assert_ne!(first, second);
    cluster.write(20..40).await;
    cluster.open(first).await;
    cluster.write(40..60).await;
    cluster.wait_until_converged().await;
    assert!(cluster.running[&second].node.status().term > term);
    for voter in cluster.running.values() {
        let known = voter.recorder.0.lock();
        let mut order = known.order.clone();
        order.dedup();
        assert_eq!(order, (1..=60).collect::<Vec<_>>(), "all writes are applied in order");
        assert!(!known.time_regressed, "entry timestamps increase across leaders and restarts");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_transfers_leadership_on_shutdown() {
    let mut cluster = Cluster::form(3, without_election_timeouts).await;
    cluster.running[&1].node.elect();
    let first = cluster.leader().await;
    cluster.write(0..5).await;
    let voter = cluster.running.remove(&first).unwrap();
    voter.node.shutdown().await;
    cluster.network.leave(first);
    assert_eq!(voter.node.status().role, Role::Stopped);
    let second = cluster.until("another leader", || {
        cluster.running.iter().find(|(_, voter)| voter.node.status().is_leader()).map(|(id, _)| *id)
    });
    assert_ne!(second.await, first);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_does_not_choose_a_dead_successor() {
    for (dead, survivor) in [(2, 3), (3, 2)] {
        let mut cluster = Cluster::form(3, without_election_timeouts).await;
        cluster.running[&1].node.elect();
        assert_eq!(cluster.leader().await, 1);
        cluster.write(0..5).await;
        cluster.wait_until_converged().await;
        cluster.kill(dead).await;
        let result = cluster.running[&1].node.step_down(None).await;
        let statuses: Vec<_> = cluster.running.values().map(|voter| voter.node.status()).collect();
        assert!(result.is_ok(), "{result:?}: {statuses:?}");
        assert_eq!(cluster.leader().await, survivor);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_during_a_purge_still_commits() {
    let mut cluster = Cluster::form(3, without_election_timeouts).await;
    cluster.running[&1].node.elect();
    cluster.write(0..5).await;
    // The leader retains its log for a lagging follower, and purges it once that follower has caught up.
    cluster.kill(3).await;
    cluster.write(5..10).await;
    let leader = cluster.running[&1].clone();
    leader.node.snapshot().await.unwrap();
    let purged = leader.log.state().purged;
    cluster.hang_disk(1);
    cluster.open(3).await;
    cluster.until("a purge", || (leader.log.state().purged != purged).then_some(())).await;

    cluster.write(10..15).await;
    assert!(leader.node.status().is_leader());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_is_elected_on_a_full_disk_stores_entries_once_space_is_freed() {
    let mut cluster = Cluster::form(3, without_election_timeouts).await;
    cluster.running[&1].node.elect();
    cluster.write(0..5).await;
    cluster.wait_until_converged().await;

    // The entry is larger than the space that the followers have allocated or reserved.
    for id in [2, 3] {
        let disk = &cluster.disks[&id];
        disk.set_capacity(u64::MAX - disk.free_space("/data".as_ref()).await.unwrap());
    }
    let operations = vec![vec![7; 16 << 20].into()].into();
    let batch = Batch { origin: Origin { node: 8, epoch: 1 }, number: 1, operations };
    cluster.running[&1]
        .node
        .batcher()
        .submit(batch, cluster.runtime.clock.now() + TEST_TIMEOUT, Box::new(drop))
        .unwrap();

    let are_full = || [2, 3].iter().all(|id| cluster.running[id].node.is_disk_full());
    cluster.until("two full followers", || are_full().then_some(())).await;

    cluster.kill(1).await;
    cluster.running.values().for_each(|voter| voter.node.on_leader_exit(1));
    let leader = &cluster.running[&cluster.leader().await].node;

    // No write follows, so the leader must notice the space by itself.
    cluster.disks.values().for_each(|disk| disk.set_capacity(u64::MAX));
    cluster.until("a leader with space", || (!leader.is_disk_full()).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_node_does_not_raise_the_term() {
    let cluster = Cluster::form(3, default_options).await;
    let leader = cluster.leader().await;
    cluster.write(0..3).await;
    let isolated = (1..=3).find(|id| *id != leader).unwrap();
    let term = cluster.running[&isolated].node.status().term;
    cluster.network.isolate(isolated, 1..=3, PartitionMode::Reset);
    // Long enough for several elections: the lease and the election timeout add up to one second.
    let end = cluster.runtime.clock.now() + Duration::from_secs(5);
    while cluster.runtime.clock.now() < end {
        assert_eq!(cluster.running[&isolated].node.status().term, term, "no node granted the pre-vote");
        cluster.runtime.clock.sleep(Duration::from_millis(20)).await;
    }
    // On a busy machine, the other nodes may have held an election in the meantime.
    let newest = || cluster.running.values().map(|voter| voter.node.status().term).max();
    let before = newest();
    cluster.network.heal();
    cluster.leader().await;
    assert_eq!(newest(), before, "the rejoining node did not force an election");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_leader_loses_its_lease() {
    let cluster = Cluster::form(3, default_options).await;
    let first = cluster.leader().await;
    cluster.network.isolate(first, 1..=3, PartitionMode::Blackhole);
    let isolated = &cluster.running[&first].node;
    cluster.until("an expired lease", || (!isolated.status().quorum_contact).then_some(())).await;
    assert!(isolated.read_barrier().await.is_err());
    let others = || cluster.running.iter().find(|(id, voter)| **id != first && voter.node.status().quorum_contact);
    let second = cluster.until("another leader", || others().map(|(id, _)| *id)).await;
    cluster.network.heal();
    cluster.until("one leader", || (!isolated.status().is_leader()).then_some(())).await;
    assert_eq!(cluster.leader().await, second);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_behind_the_purge_point_gets_the_snapshot_with_its_bodies() {
    let mut cluster = Cluster::form(3, |options| options.retention_bytes = 0).await;
    let leader = cluster.leader().await;
    cluster.write(0..20).await;
    cluster.wait_until_converged().await;
    let lagging = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(lagging).await;
    // Overwrite some keys, so that there is something to purge and reclaim. Other keys stay referenced below the purge
    // point.
    cluster.write((0..200).map(|n| 100 + n % 20)).await;
    cluster.wait_until_converged().await;
    let mut min_purged = u64::MAX;
    // Snapshot both nodes, so that it does not matter which is the leader later.
    for (id, voter) in &cluster.running {
        let before = voter.log.segments().len();
        voter.node.snapshot().await.unwrap();
        let purged = voter.node.status().purged.expect("the log was purged").index;
        assert!(purged > 25, "the lagging follower must need purged entries: {purged}");
        min_purged = min_purged.min(purged);
        let after = voter.log.segments().len();
        assert!(after < before, "unreferenced segments were reclaimed: {before} before, {after} after");
        cluster.check_bodies(*id).await;
    }

    cluster.open(lagging).await;
    cluster.write(300..310).await;
    cluster.wait_until_converged().await;
    let lagging_node = &cluster.running[&lagging].node;
    let installed = cluster.until("an installed snapshot", || lagging_node.status().snapshot).await;
    assert!(installed.index >= min_purged);
    for id in 1..=3 {
        cluster.check_bodies(id).await;
    }
    // The installed snapshot survives a restart.
    cluster.kill(lagging).await;
    cluster.open(lagging).await;
    cluster.wait_until_converged().await;
    cluster.check_bodies(lagging).await;
}

/// Blocks snapshot transfers.
struct SnapshotGate {
    /// Whether a transfer was attempted.
    seen: watch::Sender<bool>,
    /// Whether transfers may proceed.
    open: watch::Receiver<bool>,
}

#[async_trait]
impl NetworkConditions for SnapshotGate {
    async fn transmit(&self, _: u64, _: u64, traffic: Traffic, _: usize) -> Result<(), PeerError> {
        if traffic == Traffic::Stream(StreamKind::Snapshot) {
            self.seen.send(true);
            self.open.clone().wait_for(|open| *open).await.map_err(|_| PeerError::Timeout)?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_space_is_reclaimed_while_a_snapshot_receiver_is_unresponsive() {
    let mut cluster = Cluster::form(3, |options| options.retention_bytes = 0).await;
    let leader = cluster.leader().await;
    let lagging = (1..=3).find(|id| *id != leader).unwrap();
    cluster.kill(lagging).await;
    cluster.write((0..200).map(|n| n % 40)).await;
    let (seen, sent) = watch::channel(false);
    let (open, held) = watch::channel(false);
    cluster.network.set_conditions(Some(Arc::new(SnapshotGate { seen, open: held })));
    for voter in cluster.running.values() {
        voter.node.snapshot().await.unwrap();
    }
    cluster.open(lagging).await;
    cluster.until("a snapshot transfer", || sent.borrow().then_some(())).await;

    // Overwrite some of the keys that the snapshot references.
    cluster.write((0..200).map(|n| n % 20)).await;
    let leader = &cluster.running[&cluster.leader().await];
    let before = leader.log.segments().len();
    leader.node.snapshot().await.unwrap();
    cluster.until("reclaimed disk space", || (leader.log.segments().len() < before).then_some(())).await;

    open.send(true);
    cluster.wait_until_converged().await;
    for id in 1..=3 {
        cluster.check_bodies(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_receives_the_whole_state() {
    let mut cluster = Cluster::start(2, |options| options.retention_bytes = 0).await;
    let first = cluster.running[&1].node.clone();
    first.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
    for key in 0..100 {
        // Only node 1 is a member so far, so the harness must ignore node 2.
        let other = cluster.running.remove(&2).unwrap();
        cluster.write([key]).await;
        cluster.running.insert(2, other);
    }
    first.snapshot().await.unwrap();
    let member = kubemq_raft::Member { address: "memory:2".to_owned() };
    let end = first.status().last;
    first.add_learner(2, member, true).await.unwrap();
    assert!(first.status().matched[&2] >= end, "a voter that has not caught up would delay every commit");
    first.change_voters([1, 2].into(), false).await.unwrap();
    cluster.wait_until_converged().await;
    // The log alone was not enough to catch up.
    cluster.until("an installed snapshot", || cluster.running[&2].node.status().snapshot).await;
    cluster.check_bodies(2).await;
    assert_eq!(cluster.running[&2].node.status().voters.len(), 2);
}

/// The nodes share the test's thread, so the change makes no progress while the test polls it.
#[tokio::test]
async fn a_membership_change_completes_after_its_caller_cancels() {
    let cluster = Cluster::form(3, without_election_timeouts).await;
    cluster.running[&1].node.elect();
    cluster.write([1]).await;
    let leader = cluster.leader().await;
    let node = &cluster.running[&leader].node;
    cluster.until("the first commit of the term", || node.status().applied.filter(|id| id.term > 0)).await;

    // Poll the change once and drop it. That is enough to propose the first of its two entries.
    let result = node.change_voters([leader, leader % 3 + 1].into(), false).now_or_never();
    assert!(result.is_none(), "{result:?}");
    let status = cluster.until("two voters", || Some(node.status()).filter(|status| status.voters.len() == 2)).await;
    assert!(!status.is_joint && status.learners.is_empty(), "{status:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_restart_with_the_same_state() {
    let mut cluster = Cluster::form(3, default_options).await;
    cluster.write(0..60).await;
    let leader = cluster.leader().await;
    cluster.running[&leader].node.snapshot().await.unwrap();
    cluster.write(30..90).await;
    let before = cluster.wait_until_converged().await;
    for id in 1..=3 {
        cluster.kill(id).await;
    }
    for id in 1..=3 {
        cluster.open(id).await;
    }
    cluster.leader().await;
    for voter in cluster.running.values() {
        voter.node.wait_for_recovery(harness::TEST_TIMEOUT).await.unwrap();
    }
    for voter in cluster.running.values() {
        assert_eq!(voter.recorder.0.lock().keys().len(), 90);
    }
    for id in 1..=3 {
        cluster.check_bodies(id).await;
    }
    // Time ticks keep advancing the time, so only the values are compared with those from before the restart.
    assert_ne!(before, 0);
    cluster.write([1000]).await;
    assert!(cluster.running.values().all(|voter| !voter.recorder.0.lock().time_regressed));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_steps_down_if_a_peer_voted_for_it_in_a_later_term() {
    const LATER_TERM: u64 = 1_000_000;
    let mut cluster = Cluster::form(3, default_options).await;
    cluster.write(0..3).await;
    let leader = cluster.leader().await;
    let peer = leader % 3 + 1;
    cluster.network.leave(peer);
    let stopped = cluster.running.remove(&peer).unwrap();
    stopped.node.stop().await;
    stopped.log.save_vote(kubemq_storage::Vote { term: LATER_TERM, node: leader, committed: false }).await.unwrap();
    stopped.log.close().await.unwrap();
    cluster.open(peer).await;

    let has_moved_on = || cluster.running.values().all(|voter| voter.node.status().term > LATER_TERM).then_some(());
    cluster.until("an election after the later term", has_moved_on).await;
    cluster.write(3..6).await;
    cluster.wait_until_converged().await;
    assert_eq!(cluster.running[&peer].recorder.0.lock().keys().len(), 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_written_after_an_idle_period() {
    let cluster = Cluster::start(1, |options| options.snapshot_idle = std::time::Duration::from_millis(300)).await;
    let node = cluster.running[&1].node.clone();
    node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
    cluster.write(0..30).await;
    let last = node.status().applied.unwrap().index;
    cluster.until("a snapshot of all writes", || node.status().snapshot.filter(|written| written.index >= last)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_voter_is_ready_immediately_and_reclaims_disk_space() {
    let mut cluster = Cluster::start(1, default_options).await;
    cluster.running[&1].node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
    assert!(cluster.running[&1].node.status().quorum_contact);
    cluster.write((0..300).map(|n| n % 3)).await;
    assert!(cluster.running[&1].log.segments().len() > 5);
    cluster.running[&1].node.snapshot().await.unwrap();
    assert!(cluster.running[&1].log.segments().len() <= 2, "{:?}", cluster.running[&1].log.segments());
    cluster.check_bodies(1).await;
    let before = cluster.running[&1].node.digest().1;
    for _ in 0..3 {
        cluster.kill(1).await;
        cluster.open(1).await;
        let node = cluster.running[&1].node.clone();
        node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
        assert_eq!(node.digest().1, before);
        node.read_barrier().await.unwrap();
    }
    cluster.check_bodies(1).await;
    cluster.write(0..3).await;
    assert!(!cluster.running[&1].recorder.0.lock().time_regressed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_runs_in_rounds_until_disk_space_is_reclaimed() {
    let cluster = Cluster::start(1, |options| options.max_compaction_ranges = 3).await;
    let voter = &cluster.running[&1];
    voter.node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
    // One key per segment is never overwritten.
    cluster.write((0..300).map(|n| if n % 30 == 0 { 1000 + n } else { n % 3 })).await;
    voter.node.snapshot().await.unwrap();
    assert!(voter.log.segments().len() > 5, "compaction needs several rounds: {:?}", voter.log.segments());
    cluster.until("reclaimed disk space", || (voter.log.segments().len() <= 3).then_some(())).await;
    cluster.check_bodies(1).await;
}

/// Flips a bit in the middle of snapshot file `number`. A second call restores it.
fn toggle_snapshot_corruption(cluster: &Cluster, id: u64, number: usize) {
    assert!(cluster.disks[&id].flip_bit(&snapshot_path(number), 8 * 100), "the snapshot file exists");
}

fn snapshot_path(number: usize) -> PathBuf {
    PathBuf::from(format!("/data/snapshots/{number:020}.snapshot"))
}

async fn standalone() -> (Cluster, Node) {
    let cluster = Cluster::start(1, default_options).await;
    let node = cluster.running[&1].node.clone();
    node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
    (cluster, node)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicted_state_is_carried_from_snapshot_to_snapshot() {
    let (mut cluster, mut node) = standalone().await;
    let dropped = |cluster: &Cluster| cluster.running[&1].recorder.0.lock().evicted();
    assert!(node.durable_snapshot().is_none());
    cluster.write(0..50).await;
    assert_eq!(dropped(&cluster), 0);
    node.snapshot().await.unwrap();
    assert_eq!(dropped(&cluster), 50);
    let first = node.durable_snapshot().unwrap();
    for round in 1..5 {
        cluster.write((round * 10)..(50 + round * 10)).await;
        assert_eq!(dropped(&cluster), usize::try_from(round * 10).unwrap());
        cluster.check_bodies(1).await;
        node.snapshot().await.unwrap();
        cluster.check_bodies(1).await;
        if round == 3 {
            cluster.kill(1).await;
            cluster.open(1).await;
            node = cluster.running[&1].node.clone();
            node.start_standalone(harness::TEST_TIMEOUT).await.unwrap();
        }
        assert_eq!(dropped(&cluster), usize::try_from(50 + round * 10).unwrap());
        cluster.check_bodies(1).await;
    }
    // The snapshot that was held throughout is still readable, and the newest one contains every key.
    for (held, keys) in [(first, 50), (node.durable_snapshot().unwrap(), 90)] {
        let mut reader = held.reader().await.unwrap();
        let mut chunks = 0;
        while reader.next_chunk().await.unwrap().is_some() {
            chunks += 1;
        }
        assert_eq!(chunks, keys + 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_fails_and_purges_nothing_if_the_previous_one_is_corrupt() {
    let (cluster, node) = standalone().await;
    cluster.write(0..20).await;
    node.snapshot().await.unwrap();
    cluster.write((0..300).map(|n| 100 + n % 20)).await;
    let purged = node.status().purged;
    let segments = cluster.running[&1].log.segments().len();
    assert!(segments > 2);
    toggle_snapshot_corruption(&cluster, 1, 1);
    for _ in 0..2 {
        let failed = node.snapshot().await;
        assert!(matches!(&failed, Err(Error::Storage(error)) if error.is_corruption()), "{failed:?}");
        assert_eq!(node.status().purged, purged);
        assert_eq!(cluster.running[&1].log.segments().len(), segments);
    }
    assert!(
        !cluster.disks[&1].list(&PathBuf::from("/data/snapshots")).await.unwrap().iter().any(|n| n.contains("temp"))
    );
    // The node keeps running, and has lost nothing once the file is readable again.
    cluster.write(200..210).await;
    toggle_snapshot_corruption(&cluster, 1, 1);
    node.snapshot().await.unwrap();
    assert!(cluster.running[&1].log.segments().len() < segments);
    assert_eq!(cluster.running[&1].recorder.0.lock().evicted(), 50);
    cluster.check_bodies(1).await;
}

/// Returns a cluster in which node 1 is stopped and has two snapshots, and its log reaches back to before the older
/// one.
async fn with_two_snapshots() -> Cluster {
    let mut cluster = Cluster::form(3, default_options).await;
    cluster.leader().await;
    cluster.running[&1].node.elect();
    cluster.until("node 1 leads", || cluster.running[&1].node.status().quorum_contact.then_some(())).await;
    cluster.write(0..20).await;
    cluster.wait_until_converged().await;
    // The leader retains its log for a lagging follower.
    cluster.kill(3).await;
    for keys in [10..30, 20..40, 30..50] {
        cluster.write(keys.clone()).await;
        if keys.start < 30 {
            cluster.running[&1].node.snapshot().await.unwrap();
        }
    }
    cluster.kill(1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_falls_back_to_the_previous_snapshot_if_the_newest_is_corrupt() {
    let mut cluster = with_two_snapshots().await;
    toggle_snapshot_corruption(&cluster, 1, 2);
    cluster.open(1).await;
    cluster.open(3).await;
    cluster.leader().await;
    let recorder = &cluster.running[&1].recorder;
    cluster.until("all keys", || (recorder.0.lock().keys().len() == 50).then_some(())).await;
    let held = cluster.running[&1].node.durable_snapshot().unwrap();
    assert_eq!(held.file().number, 1);
    assert!(recorder.0.lock().evicted() > 0);
    cluster.check_bodies(1).await;
    cluster.running[&1].node.snapshot().await.unwrap();
    assert_eq!(recorder.0.lock().evicted(), 50);
    cluster.check_bodies(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_readable_snapshot_does_not_start() {
    let mut cluster = with_two_snapshots().await;
    toggle_snapshot_corruption(&cluster, 1, 1);
    toggle_snapshot_corruption(&cluster, 1, 2);
    let failed = cluster.try_open(1).await;
    assert!(matches!(&failed, Err(Error::Storage(error)) if error.is_corruption()), "{failed:?}");
    // A file from a newer version is not corrupt, so the node must not fall back to an older snapshot.
    toggle_snapshot_corruption(&cluster, 1, 1);
    toggle_snapshot_corruption(&cluster, 1, 2);
    assert!(cluster.disks[&1].flip_bit(&snapshot_path(2), 8 * 8 + 3));
    let failed = cluster.try_open(1).await;
    assert!(
        matches!(failed, Err(Error::Storage(kubemq_storage::Error::UnknownVersion { found: 9, .. }))),
        "{failed:?}"
    );
}
