//! Retention, caches and disk space.

use std::time::Duration;

use kubemq_tests::api::Api;
use kubemq_tests::client::{message, unique};
use kubemq_tests::http::http_get;
use kubemq_tests::small_disk::SmallDisk;
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, now};
use kubemq_tests::{Client, Options, Server, shell, sleep, wait_until};
use serde_json::{Value, json};

use crate::delivery::job_queues::set_rule;

use super::{connected, start};

const MIB: u64 = 1 << 20;

async fn wait_for_first_event(client: &Client, channel: &str, sequence: u64) {
    wait_until("old events to be deleted", 2 * WAIT_TIMEOUT, async || {
        sleep(Duration::from_millis(200)).await;
        (client.read(from_first(channel, &unique("reader"))).await.next().await.sequence == sequence).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_channel_keeps_the_configured_number_and_size_of_events() {
    let (_server, client) = connected(&["store.maxMessages=5", "store.maxQueueSize=25000"]).await;
    client.store("many", 1..=8).await;
    for _ in 0..4 {
        assert!(client.store_event(stored("large", vec![7; 10_000])).await.sent);
    }

    wait_for_first_event(&client, "many", 4).await;
    wait_for_first_event(&client, "large", 3).await;
}

#[tokio::test]
#[ignore = "depends on a duration: tests/run timing"]
async fn timing_events_offsets_and_idle_channels_are_kept_for_the_configured_minute() {
    let (server, client) =
        connected(&["store.maxRetention=1m", "store.readerRetention=1m", "store.maxPurgeInactive=1m"]).await;
    let api = Api::of(&server);
    let started = now();

    // This queue is idle for longer than the channel, and stays because a key is paused.
    set_rule([&server], "q", &json!({"fairBy": "tags.tenant"})).await;
    client.fill("q", ["job"]).await;
    client.take("q", 1).await;
    api.ok("POST", "/channels/queues/q/pause?key=acme", &Value::Null).await;

    // A channel is removed only once it has no events and no offsets, so its removal takes all three settings.
    client.store("e", [1]).await;
    client.read(from_first("e", "reader")).await.next().await;
    sleep(Duration::from_secs(2)).await;
    client.store("e", [2, 3]).await;

    wait_until("the channel to be removed", 4 * WAIT_TIMEOUT, async || {
        sleep(Duration::from_secs(1)).await;
        (api.call("GET", "/channels/events_store/e", &Value::Null).await.status == 404).then_some(())
    })
    .await;
    assert!(now().since(started) > Duration::from_secs(60));
    assert_eq!(api.get("/channels/queues/q").await["pausedKeys"], 1);
}

#[tokio::test]
async fn events_are_packed_at_the_configured_age_unless_that_is_off() {
    let (disabled, other_client) = connected(&["store.packAfter=off"]).await;
    let (enabled, client) = connected(&["store.packAfter=1s"]).await;
    for client in [&other_client, &client] {
        for _ in 0..10 {
            assert!(client.store_event(stored("log", vec![7; 10_000])).await.sent);
        }
    }
    let path = "/channels/events_store/log";
    let original = Api::of(&disabled).get(path).await;

    let packed = Api::of(&enabled).get_when(path, |channel| channel["unpackedBytes"] == 0).await;

    let number = |channel: &Value, name: &str| channel[name].as_f64().unwrap();
    assert!(number(&packed, "bytes") >= 100_000.0 && number(&packed, "storedBytes") < 10_000.0, "{packed}");
    assert_eq!(enabled.metric("kubemq_events_original_bytes"), number(&packed, "bytes"));
    assert_eq!(enabled.metric("kubemq_events_stored_bytes"), number(&packed, "storedBytes"));
    assert_eq!(Api::of(&enabled).get("/overview").await["totals"]["storedBytes"], packed["storedBytes"]);

    let listed = shell::run(&enabled, &["channels", "list", "--type", "events_store"], "").await;
    assert_eq!(shell::lines(&listed)[0]["storedBytes"], packed["storedBytes"]);

    assert_eq!(Api::of(&disabled).get(path).await["storedBytes"], original["bytes"]);
    assert_eq!(disabled.metric("kubemq_events_unpacked_bytes"), number(&original, "bytes"));
}

#[tokio::test]
async fn caches_and_buffers_have_the_configured_capacity() {
    let server = start(&["limits.tailCache=2MiB", "limits.pageCache=3MiB", "limits.subscribers=100MiB"]).await;
    let (_, metrics) = http_get(&server.http(), "/metrics").unwrap();

    // The page cache has 64 MiB more, for reads.
    for (buffer, mebibytes) in [("tail_cache", 2), ("page_cache", 3 + 64), ("subscribers", 100)] {
        let expected = format!("kubemq_buffer_limit{{buffer=\"{buffer}_bytes\"}} {}", mebibytes * MIB);
        assert!(metrics.lines().any(|line| line == expected), "{expected}");
    }
}

#[tokio::test]
async fn the_log_is_scrubbed_unless_the_rate_is_zero() {
    let disabled = start(&["store.scrubInterval=1", "limits.scrub=0"]).await;
    let enabled = start(&["store.scrubInterval=1"]).await;

    let scrubbed = |server: &Server| server.metric("kubemq_scrub_last_pass_seconds");
    wait_until("a scrub", WAIT_TIMEOUT, async || (scrubbed(&enabled) > 0.0).then_some(())).await;
    assert_eq!(scrubbed(&disabled), 0.0);
}

#[tokio::test]
#[ignore = "needs to mount a file system: tests/run all"]
async fn sends_are_rejected_below_the_configured_free_space() {
    // By default, a twentieth of this disk stays free, which is 80 MiB.
    let disk = SmallDisk::new(1600 * MIB).expect("to mount a file system");
    let options = Options::of(&["limits.freeDisk=64MiB", "store.segmentSize=1MiB"]);
    let server =
        Server::start_with(Options { data: Some(disk.path().join("data")), errors_expected: true, ..options }).await;
    let client = Client::connect(&server.grpc()).await;
    let wait_for_sends = async |are_rejected: bool| {
        let is_reached = async || (client.send(message("q", "x")).await.is_error == are_rejected).then_some(());
        wait_until("the free space to be noticed", WAIT_TIMEOUT, is_reached).await;
    };

    let spare = disk.path().join("spare");
    std::fs::write(&spare, vec![7; 16 << 20]).unwrap();
    disk.leave_free(58 * MIB).unwrap();
    wait_for_sends(true).await;

    std::fs::remove_file(spare).unwrap();
    wait_for_sends(false).await;
}
