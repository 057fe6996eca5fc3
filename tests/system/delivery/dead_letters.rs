//! Guarantee: an unprocessed message is never lost silently. Dead letters do not expire, a message that crashes its
//! consumers is dead-lettered, and every other dropped message is counted by reason and logged.

use std::time::Duration;

use kubemq_proto::kubemq::{QueueMessagePolicy, QueuesDownstreamRequestType as Kind};
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, attributes, message_with, settle};
use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::stored::run_and_disconnect;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected, connected_with, sleep, wait_until};

/// Sends a message with this policy, then receives and nacks it `times` times on the returned stream.
async fn send_and_nack(client: &Client, queue: &str, policy: QueueMessagePolicy, times: usize) -> Downstream {
    assert!(!client.send(message_with(queue, "job", policy)).await.is_error);
    let mut stream = client.downstream().await;
    for _ in 0..times {
        let (transaction, _) = stream.hold(queue, 1).await;
        stream.send(settle(Kind::NAckAll, &transaction)).await;
    }
    stream
}

#[tokio::test]
async fn dead_letters_do_not_expire() {
    let strict = Options::of(&["compatibility=strict"]);
    for (options, letters) in [(Options::default(), 1), (strict, 0)] {
        let (server, client) = connected_with(options).await;
        let policy = QueueMessagePolicy {
            expiration_seconds: 2,
            max_receive_count: 1,
            max_receive_queue: "dead".into(),
            ..Default::default()
        };
        let _stream = send_and_nack(&client, "work", policy, 1).await;
        server.wait_for_metric("kubemq_dead_letter_total", |count| count == 1.0).await;
        sleep(Duration::from_millis(2_500)).await;
        let found = client.receive("dead", 1, 1).await.messages;
        assert_eq!(found.len(), letters);
        assert!(found.iter().all(|letter| attributes(letter).expiration_at == 0));
    }
}

#[tokio::test]
async fn every_receive_limit_leads_to_a_dead_letter_queue() {
    let (server, client) = connected().await;
    server.manage(&["rules", "set", "queues", "ruled", "maxReceiveCount=2"]).await;
    let own_limit = QueueMessagePolicy { max_receive_count: 2, ..QueueMessagePolicy::default() };

    let _by_rule = send_and_nack(&client, "ruled", QueueMessagePolicy::default(), 2).await;
    let _by_sender = send_and_nack(&client, "asked", own_limit.clone(), 2).await;
    server.wait_for_queue("ruled.dead", &["job"]).await;
    server.wait_for_queue("asked.dead", &["job"]).await;

    let _long = send_and_nack(&client, &"q".repeat(256), own_limit, 2).await;
    server.wait_for_metric("kubemq_dead_letter_total", |count| count == 3.0).await;
}

#[tokio::test]
async fn the_default_receive_limit_keeps_a_dead_letter_unless_a_rule_or_strict_mode_drops_it() {
    let start =
        async |compatibility: &str| Server::start_with(Options::of(&["queue.maxReceiveCount=2", compatibility])).await;
    let assert_dropped = async |server: &Server, queue: &str| {
        let client = Client::connect(&server.grpc()).await;
        let _stream = send_and_nack(&client, queue, QueueMessagePolicy::default(), 2).await;
        server.wait_for_metric("kubemq_messages_dropped_total", |count| count == 1.0).await;
    };

    let server = start("compatibility=lenient").await;
    let client = Client::connect(&server.grpc()).await;
    let _stream = send_and_nack(&client, "orders", QueueMessagePolicy::default(), 2).await;
    let is_listed = |overview: &serde_json::Value| overview.to_string().contains("orders.dead holds 1 dead letter");
    Api::of(&server).get_when("/overview", is_listed).await;
    server.manage(&["queues", "redrive", "orders.dead"]).await;
    server.wait_for_queue("orders", &["job"]).await;

    server.manage(&["rules", "set", "queues", "ruled", "onReceiveLimit=drop"]).await;
    assert_dropped(&server, "ruled").await;
    assert_dropped(&start("compatibility=strict").await, "orders").await;

    let named = QueueMessagePolicy { max_receive_queue: "own".into(), ..QueueMessagePolicy::default() };
    let _stream = send_and_nack(&client, "ruled", named, 2).await;
    server.wait_for_queue("own", &["job"]).await;
}

#[tokio::test]
async fn a_message_is_retried_until_its_dead_letter_queue_can_be_created() {
    let options = Options { errors_expected: true, ..Options::of(&["queue.maxReceiveCount=1", "store.maxQueues=2"]) };
    let (server, client) = connected_with(options).await;
    client.fill("other", ["x"]).await;

    let mut stream = send_and_nack(&client, "orders", QueueMessagePolicy::default(), 3).await;
    server.wait_for_log("its dead-letter queue cannot be created").await;

    let (transaction, _) = stream.hold("orders", 1).await;
    Api::of(&server).ok("DELETE", "/channels/queues/other", &serde_json::Value::Null).await;
    stream.send(settle(Kind::NAckAll, &transaction)).await;
    server.wait_for_queue("orders.dead", &["job"]).await;
}

