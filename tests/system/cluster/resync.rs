//! Guarantee: a resync and a backup read the log about once, however many channels share it. A resync shows its
//! progress, and says why it fails.

use std::fs;

use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::shim::slow_disk;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};

const QUEUES: usize = 20;
const BODY_BYTES: usize = 500;
const INDEX_LIMIT: f64 = 1_048_576.0;

fn body(number: usize) -> String {
    format!("{number:0BODY_BYTES$}")
}

/// Leaves interleaved queues in a node's directory, and a log that is purged, so that other nodes need a snapshot.
async fn fill_standalone(node: &Server, messages: usize) {
    let mut server =
        Server::start_with(Options { data: Some(node.data()), ..Options::of(&["store.snapshotIdle=1"]) }).await;
    let client = Client::connect(&server.grpc()).await;
    for first in (0..messages).step_by(1_000) {
        let numbers = first..first + 1_000;
        client.fill_with(numbers.map(|number| message(&format!("q{}", number % QUEUES), body(number)))).await;
    }

    // A run takes at least five bytes.
    server.wait_for_metric("kubemq_snapshot_bytes", |bytes| bytes > 5.0 * messages as f64).await;
    drop(client);
    server.stop().await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn a_resync_and_a_backup_of_interleaved_queues_read_the_log_once() {
    // Their index is larger than its limit, and their bodies are larger than the log's caches.
    const MESSAGES: usize = 60_000;
    const MAX_READ: u64 = (2 * MESSAGES * BODY_BYTES) as u64;
    let mut cluster = Cluster::prepare(|_| Options::of(&["limits.index=1MiB"]));
    fill_standalone(&cluster.nodes[0], MESSAGES).await;
    cluster.start_all().await;
    cluster.wait_for_voters(3).await;

    cluster.nodes[2].stop().await;
    cluster.nodes[2].lose_data();
    let read_by_others = |cluster: &Cluster| cluster.nodes[..2].iter().map(Server::bytes_read).sum::<u64>();
    let before = read_by_others(&cluster);
    cluster.nodes[2].restart().await;
    let peeked = Client::connect(&cluster.nodes[2].grpc()).await.peek("q7", 500, 30).await;

    let read = read_by_others(&cluster) - before;
    assert!(read <= MAX_READ, "the resync read {read} bytes");
    assert_eq!(bodies(&peeked.messages), (7..).step_by(QUEUES).take(500).map(body).collect::<Vec<_>>());
    assert!(cluster.nodes[2].metric("kubemq_index_memory_bytes") < INDEX_LIMIT);

    // The first node has the original segments, and the last has body files.
    let directory = tempfile::tempdir().unwrap();
    for node in [&cluster.nodes[0], &cluster.nodes[2]] {
        let file = directory.path().join(node.id().to_string());
        let before = node.bytes_read();
        node.manage(&["backup", "save", file.to_str().unwrap()]).await;

        let read = node.bytes_read() - before;
        assert!(read <= MAX_READ, "the backup read {read} bytes");
        assert_eq!(node.metric("kubemq_backup_sent_bytes_total"), file.metadata().unwrap().len() as f64);

        let summary = printed(&kubemq(&["backup", "verify", file.to_str().unwrap(), "--output", "json"]).await, 0);
        let summary: serde_json::Value = serde_json::from_str(&summary).unwrap();
        assert_eq!(summary["queues"]["messages"], MESSAGES);
        assert_eq!(summary["messages"], MESSAGES, "the total by which progress is measured");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_resync_backs_off_and_says_why() {
    let disk = slow_disk();
    let mut cluster = Cluster::prepare(|_| Options::default());
    fill_standalone(&cluster.nodes[0], 8_000).await;
    cluster.nodes[2].options().environment.extend(disk.environment());

    // Without this directory, the node cannot store a snapshot.
    let snapshots = cluster.nodes[2].data().join("snapshots");
    let moved = snapshots.with_extension("moved");
    cluster.nodes[2].launch();
    let is_open = async || fs::read_dir(&snapshots).ok()?.next().map(drop);
    wait_until("the directory of snapshots", WAIT_TIMEOUT, is_open).await;
    fs::rename(&snapshots, &moved).unwrap();
    cluster.nodes[..2].iter_mut().for_each(Server::launch);
    cluster.nodes[0].wait_ready().await;

    let leader = &cluster.nodes[0];
    leader.wait_for_log("1.6s").await;
    leader.wait_for_log("a node is resyncing").await;
    let status = leader.manage(&["cluster", "status"]).await;
    assert!(status.contains("it is resyncing; attempt ") && status.contains("snapshots"), "{status}");
    assert!(leader.metric("kubemq_resync_failed_attempts") >= 4.0);

    disk.set(1_500);
    fs::rename(&moved, &snapshots).unwrap();
    Api::of(leader).get_when("/cluster", |view| view.to_string().contains("% of 8000 messages; attempt")).await;

    disk.set(0);
    cluster.nodes[1].wait_ready().await;
    cluster.nodes[2].wait_ready().await;
    cluster.wait_until_healthy().await;
    assert_eq!(cluster.nodes[0].metric("kubemq_resync_failed_attempts"), 0.0);
}
