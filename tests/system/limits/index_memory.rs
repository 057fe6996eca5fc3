//! Guarantee: the message index stays within its memory limit for any backlog. Evicted blocks are reloaded when needed,
//! even if the on-disk index is lost.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequestType;
use kubemq_tests::client::{attributes, bodies, message, settle};
use kubemq_tests::process::Options;
use kubemq_tests::{Client, Server, wait_until};

const MIB: f64 = 1_048_576.0;

/// Timeout for evicting index blocks. Eviction needs a snapshot, and snapshots for that purpose are at least ten
/// seconds apart.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(90);

/// Messages per request.
const BATCH_SIZE: usize = 1_000;

async fn start() -> Server {
    Server::start_with(Options::of(&["limits.index=1MiB", "store.snapshotIdle=1"])).await
}

/// Alternates messages between two channels, so that each message needs its own index entry.
async fn send_alternating(client: &Client, numbers: std::ops::Range<usize>) {
    for first in numbers.clone().step_by(BATCH_SIZE) {
        let numbers = first..(first + BATCH_SIZE).min(numbers.end);
        client.fill_with(numbers.map(|number| message(["left", "right"][number % 2], number.to_string()))).await;
    }
}

async fn receive_in_order(client: &Client, channel: &str, mut numbers: impl Iterator<Item = usize>, count: usize) {
    for _ in 0..count / 500 {
        let got = bodies(&client.take(channel, 500).await);
        assert!(
            got.iter().all(|body| numbers.next().map(|number| number.to_string()).as_ref() == Some(body)),
            "{channel}"
        );
    }
}

#[tokio::test]
async fn a_backlog_larger_than_its_memory_is_received_in_order() {
    // At 24 bytes per run, this is 1.5 times the index's memory limit.
    const MESSAGES: usize = 64_000;
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    let mut sent = 0;
    while sent < MESSAGES {
        send_alternating(&client, sent..sent + 4_000).await;
        sent += 4_000;
        let is_below_limit = async || (server.metric("kubemq_index_memory_bytes") < 0.8 * MIB).then_some(());
        wait_until("blocks to be evicted from memory", EVICTION_TIMEOUT, is_below_limit).await;
    }
    assert!(server.metric("kubemq_index_left_memory_total") > 300.0);
    let peeked = client.peek("left", 1_000, 5).await.messages;
    assert_eq!(bodies(&peeked), (0..1_000).map(|number| (2 * number).to_string()).collect::<Vec<_>>());
    receive_in_order(&client, "left", (0..).step_by(2), 10_000).await;

    // Kill the process and delete the on-disk index. No message may be lost or moved.
    server.kill();
    std::fs::remove_dir_all(server.data().join("index")).expect("to delete the on-disk index");
    server.restart().await;
    assert!(server.metric("kubemq_index_memory_bytes") < MIB, "startup must stay within the memory limit");
    let client = Client::connect(&server.grpc()).await;
    receive_in_order(&client, "left", (20_000..).step_by(2), 22_000).await;

    // Nacked messages are stored at the tail, far from the read position, and are delivered from there.
    let mut held = client.downstream().await;
    let (transaction, messages) = held.hold("right", 1_000).await;
    assert_eq!(bodies(&messages), (0..1_000).map(|number| (2 * number + 1).to_string()).collect::<Vec<_>>());
    held.send(settle(QueuesDownstreamRequestType::NAckAll, &transaction)).await;
    receive_in_order(&client, "right", (2_001..).step_by(2), 31_000).await;
    let again = client.take("right", 1_000).await;
    assert!(again.iter().all(|message| attributes(message).receive_count == 2), "each message was nacked once");
    for channel in ["left", "right"] {
        client.assert_empty(channel).await;
    }
    let reloaded = server.metric("kubemq_index_came_back_total");
    assert!(reloaded > 50.0, "{reloaded} blocks were reloaded");
}

#[tokio::test]
async fn corrupt_index_is_rebuilt_with_one_warning() {
    let mut server = start().await;
    let client = Client::connect(&server.grpc()).await;
    send_alternating(&client, 0..BATCH_SIZE).await;
    server.stop().await;
    std::fs::write(server.data().join("index/conf"), "this is not what was there").expect("to overwrite an index file");
    server.restart().await;
    server.wait_for_log("rebuilt the on-disk index").await;
    let log = server.log();
    let warnings = log.lines().filter(|line| line.contains("WARN") && line.contains("index"));
    assert_eq!(warnings.count(), 1, "{log}");
}

#[tokio::test]
async fn sends_are_rejected_at_the_limit_until_settlements_free_memory() {
    let server = start().await;
    let client = Client::connect(&server.grpc()).await;
    client.fill("held", ["before"]).await;
    let (mut error, mut stored) = (String::new(), Vec::new());
    // Channels cannot be evicted from memory.
    for batch in 0..100 {
        let names: Vec<String> = (0..100).map(|number| format!("full-{batch}-{number}")).collect();
        let results = client.batch(names.iter().map(|name| message(name, "body"))).await.results;
        stored.extend(names.into_iter().zip(&results).filter(|(_, result)| !result.is_error).map(|(name, _)| name));
        if let Some(result) = results.iter().find(|result| result.is_error) {
            error.clone_from(&result.error);
            break;
        }
    }
    assert_eq!(error, kubemq_proto::strings::Rejection::IndexFull.to_string());
    assert!(server.metric("kubemq_index_memory_bytes") >= MIB);
    assert!(client.send(message("held", "more")).await.is_error, "further sends must be rejected");
    assert_eq!(bodies(&client.take("held", 1).await), ["before"], "stored messages can still be received and settled");

    for channel in &stored {
        client.take(channel, 1).await;
    }
    assert!(!client.send(message("held", "more")).await.is_error, "the window must have capacity again");
}