#[tokio::test]
async fn dropped_messages_are_counted_and_logged_once() {
    let (server, client) = connected().await;
    server.manage(&["rules", "set", "queues", "limited", "onReceiveLimit=drop"]).await;
    let limited = QueueMessagePolicy { max_receive_count: 2, ..QueueMessagePolicy::default() };
    let _stream = send_and_nack(&client, "limited", limited, 2).await;
    client.fill("emptied", ["1", "2", "3"]).await;
    assert_eq!(client.ack_all("emptied", 1).await.affected_messages, 3);
    for (queue, reason, count) in [("limited", "receive_limit", 1), ("emptied", "purged", 3)] {
        let line = format!("channel=\"{queue}\",reason=\"{reason}\"}} {count}");
        let dropped = async || {
            let (_, text) = http_get(&server.http(), "/metrics").ok()?;
            text.lines()
                .any(|found| found.starts_with("kubemq_messages_dropped_total{") && found.ends_with(&line))
                .then_some(())
        };
        wait_until(&line, WAIT_TIMEOUT, dropped).await;
        let logged = format!("{queue}: {count}");
        let lines = || server.log().lines().filter(|line| line.contains(reason) && line.contains(&logged)).count();
        wait_until("a line in the log", WAIT_TIMEOUT, async || (lines() > 0).then_some(())).await;
        assert_eq!(lines(), 1);
    }
}

/// How a consumer ends its stream while it holds a message.
#[derive(Clone, Copy, Debug)]
enum StreamEnd {
    Disconnects,
    /// Client libraries do this while their process is exiting.
    CancelsAndDisconnects,
    Cancels,
    HalfCloses,
    Closes,
}

/// Receives a queue's only message and ends the stream. Returns the message's sequence and receive count.
async fn receive_and_leave(address: String, queue: &'static str, end: StreamEnd) -> (u64, i32) {
    let take = move || async move {
        let client = Client::connect(&address).await;
        let mut stream = client.downstream().await;
        let (transaction, messages) = stream.hold(queue, 1).await;
        let mut stream = Some(stream);
        match end {
            StreamEnd::Disconnects | StreamEnd::Cancels => {}
            StreamEnd::CancelsAndDisconnects => {
                stream = None;
                // Let the cancellation be sent before anything else happens.
                sleep(Duration::from_millis(1)).await;
            }
            StreamEnd::HalfCloses => stream.iter_mut().for_each(Downstream::half_close),
            StreamEnd::Closes => {
                if let Some(stream) = &mut stream {
                    stream.send(settle(Kind::CloseByClient, &transaction)).await;
                }
            }
        }
        let attributes = attributes(&messages[0]);
        ((attributes.sequence, attributes.receive_count), (client, stream))
    };
    match end {
        StreamEnd::Disconnects | StreamEnd::CancelsAndDisconnects => run_and_disconnect(take).await,
        _ => take().await.0,
    }
}

#[tokio::test]
async fn poison_message_is_dead_lettered() {
    let (server, client) = connected().await;
    let policy =
        QueueMessagePolicy { max_receive_count: 3, max_receive_queue: "dead".into(), ..QueueMessagePolicy::default() };
    assert!(!client.send(message_with("poison", "x", policy)).await.is_error);
    // Abrupt disconnects count as failed deliveries, and so does the fourth close. The message keeps its position.
    for (end, delivery) in [
        (StreamEnd::Cancels, 1),
        (StreamEnd::HalfCloses, 1),
        (StreamEnd::Closes, 1),
        (StreamEnd::Disconnects, 1),
        (StreamEnd::Cancels, 2),
        (StreamEnd::Disconnects, 3),
    ] {
        assert_eq!(receive_and_leave(server.grpc(), "poison", end).await, (1, delivery), "{end:?}");
    }
    let letter = client.take("dead", 1).await.remove(0);
    let attributes = attributes(&letter);
    assert_eq!((attributes.re_routed_from_queue.as_str(), attributes.receive_count), ("poison", 1));
    client.assert_empty("poison").await;
}

#[tokio::test]
#[ignore = "the disconnect must arrive within 0.1 s: tests/run timing"]
async fn timing_a_disconnect_just_after_a_cancellation_counts_as_a_delivery() {
    let (server, client) = connected().await;
    client.fill("poison", ["x"]).await;
    for delivery in 1..=3 {
        assert_eq!(receive_and_leave(server.grpc(), "poison", StreamEnd::CancelsAndDisconnects).await, (1, delivery));
    }
}

#[tokio::test]
async fn expired_messages_are_removed_from_queues_without_consumers() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let policy = |expiration_seconds| QueueMessagePolicy { expiration_seconds, ..QueueMessagePolicy::default() };
    // Interleave the expiring messages with others.
    for number in 0..300 {
        let policy = policy([0, 1, 3600][number % 3]);
        assert!(!client.send(message_with("telemetry", number.to_string(), policy)).await.is_error);
    }
    let mut stream = client.downstream().await;
    assert!(!client.send(message_with("held", "x", policy(1))).await.is_error);
    let (transaction, _) = stream.hold("held", 1).await;
    let is_removed = async || (client.queue_info("telemetry").await.waiting == 200).then_some(());
    wait_until("the expired messages to be removed", WAIT_TIMEOUT, is_removed).await;
    assert_eq!(client.queue_info("held").await.waiting, 1, "an in-flight message must not be removed");
    stream.send(settle(Kind::CloseByClient, &transaction)).await;
    let is_removed = async || (client.queue_info("held").await.waiting == 0).then_some(());
    wait_until("the released message to be removed", WAIT_TIMEOUT, is_removed).await;
    assert_eq!(server.metric("kubemq_messages_dropped_total"), 101.0);
    let left = client.take("telemetry", 200).await;
    assert!(left.iter().all(|message| message.policy.as_ref().is_some_and(|policy| policy.expiration_seconds != 1)));
}
