//! Guarantee: a full disk stops sends and nothing else, and every node returns by itself once the backlog is consumed. A
//! copy fits where the original did. No acknowledged message is lost when a log loses its end.

use std::time::Duration;

use futures_util::future::join_all;
use kubemq_proto::strings::Rejection;
use kubemq_tests::api::Api;
use kubemq_tests::client::{get, message};
use kubemq_tests::cluster::{Cluster, take_all};
use kubemq_tests::corruption::find;
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, sleep, wait_until};
use tonic::Code;

use super::health::make_leader;

const MIB: u64 = 1 << 20;

fn on(disk: &SmallDisk) -> Options {
    Options { data: Some(disk.path().join("data")), errors_expected: true, ..Options::of(&["store.segmentSize=2MiB"]) }
}

/// Returns a cluster on disks of these sizes, whose first node leads.
async fn start(mebibytes: [u64; 3]) -> (Cluster, [SmallDisk; 3]) {
    let disks = mebibytes.map(|size| SmallDisk::new(size * MIB).unwrap());
    let cluster = Cluster::start_each(|node| on(&disks[node])).await;

    make_leader(&cluster, 0).await;
    (cluster, disks)
}

/// Sends batches until a message is rejected for lack of space. Returns how many were stored.
async fn fill(server: &Server, count: usize, bytes: usize) -> usize {
    let client = Client::connect(&server.grpc()).await;
    let mut stored = 0;

    loop {
        let results = client.batch((0..count).map(|_| message("work", vec![b'.'; bytes]))).await.results;
        stored += results.iter().filter(|result| !result.is_error).count();

        if let Some(rejected) = results.iter().find(|result| result.is_error) {
            assert_eq!(rejected.error, Rejection::NoSpace.to_string());
            return stored;
        }
    }
}

/// Receives exactly `count` messages.
async fn drain(server: &Server, count: usize) {
    let client = Client::connect(&server.grpc()).await;
    let mut received = 0;

    wait_until("the whole backlog", WAIT_TIMEOUT, async || {
        received += client.receive("work", 1000, 1).await.messages.len();
        (received >= count).then_some(())
    })
    .await;
    assert_eq!(received, count);
    client.assert_empty("work").await;
}

