//! Guarantee: delayed messages stay within the index's memory limit, however many there are. All are delivered in due
//! order and none early, even if the process is killed in between and the on-disk index is lost.

use std::time::Duration;

use kubemq_proto::kubemq::QueueMessagePolicy;
use kubemq_tests::api::Api;
use kubemq_tests::client::{attributes, message_with};
use kubemq_tests::process::Options;
use kubemq_tests::{Client, connected_with, now, wait_until};

const MIB: f64 = 1_048_576.0;

/// Timeout for evicting index blocks. Eviction needs a snapshot, and snapshots for that purpose are at least ten
/// seconds apart.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(90);

/// Messages per request, and in total. The total is 1.5 times what fits in the index.
const BATCH_SIZE: usize = 1_000;
const MESSAGES: usize = 48_000;

/// The delay in seconds, which exceeds the time to send all messages and restart, and the period after it over which
/// due times are spread.
const DELAY_SECONDS: u64 = 45;
const SPREAD_SECONDS: u64 = 12;

#[tokio::test]
async fn delayed_messages_beyond_the_memory_limit_arrive_in_order_and_never_early() {
    let (mut server, client) = connected_with(Options::of(&["limits.index=1MiB", "store.snapshotIdle=1"])).await;
    let begin = now();
    let mut due_times = Vec::new();
    while due_times.len() < MESSAGES {
        let numbers = due_times.len()..due_times.len() + BATCH_SIZE;
        let left = DELAY_SECONDS.saturating_sub(now().since(begin).as_secs());
        let delayed = numbers.map(|number| {
            // Every second message is due two seconds later, so that some blocks, but not all, are needed at the same
            // time.
            let seconds = left + number as u64 * SPREAD_SECONDS / MESSAGES as u64 + number as u64 % 2 * 2;
            let delay_seconds = i32::try_from(seconds).unwrap_or(i32::MAX);
            message_with("later", number.to_string(), QueueMessagePolicy { delay_seconds, ..Default::default() })
        });
        let results = client.batch(delayed).await.results;
        assert!(results.iter().all(|result| !result.is_error), "{:?}", results.iter().find(|result| result.is_error));
        due_times.extend(results.iter().map(|result| result.delayed_to));
        let is_below_limit = async || (server.metric("kubemq_index_memory_bytes") < 0.8 * MIB).then_some(());
        wait_until("blocks to be evicted from memory", EVICTION_TIMEOUT, is_below_limit).await;
    }
    assert!(server.metric("kubemq_index_left_memory_total") > 300.0);
    assert!(
        now().since(begin).as_secs() < DELAY_SECONDS,
        "sending took longer than the delay, so the test proves nothing"
    );

    // Kill the process and delete the on-disk index.
    server.kill();
    std::fs::remove_dir_all(server.data().join("index")).expect("to delete the on-disk index");
    server.restart().await;
    assert!(server.metric("kubemq_index_memory_bytes") < MIB, "startup must stay within the memory limit");
    let client = Client::connect(&server.grpc()).await;

    // A message that falls due between the two scrapes is counted twice.
    let waiting = || server.metric("kubemq_timers") + server.metric("kubemq_messages_pending");
    let has_all = async || (waiting() == MESSAGES as f64).then_some(());
    wait_until("every message to be either delayed or due", EVICTION_TIMEOUT, has_all).await;

    let (mut last, mut seen) = ((0, 0), vec![false; MESSAGES]);
    while !seen.iter().all(|seen| *seen) {
        let got = client.receive("later", 1_000, 100).await.messages;
        assert!(!got.is_empty(), "no more messages arrived after {last:?}");
        assert!(
            server.metric("kubemq_index_memory_bytes") < MIB,
            "releasing messages must stay within the memory limit"
        );
        for message in &got {
            let number: usize =
                std::str::from_utf8(&message.body).ok().and_then(|body| body.parse().ok()).expect("a number");
            assert!(attributes(message).timestamp >= due_times[number], "{number} was delivered early");
            assert!((due_times[number], number) > last, "{number} was delivered out of order, after {last:?}");
            assert!(!std::mem::replace(&mut seen[number], true), "{number} arrived twice");
            last = (due_times[number], number);
        }
    }
    client.assert_empty("later").await;
    assert_eq!(server.metric("kubemq_timers"), 0.0);
    let reloaded = server.metric("kubemq_index_came_back_total");
    assert!(reloaded > 100.0, "{reloaded} blocks were reloaded");
}

#[tokio::test]
async fn the_overview_says_when_memory_makes_delayed_messages_late() {
    let (server, client) = connected_with(Options::of(&["limits.index=1MiB"])).await;
    let policy = QueueMessagePolicy { delay_seconds: 1, ..Default::default() };
    for _ in 0..12 {
        let results = client.batch((0..BATCH_SIZE).map(|_| message_with("unread", "m", policy.clone()))).await.results;
        assert!(results.iter().all(|result| !result.is_error));
    }

    let api = Api::of(&server);
    api.get_when("/overview", |overview| overview.to_string().contains("delivers delayed messages late")).await;

    api.ok("DELETE", "/channels/queues/unread", &serde_json::Value::Null).await;
    api.get_when("/overview", |overview| !overview.to_string().contains("delivers delayed messages late")).await;
}

#[tokio::test]
async fn an_unread_queue_holds_up_neither_the_delays_nor_the_sends_of_others() {
    let rules = r#"KUBEMQ_CHANNELS=[{"kind": "queues", "pattern": "short", "maxAge": "1s", "maxMessages": 9,
        "onExpiry": "dead_letter", "deadLetterQueue": "expired"}]"#;
    let (server, client) = connected_with(Options::of(&["limits.index=1MiB", "store.snapshotIdle=1", rules])).await;
    let policy = QueueMessagePolicy { delay_seconds: 1, ..Default::default() };
    for _ in 0..MESSAGES / BATCH_SIZE {
        let results = client.batch((0..BATCH_SIZE).map(|_| message_with("unread", "m", policy.clone()))).await.results;
        assert!(results.iter().all(|result| !result.is_error), "{:?}", results.iter().find(|result| result.is_error));
        let is_below_limit = async || (server.metric("kubemq_index_memory_bytes") < 0.8 * MIB).then_some(());
        wait_until("blocks to be evicted from memory", EVICTION_TIMEOUT, is_below_limit).await;
    }

    client.fill_with([message_with("billing", "retry", policy)]).await;
    client.fill("short", ["late"]).await;
    server.wait_for_queue("billing", &["retry"]).await;
    server.wait_for_queue("expired", &["late"]).await;
    assert!(server.metric("kubemq_index_memory_bytes") < MIB);
    assert!(server.metric("kubemq_timers") > 30_000.0);
}
