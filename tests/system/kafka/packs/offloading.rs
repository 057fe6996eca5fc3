//! Guarantee: older events leave the disks for the bucket once every node can read them there, and leave the bucket when
//! they are no longer needed.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use kubemq_runtime::Random;
use kubemq_tests::api::Api;
use kubemq_tests::client::unique;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::http::http_get;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, now};
use kubemq_tests::{Client, Options, Server, test_on_file_systems, wait_until};
use serde_json::{Value, json};

use super::options;

const EVENT_BYTES: usize = 200_000;

test_on_file_systems!(a_stream_outgrows_its_disk_before_it_reaches_the_age [tmpfs: Tmpfs]);

pub(super) fn with_bucket(bucket: &Path, settings: &[&str]) -> Options {
    let url = format!("bucket.url=file://{}", bucket.display());

    options(&[&[url.as_str()], settings].concat())
}

/// Returns the body of a sequence. It does not compress, so only offloading has it packed.
pub(super) fn noise(sequence: u64) -> Vec<u8> {
    let mut body = vec![0; EVENT_BYTES];
    Random::from_seed(sequence).fill(&mut body);
    body
}

/// Stores events, and waits whenever the disk or a quota is full.
pub(super) async fn store_noise(server: &Server, channel: &str, sequences: RangeInclusive<u64>) {
    let client = Client::connect(&server.grpc()).await;

    for sequence in sequences {
        let event = stored(channel, noise(sequence));
        let is_stored = async || client.store_event(event.clone()).await.sent.then_some(());
        wait_until(&format!("space for event {sequence}"), WAIT_TIMEOUT, is_stored).await;
    }
}

async fn assert_noise(server: &Server, channel: &str, count: u64) {
    let client = Client::connect(&server.grpc()).await;
    let mut events = client.read(from_first(channel, &unique("reader"))).await;

    for sequence in 1..=count {
        let event = events.next().await;
        assert_eq!(event.sequence, sequence);
        assert!(event.body == noise(sequence), "event {sequence} differs");
    }
}

fn is_overdue(node: &Server) -> bool {
    let (_, metrics) = http_get(&node.http(), "/metrics").unwrap();
    let lag = metrics.lines().find_map(|line| line.strip_prefix(r#"kubemq_packing_lag_seconds{task="offloading"} "#));

    lag.unwrap().parse::<f64>().unwrap() > 1.0
}

fn object_count(bucket: &Path) -> usize {
    std::fs::read_dir(bucket.join("events")).map_or(0, Iterator::count)
}

#[tokio::test]
async fn events_are_offloaded_at_the_configured_age_and_deleted_after_the_longest_delay() {
    let directory = tempfile::tempdir().unwrap();
    let bucket = directory.path();
    let mut cluster = Cluster::start_each(|node| match node {
        2 => options(&[]),
        _ => with_bucket(bucket, &["store.offloadAfter=1s", "bucket.deleteDelay=1s"]),
    })
    .await;
    let api = Api::of(&cluster.nodes[0]);
    api.ok("PUT", "/rules/events_store/local", &json!({"spec": {"offloadAfter": "off"}})).await;
    api.ok("PUT", "/rules/events_store/ruled", &json!({"spec": {"offloadAfter": "1s"}})).await;
    for channel in ["local", "ruled", "history"] {
        store_noise(&cluster.nodes[0], channel, 1..=8).await;
    }

    // The third node could not read an object.
    wait_until("offloading to wait", WAIT_TIMEOUT, async || cluster.nodes.iter().any(is_overdue).then_some(())).await;
    assert_eq!(object_count(bucket), 0);

    let third = &mut cluster.nodes[2];
    third.stop().await;
    third.options().arguments = with_bucket(bucket, &["store.offloadAfter=1s", "bucket.deleteDelay=4s"]).arguments;
    third.options().set_peers(NAMES[2], &cluster.peers);
    third.restart().await;

    for channel in ["ruled", "history"] {
        let has_left = |details: &Value| details["storedBytes"].as_u64().is_some_and(|bytes| bytes < 1 << 20);
        Api::of(third).get_when(&format!("/channels/events_store/{channel}"), has_left).await;
        assert_noise(third, channel, 8).await;
    }
    assert!(api.get("/channels/events_store/local").await["storedBytes"].as_u64().unwrap() > 1 << 20);
    assert_eq!(object_count(bucket), 2);

    api.ok("PUT", "/rules/events_store/local", &json!({"spec": {"offloadAfter": "30d"}})).await;
    let deleted_at = now();
    api.ok("DELETE", "/channels/events_store/history", &Value::Null).await;
    wait_until("the object to be deleted", WAIT_TIMEOUT, async || (object_count(bucket) == 1).then_some(())).await;
    assert!(now().since(deleted_at) > Duration::from_secs(3));

    api.get_when("/overview", |overview| overview.to_string().contains("deletes the events of local before")).await;
}

#[tokio::test]
async fn small_channels_that_fill_their_quota_together_are_offloaded() {
    let bucket = tempfile::tempdir().unwrap();
    let server = Server::start_with(with_bucket(bucket.path(), &["store.offloadAfter=1s"])).await;
    server.manage(&["quotas", "set", "shop", "channels=shop.>", "maxBytes=1500000"]).await;

    for channel in ["shop.a", "shop.b", "shop.c"] {
        store_noise(&server, channel, 1..=4).await;
    }

    assert_noise(&server, "shop.a", 4).await;
}

async fn a_stream_outgrows_its_disk_before_it_reaches_the_age(disk: SmallDisk) {
    let bucket = tempfile::tempdir().unwrap();
    let options = with_bucket(bucket.path(), &["store.offloadAfter=1d", "store.packAfter=off"]);
    let server =
        Server::start_with(Options { data: Some(disk.path().join("data")), errors_expected: true, ..options }).await;
    let count = disk.total_bytes().unwrap() * 5 / 4 / EVENT_BYTES as u64;

    store_noise(&server, "history", 1..=count).await;

    assert_noise(&server, "history", count).await;
}