/// Waits until each node stores a message. None of them was restarted.
async fn assert_all_return(cluster: &Cluster) {
    cluster.wait_until_healthy().await;

    for node in &cluster.nodes {
        node.wait_until_in_service().await;
        let client = Client::connect(&node.grpc()).await;
        let is_stored = async || (!client.send(message("after", "x")).await.is_error).then_some(());
        wait_until("an accepted send", WAIT_TIMEOUT, is_stored).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn large_sends_through_all_nodes_at_once_cannot_overfill_the_disks() {
    let (cluster, _disks) = start([48; 3]).await;
    let send = async |node: &Server| Client::connect(&node.grpc()).await.send(message("work", vec![7; 12 << 20])).await;

    let results = join_all(cluster.nodes.iter().map(send)).await;

    let rejected: Vec<_> = results.iter().filter(|result| result.is_error).collect();
    assert!((1..3).contains(&rejected.len()), "{results:?}");
    assert!(rejected.iter().all(|result| result.error == Rejection::NoSpace.to_string()), "{results:?}");
    assert!(cluster.nodes.iter().all(|node| !node.log().contains("this node stores nothing")));

    drain(&cluster.nodes[1], results.len() - rejected.len()).await;
    assert_all_return(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_full_node_ends_the_stream_of_a_consumer_whose_message_it_gives_up() {
    let (cluster, _disks) = start([80, 80, 36]).await;
    let other = Client::connect(&cluster.nodes[0].grpc()).await;
    other.fill("held", ["job"]).await;

    let mut worker = Client::connect(&cluster.nodes[2].grpc()).await.downstream().await;
    worker.send(get("held", 1, 20_000)).await;
    assert_eq!(worker.next().await.messages.len(), 1);

    fill(&cluster.nodes[1], 4, 100_000).await;

    let status = worker.final_status().await;
    assert!(status.code() == Code::Aborted && status.message().contains("disk is full"), "{status}");
    assert_eq!(other.take("held", 1).await[0].body, "job");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_leader_with_a_smaller_disk_hands_over_fills_up_and_returns_after_the_drain() {
    let (mut cluster, _disks) = start([36, 80, 80]).await;

    let stored = fill(&cluster.nodes[1], 4, 100_000).await;
    assert!(stored as u64 * 100_000 > 45 * MIB, "only {stored} messages fit on the larger disks");

    let is_reported = async || cluster.member(1, 0)?["ails"].as_str()?.contains("disk is full").then_some(());
    wait_until("the full node to be reported", WAIT_TIMEOUT, is_reported).await;
    let is_unready = async || (http_get(&cluster.nodes[0].http(), "/ready").ok()?.0 != 200).then_some(());
    wait_until("the full node to fail its readiness check", WAIT_TIMEOUT, is_unready).await;

    // It also starts, and votes, on its full disk.
    cluster.nodes[0].kill();
    cluster.nodes[0].launch();
    cluster.nodes[1].kill();
    cluster.nodes[1].restart().await;

    drain(&cluster.nodes[1], stored).await;
    assert_all_return(&cluster).await;
}

/// The followers report their space once a second, so the leader usually admits the message.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn an_admitted_message_that_fits_on_no_follower_does_not_block_the_drain() {
    let (cluster, disks) = start([96; 3]).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("work", (0..20).map(|_| vec![7; 100_000])).await;
    let large = message("work", vec![7; 12 << 20]);

    disks[1..].iter().for_each(|disk| disk.leave_free(0).unwrap());
    assert!(client.send(large).await.is_error);

    drain(&cluster.nodes[0], 20).await;
    disks[1..].iter().for_each(|disk| disk.remove_filler().unwrap());
    assert_all_return(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_follower_that_is_elected_on_a_full_disk_is_healthy_once_space_is_freed() {
    let (mut cluster, disks) = start([96; 3]).await;
    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    let large = message("work", vec![7; 12 << 20]);
    let is_full = |node: &Server| node.log().contains("this node stores nothing");
    let are_full = async || cluster.nodes[1..].iter().all(is_full).then_some(());

    // As above, the leader usually admits the message.
    disks[1..].iter().for_each(|disk| disk.leave_free(0).unwrap());
    tokio::select! {
        () = wait_until("two full followers", WAIT_TIMEOUT, are_full) => {}
        result = client.send(large) => assert!(result.is_error),
    }

    cluster.nodes[0].kill();
    cluster.leader().await;
    disks[1..].iter().for_each(|disk| disk.remove_filler().unwrap());
    cluster.nodes[0].restart().await;

    assert_all_return(&cluster).await;
}

fn segments_of_at_least(bytes: u64, disk: &SmallDisk) -> usize {
    let files = std::fs::read_dir(disk.path().join("data/log")).unwrap();

    files.flatten().filter(|file| file.metadata().is_ok_and(|metadata| metadata.len() >= bytes)).count()
}

/// Half a segment is more than the reserve for compaction.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn large_segments_are_compacted_on_a_disk_without_free_space() {
    let disk = SmallDisk::new(400 * MIB).unwrap();
    let arguments = ["--set", "store.segmentSize=32MiB"].map(str::to_owned).into();
    let (server, client) = connected_with(Options { arguments, ..on(&disk) }).await;
    for _ in 0..60 {
        client.fill("work", [vec![7; 1 << 20]]).await;
        client.fill("kept", [vec![7; 1 << 20]]).await;
    }

    // Compaction borrows the second spare, which a node allocates a second after its start.
    let has_spares = async || (segments_of_at_least(32 * MIB, &disk) == 6).then_some(());
    wait_until("four segments and two spares", WAIT_TIMEOUT, has_spares).await;

    disk.leave_free(0).unwrap();
    let free = || server.metric("kubemq_store_free_bytes");
    wait_until("the check of the disk", WAIT_TIMEOUT, async || (free() < MIB as f64).then_some(())).await;
    Api::of(&server).ok("DELETE", "/channels/queues/work", &serde_json::Value::Null).await;

    wait_until("free space", WAIT_TIMEOUT, async || (free() > 20.0 * MIB as f64).then_some(())).await;
    assert_eq!(client.queue_info("kept").await.waiting, 60);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs to mount a file system: tests/run all"]
async fn a_backlog_of_small_messages_is_copied_and_restored_to_an_equal_disk() {
    let (mut cluster, _disks) = start([40; 3]).await;
    let stored = fill(&cluster.nodes[0], 5000, 40).await;
    let original = cluster.nodes[0].metric("kubemq_store_bytes");

    cluster.nodes[2].stop().await;
    cluster.nodes[2].lose_data();
    // The others must not have the entries any more.
    cluster.nodes[0].wait_for_metric("kubemq_snapshot_bytes", |bytes| bytes > 0.0).await;
    cluster.nodes[2].restart().await;
    assert!(cluster.nodes[2].metric("kubemq_store_bytes") <= 1.1 * original);

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    cluster.nodes[0].manage(&["backup", "save", backup.to_str().unwrap()]).await;

    // As in the runbook, the command does not know the segment size.
    let disk = SmallDisk::new(40 * MIB).unwrap();
    let data = disk.path().join("data");
    printed(&kubemq(&["backup", "restore", backup.to_str().unwrap(), "--data", data.to_str().unwrap()]).await, 0);

    let restored = Server::start_with(on(&disk)).await;
    assert!(restored.metric("kubemq_store_bytes") <= 1.1 * original);
    assert_eq!(
        Client::connect(&restored.grpc()).await.queue_info("work").await.waiting,
        i64::try_from(stored).unwrap()
    );
}

/// Node `a` has the only complete log, and returns last.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_log_has_lost_its_end_elects_no_leader() {
    for is_deleted in [false, true] {
        let mut cluster =
            Cluster::start_with(&Options { errors_expected: true, ..Options::of(&["store.segmentSize=1MiB"]) }).await;
        make_leader(&cluster, 0).await;

        let client = Client::connect(&cluster.nodes[0].grpc()).await;
        client.fill("earlier", [vec![7; 1 << 20]]).await;
        cluster.nodes[2].stop().await;
        let orders: Vec<String> = (0..20).map(|number| format!("order {number:02} {:.<1000}", "")).collect();
        for order in &orders {
            client.fill("work", [order.clone()]).await;
        }
        cluster.nodes[1].stop().await;
        cluster.nodes[0].stop().await;

        let (path, bytes, offset) = find(&cluster.nodes[1], "order 19");
        if is_deleted {
            std::fs::remove_file(path).unwrap();
        } else {
            std::fs::write(&path, &bytes[..offset]).unwrap();
        }

        cluster.nodes[1].launch();
        cluster.nodes[2].launch();
        cluster.nodes[1].wait_for_log("a segment was cut short or deleted").await;
        sleep(Duration::from_secs(2)).await;
        assert!(cluster.nodes[2].ready().is_none());

        cluster.nodes[0].restart().await;
        cluster.nodes[1].wait_ready().await;
        take_all(&Client::connect(&cluster.nodes[1].grpc()).await, "work", &orders).await;
    }
}
