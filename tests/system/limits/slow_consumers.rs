//! Guarantee: queue consumers that stop reading use no more memory than configured and do not starve other consumers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::AckAll;
use kubemq_proto::strings::Rejection;
use kubemq_tests::client::{Downstream, message, sequences};
use kubemq_tests::http::http_get;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, assert_soon, connected_with, get, settle, timed, wait_until};

const MIB: u64 = 1024 * 1024;

/// Returns the bytes of responses that clients have not read yet.
fn unread_bytes(server: &Server) -> u64 {
    let (_, text) = http_get(&server.http(), "/metrics").unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix("kubemq_buffer_used{buffer=\"answers_bytes\"} "));
    value.unwrap().parse().unwrap()
}

#[tokio::test]
async fn stalled_consumers_stay_within_the_limit_and_starve_no_others() {
    const STALLED: usize = 100;
    const MESSAGES: usize = 120;
    let (server, client) = connected_with(Options::of(&["LIMITS_ANSWERS=16MiB", "LIMITS_TAIL_CACHE=16MiB"])).await;
    let body = Bytes::from(vec![7; 2 * MIB as usize]);
    for _ in 0..MESSAGES {
        assert!(!client.send(message("large", body.clone())).await.is_error);
    }
    let before = server.memory();

    // Each consumer has its own connection and reads no more than its flow control window. Together they request 200
    // MiB.
    let mut stalled: Vec<Downstream> = Vec::new();
    for _ in 0..STALLED {
        let stream = Client::connect(&server.grpc()).await.downstream().await;
        stream.send(get("large", 1, 3_600_000)).await;
        stalled.push(stream);
    }
    wait_until("every consumer to have a message or to wait for memory", WAIT_TIMEOUT, async || {
        (server.metric("kubemq_queue_inflight") >= STALLED as f64).then_some(())
    })
    .await;
    wait_until("the limit to be reached", WAIT_TIMEOUT, async || (unread_bytes(&server) >= 16 * MIB).then_some(()))
        .await;
    for _ in 0..100 {
        client.fill("small", ["a"]).await;
        let (_, took) = timed(client.take("small", 1)).await;
        assert_soon(took);
    }
    assert!(
        unread_bytes(&server) <= 18 * MIB,
        "the limit may be exceeded by one message at most: {}",
        unread_bytes(&server)
    );
    let grown = server.memory().saturating_sub(before);
    assert!(grown < 96 * MIB, "memory grew by {} MiB", grown / MIB);
    let mut waiting = client.downstream().await;
    waiting.send(get("large", 1, 1000)).await;
    let response = waiting.next_within(WAIT_TIMEOUT).await.unwrap().unwrap();
    assert_eq!(response.error, Rejection::Undelivered.to_string(), "a large message must wait for memory");

    // The consumers resume reading, and all messages arrive, including at those that waited for memory. A consumer that
    // leaves may lose its last settlement, in which case another one receives that message again.
    let received = RefCell::new(BTreeSet::new());
    let resumed = stalled.into_iter().map(async |mut stream| {
        while received.borrow().len() < MESSAGES {
            let response = stream.next_within(4 * WAIT_TIMEOUT).await.unwrap().unwrap();
            assert!(!response.is_error || response.error == Rejection::Undelivered.to_string());
            assert!(response.messages.iter().all(|message| message.body == body));
            received.borrow_mut().extend(sequences(&response.messages));
            if !response.messages.is_empty() {
                stream.send(settle(AckAll, &response.transaction_id)).await;
            }
            stream.send(get("large", 1, 1000)).await;
        }
    });
    join_all(resumed).await;
    assert_eq!(received.borrow().len(), MESSAGES);
    wait_until("the memory to be released", Duration::from_secs(20), async || {
        (unread_bytes(&server) == 0).then_some(())
    })
    .await;
}
