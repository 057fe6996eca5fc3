//! Guarantee: a node that returns with a disk that is 80% full catches up, although all messages were replaced while it
//! was away. Until then it still votes.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, take_all};
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shim::slow_disk;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::{Client, Options, Server};
use serde_json::Value;

use super::health::make_leader;

const MIB: u64 = 1 << 20;
/// With the reserves and the next segment, this fills 80% of the disk.
const BACKLOG_MIB: usize = 50;
const DISK_BYTES: u64 = 80 * MIB;
const FLUSH_MILLISECONDS: i64 = 20;

/// Sends one MiB to `queue`.
async fn send(client: &Client, queue: &str) {
    client.fill(queue, (0..16).map(|_| vec![7; 64 << 10])).await;
}

/// Returns a cluster whose first node leads, and whose third is on this disk.
async fn start(disk: &SmallDisk) -> Cluster {
    let cluster = Cluster::start_each(|node| Options {
        data: (node == 2).then(|| disk.path().join("data")),
        errors_expected: node == 2,
        ..Options::of(&["store.segmentSize=2MiB", "store.snapshotIdle=1"])
    })
    .await;
    make_leader(&cluster, 0).await;
    cluster
}

/// Returns a cluster whose third node has stopped with a backlog of which only `kept` remains at the others.
async fn with_outdated_node(disk: &SmallDisk) -> (Cluster, Vec<String>) {
    let mut cluster = start(disk).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;

    // Every segment holds something that is still needed.
    let kept: Vec<String> = (0..BACKLOG_MIB).map(|number| number.to_string()).collect();
    for body in &kept {
        client.fill("kept", [body.clone()]).await;
        send(&client, "backlog").await;
    }
    Client::connect(&cluster.nodes[2].grpc()).await.peek("kept", 1, 30).await;
    cluster.nodes[2].stop().await;

    for _ in 0..2 * BACKLOG_MIB {
        client.take("backlog", 16).await;
        send(&client, "backlog").await;
    }
    (cluster, kept)
}

/// Makes the second node the leader once it has purged its log, so that the third needs a snapshot.
async fn require_snapshot(cluster: &Cluster) {
    let max_bytes = (BACKLOG_MIB as u64 + 10) * MIB;
    cluster.nodes[1].wait_for_metric("kubemq_store_bytes", |bytes| bytes < max_bytes as f64).await;

    make_leader(cluster, 1).await;
}

/// Checks that the third node catches up, and has every message in its own files.
async fn assert_has_messages(cluster: &mut Cluster, kept: &[String]) {
    cluster.nodes[2].wait_ready().await;
    let client = Client::connect(&cluster.nodes[2].grpc()).await;

    take_all(&client, "kept", kept).await;
    for _ in 0..BACKLOG_MIB {
        client.take("backlog", 16).await;
    }
}

/// Also checks that its disk was never completely full.
async fn assert_catches_up(cluster: &mut Cluster, kept: &[String]) {
    assert_has_messages(cluster, kept).await;

    let errors = cluster.nodes[2].error_lines();
    assert!(errors.iter().all(|line| line.contains("nearly full")), "{errors:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_returning_node_replays_more_log_than_its_disk_has_space_for() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let (mut cluster, kept) = with_outdated_node(&disk).await;

    cluster.nodes[2].launch();

    assert_catches_up(&mut cluster, &kept).await;
}

/// The leader sends more entries ahead than this disk's reserve holds, and slow flushes let them pile up.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_returning_node_with_slow_flushes_accepts_no_more_than_it_has_space_for() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let (mut cluster, kept) = with_outdated_node(&disk).await;
    let flushes = slow_disk();
    flushes.set(FLUSH_MILLISECONDS);

    cluster.nodes[2].options().environment = flushes.environment();
    cluster.nodes[2].launch();
    cluster.nodes[2].wait_ready().await;
    flushes.set(0);

    assert_catches_up(&mut cluster, &kept).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_returning_node_makes_space_for_messages_that_exceed_its_reserve() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let mut cluster = start(&disk).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let body = |number: u8| vec![number; 12 << 20];

    for number in 0..4 {
        client.fill("backlog", [body(number)]).await;
    }
    Client::connect(&cluster.nodes[2].grpc()).await.peek("backlog", 1, 30).await;
    cluster.nodes[2].stop().await;

    for number in 4..12 {
        client.take("backlog", 1).await;
        client.fill("backlog", [body(number)]).await;
    }
    cluster.nodes[2].restart().await;

    let client = Client::connect(&cluster.nodes[2].grpc()).await;
    for number in 8..12 {
        assert!(client.take("backlog", 1).await[0].body == body(number), "message {number} differs");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_returning_node_makes_space_for_a_snapshot() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let (mut cluster, kept) = with_outdated_node(&disk).await;
    require_snapshot(&cluster).await;

    cluster.nodes[2].launch();

    assert_catches_up(&mut cluster, &kept).await;
    assert!(!cluster.nodes[2].log().contains("the disk is full"), "the first attempt succeeds");
}

/// Kills the third node after it has removed old bodies and received new ones.
async fn interrupt_resync(cluster: &mut Cluster) {
    require_snapshot(cluster).await;

    // The transfer cannot complete while this queue exists.
    let client = Client::connect(&cluster.nodes[1].grpc()).await;
    for _ in 0..BACKLOG_MIB {
        send(&client, "excess").await;
    }
    cluster.nodes[2].launch();
    cluster.nodes[2].wait_for_log("the disk is full").await;
    cluster.nodes[2].kill();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_cluster_is_recovered_from_a_node_in_the_middle_of_a_resync() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let (mut cluster, kept) = with_outdated_node(&disk).await;
    interrupt_resync(&mut cluster).await;
    cluster.nodes[..2].iter_mut().for_each(Server::kill);
    cluster.nodes[..2].iter().for_each(Server::lose_data);

    let data = cluster.nodes[2].data();
    printed(&kubemq(&["doctor", "--files-only", "--data", data.to_str().unwrap()]).await, 0);
    disk.leave_free(0).unwrap();
    printed(&kubemq(&["cluster", "recover", "--yes", "--data", data.to_str().unwrap()]).await, 0);
    disk.remove_filler().unwrap();
    cluster.nodes[2].restart().await;

    // These get the entry indexes of the bodies that the resync has left.
    let new: Vec<String> = (0..10 * BACKLOG_MIB).map(|number| format!("new {number}")).collect();
    let client = Client::connect(&cluster.nodes[2].grpc()).await;
    for body in &new {
        client.fill("new", [body.clone()]).await;
    }
    for node in &mut cluster.nodes[..2] {
        node.restart().await;
    }

    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    take_all(&client, "kept", &kept).await;
    take_all(&client, "new", &new).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_node_that_crashes_after_making_space_still_votes() {
    let disk = SmallDisk::new(DISK_BYTES).unwrap();
    let (mut cluster, kept) = with_outdated_node(&disk).await;
    interrupt_resync(&mut cluster).await;
    // The next leader must have applied this, because it can commit nothing until the resync is complete.
    Api::of(&cluster.nodes[0]).ok("DELETE", "/channels/queues/excess", &Value::Null).await;

    cluster.nodes[1].kill();
    cluster.nodes[2].launch();

    assert_has_messages(&mut cluster, &kept).await;
    let errors = cluster.nodes[2].error_lines();
    assert!(errors.iter().all(|line| line.contains("nearly full") || line.contains("the disk is full")), "{errors:?}");
}
