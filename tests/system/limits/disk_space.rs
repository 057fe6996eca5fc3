//! Guarantee: the disk space of settled messages is reclaimed, even if every log segment still holds one unsettled
//! message or a channel has no consumer.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message};
use kubemq_tests::process::Options;
use kubemq_tests::{Client, Server, connected_with, wait_until};

const MIB: u64 = 1 << 20;

/// The segment size in bytes, set to the minimum.
const SEGMENT_BYTES: u64 = MIB;

/// Allowed disk use besides the segments: eight recycled segment files with space for a footer each, three reserves of
/// 4 MiB for snapshots, and the last snapshot with the index.
const OVERHEAD_BYTES: u64 = 8 * (SEGMENT_BYTES + (64 << 10)) + 3 * 4 * MIB + MIB;

/// Timeout for reclaiming space. A snapshot is written one second after the last write, and the segments that it frees
/// are then deleted.
const RECLAIM_TIMEOUT: Duration = Duration::from_secs(60);

async fn start() -> Server {
    Server::start_with(Options::of(&["store.segmentSize=1MiB", "store.snapshotIdle=1"])).await
}

/// Sends `count` messages of 8 KiB to `channel` and receives them.
async fn pass_through(client: &Client, channel: &str, count: usize) {
    for _ in 0..count / 64 {
        client.fill(channel, (0..64).map(|_| vec![7; 8192])).await;
        client.take(channel, 64).await;
    }
}

fn disk_usage(path: &Path) -> u64 {
    let sizes = std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_usage(&entry.path()),
        // A file that is deleted in the meantime counts as empty.
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    });
    sizes.sum()
}

async fn wait_for_disk_usage(server: &Server, bound: u64) {
    let mut last = 0;
    let shrunk = wait_until("disk space to be reclaimed", RECLAIM_TIMEOUT, async || {
        last = disk_usage(&server.data());
        (last <= bound).then_some(())
    });
    shrunk.await;
}

#[tokio::test]
async fn everything_settled_leaves_two_segments() {
    let server = start().await;
    let client = Client::connect(&server.grpc()).await;
    pass_through(&client, "through", 6400).await;
    assert!(
        server.metric("kubemq_log_written_bytes_total") > 40.0 * 1024.0 * 1024.0,
        "the test must fill many segments"
    );
    wait_until("the segments to be deleted", RECLAIM_TIMEOUT, async || {
        (server.metric("kubemq_store_segments") <= 2.0).then_some(())
    })
    .await;
    wait_for_disk_usage(&server, 2 * SEGMENT_BYTES + OVERHEAD_BYTES).await;
}

#[tokio::test]
async fn one_unsettled_message_per_segment_pins_no_segment() {
    const KEPT: usize = 24;
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    for number in 0..KEPT {
        client.fill("kept", [number.to_string()]).await;
        pass_through(&client, "through", 192).await;
    }
    // The kept bodies have only a few bytes, which is negligible compared with a segment.
    wait_for_disk_usage(&server, 2 * SEGMENT_BYTES + OVERHEAD_BYTES).await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let kept = bodies(&client.take("kept", KEPT).await);
    assert_eq!(kept, (0..KEPT).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[tokio::test]
async fn unread_small_messages_do_not_pin_settled_large_ones() {
    const PAIRS: usize = 640;
    let server = start().await;
    let client = Client::connect(&server.grpc()).await;
    for number in 0..PAIRS / 16 {
        let pair =
            |pair| [message("small", format!("{:0100}", number * 16 + pair)), message("large", vec![7; 64 << 10])];
        client.fill_with((0..16).flat_map(pair)).await;
        client.take("large", 16).await;
    }
    wait_for_disk_usage(&server, (4 * PAIRS * 100) as u64 + 2 * SEGMENT_BYTES + OVERHEAD_BYTES).await;
    let small = bodies(&client.take("small", PAIRS).await);
    assert_eq!(small, (0..PAIRS).map(|number| format!("{number:0100}")).collect::<Vec<_>>());
}

#[tokio::test]
async fn unread_channel_retains_only_its_own_data() {
    const ROUNDS: usize = 64;
    let server = start().await;
    let client = Client::connect(&server.grpc()).await;
    for number in 0..ROUNDS {
        client.fill("unread", [format!("{number:08192}")]).await;
        pass_through(&client, "busy", 64).await;
    }
    let referenced_bytes = (ROUNDS * 8192) as u64;
    wait_for_disk_usage(&server, 4 * referenced_bytes + 2 * SEGMENT_BYTES + OVERHEAD_BYTES).await;
    let unread = bodies(&client.take("unread", ROUNDS).await);
    assert_eq!(unread, (0..ROUNDS).map(|number| format!("{number:08192}")).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_deleted_channel_frees_its_share_of_each_segment_under_traffic() {
    const ROUNDS: usize = 24;
    let (server, client) = connected_with(Options::of(&["store.segmentSize=1MiB", "store.snapshotIdle=3600"])).await;
    let body = |number: usize| format!("{number:032768}");
    for round in 0..ROUNDS {
        let pair = |number| [message("kept", body(number)), message("deleted", body(number))];
        client.fill_with((16 * round..16 * (round + 1)).flat_map(pair)).await;
    }

    Api::of(&server).ok("DELETE", "/channels/queues/deleted", &serde_json::Value::Null).await;

    let max_bytes = 1.4 * (ROUNDS as u64 * MIB / 2) as f64;
    wait_until("the space of the deleted channel", RECLAIM_TIMEOUT, async || {
        client.fill("traffic", ["small"]).await;
        (server.metric("kubemq_store_bytes") <= max_bytes).then_some(())
    })
    .await;
    for round in 0..ROUNDS {
        let expected: Vec<String> = (16 * round..16 * (round + 1)).map(body).collect();
        assert!(bodies(&client.take("kept", 16).await) == expected, "round {round}");
    }
}
