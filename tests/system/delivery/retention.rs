//! Guarantee: stored events are retained by age, count and size as configured, and are never removed earlier.

use std::time::Duration;

use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_tests::client::unique;
use kubemq_tests::process::Options;
use kubemq_tests::stored::{from, from_first, run_and_disconnect, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, connected_with, sleep, wait_until};

/// Timeout for a trim. Trims run every ten seconds.
const TRIM_TIMEOUT: Duration = Duration::from_secs(60);
/// A stored event arrives within this time, even on a busy machine.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the first retained sequence, as a new client sees it.
async fn first(client: &Client, channel: &str) -> u64 {
    client.read(from_first(channel, &unique("first"))).await.next().await.sequence
}

#[tokio::test]
async fn stored_events_are_kept_by_age_number_and_size() {
    let rules = "aged.*: age=15s; few: events=10; small: bytes=64KiB";
    let (server, client) = connected_with(Options::of(&[&format!("STORE_RETENTION={rules}")])).await;

    client.store("kept", 1..=30).await;
    for _ in 0..100 {
        assert!(client.store_event(stored("small", vec![7; 2048])).await.sent);
    }

    // This subscriber reads while the channel is within its limit, and disconnects before its offset is saved.
    client.store("few", 1..=10).await;
    let address = server.grpc();
    let gone = run_and_disconnect(async move || {
        let client = Client::connect(&address).await;
        let mut early = client.read(from_first("few", "early")).await;
        (early.sequences(2).await, (early, client))
    });
    assert_eq!(gone.await, [1, 2]);
    client.store("few", 11..=30).await;

    client.store("aged.a", 1..=5).await;
    // The next events are still within retention at the first trim after fifteen seconds, whenever it runs.
    sleep(Duration::from_secs(13)).await;
    client.store("aged.a", 6..=8).await;

    // A trim may fall between the ages of the first five.
    let oldest = async || Some(first(&client, "aged.a").await).filter(|first| *first > 5);
    assert_eq!(wait_until("old events to be trimmed", TRIM_TIMEOUT, oldest).await, 6);
    wait_until("all but ten events to be trimmed", TRIM_TIMEOUT, async || {
        (first(&client, "few").await > 1).then_some(())
    })
    .await;
    wait_until("the events over the size limit to be trimmed", TRIM_TIMEOUT, async || {
        (first(&client, "small").await > 1).then_some(())
    })
    .await;

    assert_eq!(first(&client, "kept").await, 1, "other channels must not be trimmed");
    assert_eq!(first(&client, "few").await, 21);
    let retained = 101 - first(&client, "small").await;
    // An event takes slightly more space than its body.
    assert!((25..=32).contains(&retained), "{retained} events of 2 KiB in 64 KiB");

    // A saved offset or a start position before the first retained event moves up to that event.
    let mut early = client.read(from_first("few", "early")).await;
    assert_eq!(early.sequences(10).await, (21..=30).collect::<Vec<_>>());
    let is_warning = |line: &str| line.contains("removed before the subscriber read") && line.contains("early");
    wait_until("the warning", WAIT_TIMEOUT, async || server.log().lines().any(is_warning).then_some(())).await;
    let mut at = client.read(from("few", "at", EventsStoreType::StartAtSequence, 4)).await;
    assert_eq!(at.sequences(1).await, [21]);

    // All events expire, and sequences continue where they left off.
    wait_until("the remaining events to be trimmed", TRIM_TIMEOUT, async || {
        let mut subscription = client.read(from_first("aged.a", &unique("gone"))).await;
        subscription.next_within(DELIVERY_TIMEOUT).await.unwrap().is_none().then_some(())
    })
    .await;
    let mut subscription = client.read(from_first("aged.a", "later")).await;
    client.store("aged.a", [9]).await;
    assert_eq!(subscription.sequences(1).await, [9]);
}
