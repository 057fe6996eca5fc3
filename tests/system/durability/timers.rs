//! Guarantee: delays and expirations are stored in the log and survive a process crash. No message is delivered early,
//! forgotten, or delivered after it has expired.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_proto::kubemq::QueueMessagePolicy;
use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_tests::client::{attributes, message, message_with, unique};
use kubemq_tests::process::Options;
use kubemq_tests::shim::wall_clock;
use kubemq_tests::stored::{from, stored};
use kubemq_tests::wait::{WAIT_TIMEOUT, wall};
use kubemq_tests::{Client, Server, connected_with, now, sleep, wait_until};

const SECOND: i64 = 1_000_000_000;
const HOUR: i64 = 3600 * SECOND;
/// Any two timestamps of one test are closer than this many nanoseconds, even on a busy machine.
const TOLERANCE_NANOS: u64 = 600_000_000_000;

#[tokio::test]
async fn delayed_messages_are_never_early_across_restarts() {
    let mut server = Server::start().await;
    let mut client = Client::connect(&server.grpc()).await;
    let mut due = BTreeMap::new();
    for number in 0..60_i32 {
        let delay_seconds = 1 + number % 6;
        let policy = QueueMessagePolicy { delay_seconds, ..QueueMessagePolicy::default() };
        let before = now();
        let sent = client.send(message_with("delayed", number.to_string(), policy)).await;
        assert!(!sent.is_error, "{}", sent.error);
        assert!(sent.delayed_to > 0);
        due.insert(sent.message_id, before + Duration::from_secs(delay_seconds.unsigned_abs().into()));
    }
    for _ in 0..3 {
        // Kill the server during the delay of some messages and after the delay of others.
        server.kill();
        server.restart().await;
        client = Client::connect(&server.grpc()).await;
        let started = now();
        while now().since(started) < Duration::from_millis(1500) {
            take_due(&client, &mut due).await;
        }
    }
    wait_until("the last delayed message", WAIT_TIMEOUT, async || {
        take_due(&client, &mut due).await;
        due.is_empty().then_some(())
    })
    .await;
    client.assert_empty("delayed").await;
}

async fn take_due(client: &Client, due: &mut BTreeMap<String, kubemq_runtime::Instant>) {
    let mut stream = client.downstream().await;
    let response = stream.get(kubemq_tests::get("delayed", 100, 100)).await;
    let received = now();
    for message in &response.messages {
        let was_due = due.remove(&message.message_id);
        let was_due = was_due.unwrap_or_else(|| panic!("{} was delivered twice or was never sent", message.message_id));
        assert!(received >= was_due, "{} was delivered {:?} early", message.message_id, was_due.since(received));
        assert_eq!(attributes(message).delayed_to, 0);
    }
    let kind = kubemq_proto::kubemq::QueuesDownstreamRequestType::AckAll;
    if !response.messages.is_empty() {
        stream.send(kubemq_tests::settle(kind, &response.transaction_id)).await;
        // A Get starts only after the earlier settlements have taken effect.
        stream.get(kubemq_tests::get("delayed-nothing", 1, 0)).await;
    }
}

#[tokio::test]
async fn expired_messages_are_not_delivered_after_a_restart() {
    let mut server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    let policy = |expiration_seconds| QueueMessagePolicy { expiration_seconds, ..QueueMessagePolicy::default() };
    client.fill_with((0..10).map(|number| message_with("expiring", format!("{number}"), policy(2)))).await;
    client.fill_with([message_with("expiring", "lasting", policy(3600))]).await;
    server.kill();
    let expiry = wall() + 2_000_000_000;
    while wall() <= expiry {
        sleep(Duration::from_millis(100)).await;
    }
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let response = client.receive("expiring", 11, 2).await;
    assert_eq!(kubemq_tests::client::bodies(&response.messages), ["lasting"]);
    assert_eq!(response.messages_expired, 10);
}

#[tokio::test]
async fn receive_counts_survive_a_kill() {
    let mut server = Server::start().await;
    for expected in 1..=4 {
        let client = Client::connect(&server.grpc()).await;
        if expected == 1 {
            client.fill("counted", ["1"]).await;
        }
        let mut stream = client.downstream().await;
        let (transaction, messages) = stream.hold("counted", 1).await;
        assert_eq!(kubemq_tests::client::receive_counts(&messages), [expected]);
        let kind = kubemq_proto::kubemq::QueuesDownstreamRequestType::NAckAll;
        stream.send(kubemq_tests::settle(kind, &transaction)).await;
        // This Get follows the nack, so its response proves that the nack has taken effect.
        stream.hold("counted", 1).await;
        server.kill();
        server.restart().await;
    }
}

/// Simulates a laptop or virtual machine waking from sleep: its wall clock is hours behind and is corrected while the
/// server runs.
#[tokio::test]
async fn wall_clock_correction_shortens_no_ttl_or_delay() {
    let clock = wall_clock(-8 * 3600);
    let (mut server, client) = connected_with(Options { environment: clock.environment(), ..Options::default() }).await;
    let before = client.send(message("times", "before")).await.sent_at;
    assert!((wall() - before).abs_diff(8 * HOUR) < TOLERANCE_NANOS, "the server must see the shifted clock");
    clock.set(0);

    let policy = |expiration_seconds, delay_seconds| QueueMessagePolicy {
        expiration_seconds,
        delay_seconds,
        ..QueueMessagePolicy::default()
    };
    let expiring = client.send(message_with("lives", "an hour to live", policy(3600, 0))).await;
    let delayed = client.send(message_with("waits", "in an hour", policy(0, 3600))).await;
    assert!(expiring.sent_at.abs_diff(wall()) < TOLERANCE_NANOS, "clients must see the corrected clock");
    assert!(expiring.expiration_at.abs_diff(wall() + HOUR) < TOLERANCE_NANOS);
    assert!(delayed.delayed_to.abs_diff(wall() + HOUR) < TOLERANCE_NANOS);
    assert!(client.store_event(stored("events", "x")).await.sent);

    for kill in [false, true] {
        if kill {
            server.kill();
        } else {
            server.stop().await;
        }
        server.restart().await;
        let client = Client::connect(&server.grpc()).await;
        let peeked = client.peek("lives", 1, 1).await;
        assert_eq!(peeked.messages.len(), 1, "the message was sent only seconds ago");
        let shown = attributes(&peeked.messages[0]);
        assert_eq!((shown.timestamp, shown.expiration_at), (expiring.sent_at, expiring.expiration_at));
        client.assert_empty("waits").await;
        // A start time given in wall-clock time finds the event.
        let minute_ago = (wall() - 60 * SECOND) / SECOND;
        let mut events = client.read(from("events", &unique("reader"), EventsStoreType::StartAtTime, minute_ago)).await;
        let event = events.next().await;
        assert!(event.sequence == 1 && event.timestamp.abs_diff(wall()) < TOLERANCE_NANOS, "{event:?}");
    }
}
