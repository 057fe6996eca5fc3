//! Guarantee: bounds, backoff, de-duplication, order by key, priorities and named delays work as the manual says.

use std::time::Duration;

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll};
use kubemq_proto::kubemq::{Event, QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::{Downstream, bodies, legacy_receive, message, receive_counts, sequences};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::{from_first, run_and_disconnect, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, get, now, settle, wait_until};
use serde_json::{Value, json};

use super::with_rules;

const TOO_LARGE: &str = "message is larger than the 1024 bytes that its queue may hold (maxBytes in the queue's rule)";

/// Returns one rule for all queues.
fn for_queues(mut settings: Value) -> Value {
    (settings["kind"], settings["pattern"]) = (json!("queues"), json!(">"));
    json!([settings])
}

async fn start(settings: Value) -> (Server, Client) {
    connected_with(with_rules(&for_queues(settings))).await
}

/// Returns a message for the queue `q` with the tag `t`.
fn tagged(body: &'static str, value: &str) -> QueueMessage {
    QueueMessage { tags: [("t".to_owned(), value.to_owned())].into(), ..message("q", body) }
}

fn delayed(seconds: i32, message: QueueMessage) -> QueueMessage {
    QueueMessage { policy: Some(QueueMessagePolicy { delay_seconds: seconds, ..Default::default() }), ..message }
}

/// Polls `q` for up to `max` messages, for longer than any test waits.
async fn poll(stream: &mut Downstream, max: i32) -> (String, Vec<QueueMessage>) {
    let response = stream.get(get("q", max, 120_000)).await;
    (response.transaction_id, response.messages)
}

#[tokio::test]
async fn a_new_receive_limit_catches_a_message_that_already_waits() {
    let server = Server::start().await;
    let (client, api) = (Client::connect(&server.grpc()).await, Api::of(&server));
    client.fill("q", ["poison"]).await;
    api.ok("PUT", "/rules/queues/%3E", &json!({"spec": {"maxReceiveCount": 1, "deadLetterQueue": "{channel}.dead"}}))
        .await;
    let mut stream = client.downstream().await;
    // The pattern also matches the dead-letter queue, where the limit does not apply.
    for queue in ["q", "q.dead", "q.dead"] {
        let (transaction, _) = stream.hold(queue, 1).await;
        stream.send(settle(NAckAll, &transaction)).await;
    }
    assert_eq!(receive_counts(&stream.hold("q.dead", 1).await.1), [3]);
}

#[tokio::test]
async fn expired_messages_become_dead_letters_with_or_without_a_consumer() {
    let (server, client) = start(json!({"maxAge": "1s", "onExpiry": "dead_letter", "deadLetterQueue": "dead"})).await;
    let sent = client.send(message("idle", "unread")).await;
    assert_eq!(sent.expiration_at - sent.sent_at, 1_000_000_000);
    client.fill("q", ["late"]).await;
    kubemq_tests::sleep(Duration::from_millis(1_100)).await;
    assert_eq!(client.receive("q", 1, 1).await.messages_expired, 1);
    let api = Api::of(&server);
    api.get_when("/channels/queues/dead", |queue| queue["ready"] == 2).await;
    let page = api.ok("POST", "/channels/queues/dead/browse", &json!({})).await;
    assert!(page["items"].as_array().unwrap().iter().all(|letter| letter["reason"] == "expired"), "{page}");
    let mut letters = bodies(&client.take("dead", 2).await);
    letters.sort();
    assert_eq!(letters, ["late", "unread"]);
}

#[tokio::test]
async fn a_full_queue_rejects_sends_until_there_is_room() {
    let (server, client) = start(json!({"maxMessages": 2, "maxBytes": "1KiB"})).await;
    let batch = [message("q", vec![0; 2000]), message("q", "1"), delayed(3600, message("q", "2")), message("q", "3")];
    let errors: Vec<String> = client.batch(batch).await.results.into_iter().map(|result| result.error).collect();
    assert_eq!(errors, [TOO_LARGE, "", "", "queue is full"]);
    let warning = async || server.log().lines().find(|line| line.contains("queue is full")).map(str::to_owned);
    let warning = wait_until("a warning", WAIT_TIMEOUT, warning).await;
    assert!(warning.contains(r#""channel":"q""#), "{warning}");
    assert_eq!(bodies(&client.take("q", 1).await), ["1"]);
    wait_until("room", WAIT_TIMEOUT, async || (!client.send(message("q", "3")).await.is_error).then_some(())).await;
}

#[tokio::test]
async fn drop_oldest_spares_messages_in_flight() {
    let (_server, client) = start(json!({"maxMessages": 3, "maxBytes": "1KiB", "overflow": "drop_oldest"})).await;
    client.fill("q", ["1"]).await;
    assert_eq!(client.send(message("q", vec![0; 2000])).await.error, TOO_LARGE, "it would push out all others");
    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("q", 1).await;
    client.fill("q", ["2", "3", "4", "5"]).await;
    let is_trimmed = async || (bodies(&client.peek("q", 2, 1).await.messages) == ["4", "5"]).then_some(());
    wait_until("the oldest to be dropped", WAIT_TIMEOUT, is_trimmed).await;
    stream.send(settle(NAckAll, &transaction)).await;
    assert_eq!(bodies(&client.take("q", 3).await), ["4", "5", "1"]);
}

#[tokio::test]
async fn drop_oldest_drops_no_small_messages_for_the_large_ones_before_them() {
    let large = "x".repeat(20_000);
    let newest = "y".repeat(50_000);
    let sent = [vec![large.as_str(); 4], vec!["small"; 96], vec![newest.as_str()]].concat();

    // One batch is one run. Single messages fill a block of runs.
    for batch_size in [101, 100, 1] {
        let (_server, client) = start(json!({"maxBytes": "100KiB", "overflow": "drop_oldest"})).await;
        for batch in sent.chunks(batch_size) {
            client.fill("q", batch.iter().map(|body| (*body).to_owned())).await;
        }

        let is_trimmed = async || (client.peek("q", 101, 1).await.messages.len() < 100).then_some(());
        wait_until("the oldest to be dropped", WAIT_TIMEOUT, is_trimmed).await;

        // Dropping the next one takes another check, in which the first drop must not continue.
        client.fill("q", [large.clone()]).await;
        let is_trimmed = async || (client.peek("q", 101, 1).await.messages.len() < 100).then_some(());
        wait_until("the next to be dropped", WAIT_TIMEOUT, is_trimmed).await;

        let peeked = client.peek("q", 101, 1).await;
        let left = bodies(&peeked.messages);
        assert!(left == [&sent[3..], &[large.as_str()]].concat(), "batches of {batch_size}: {} are left", left.len());
    }
}

#[tokio::test]
async fn each_kind_of_failure_backs_off_and_keeps_the_sequence() {
    let (server, client) = start(json!({"backoff": {"first": "200ms", "factor": 2}})).await;
    client.fill("q", ["job"]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = poll(&mut stream, 1).await;
    let failed = now();
    stream.send(settle(NAckAll, &transaction)).await;

    let mut legacy = client.stream().await;
    assert!(!legacy.round_trip(legacy_receive("q", 1, 60)).await.is_error);
    assert!(now().since(failed) >= Duration::from_millis(200));

    let address = server.grpc();
    run_and_disconnect(move || async move {
        let client = Client::connect(&address).await;
        let mut stream = client.downstream().await;
        poll(&mut stream, 1).await;
        ((), (client, stream))
    })
    .await;
    assert!(now().since(failed) >= Duration::from_millis(200 + 1000 + 400), "after the visibility timeout");

    let (_, messages) = poll(&mut stream, 1).await;
    assert!(now().since(failed) >= Duration::from_millis(200 + 1000 + 400 + 800), "after the broken connection");
    assert_eq!((sequences(&messages), receive_counts(&messages)), (vec![1], vec![4]));
}

#[tokio::test]
async fn a_key_outlives_its_message_and_a_restart_but_not_its_channel() {
    let rules = json!([
        {"kind": "queues", "pattern": "q", "dedupBy": "tags.t", "dedupWindow": "1h"},
        {"kind": "queues", "pattern": "ids", "dedupBy": "message_id"},
        {"kind": "events_store", "pattern": "q", "dedupBy": "tags.t"},
    ]);
    let (mut server, client) = connected_with(with_rules(&rules)).await;
    let first = client.send(tagged("first", "k")).await;
    assert_eq!(client.ack_all("q", 1).await.affected_messages, 1);
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let again = client.send(tagged("again", "k")).await;
    // The offset between cluster time and wall time is measured again at a restart.
    assert!(!again.is_error && (again.sent_at - first.sent_at).abs() < 1_000_000_000, "{first:?} {again:?}");
    assert_eq!(client.queue_info("q").await.sent, 1);
    client.manage("delete-channel", &[("channel_type", "queues"), ("channel", "q")]).await.unwrap();
    client.fill_with([tagged("new", "k"), tagged("no key", ""), tagged("no key", "")]).await;
    assert_eq!(bodies(&client.take("q", 3).await), ["new", "no key", "no key"]);

    let with_id = |id: &str, body: &'static str| QueueMessage { message_id: id.to_owned(), ..message("ids", body) };
    client.fill_with([with_id("a", "1"), with_id("a", "2"), with_id("", "3"), with_id("", "4")]).await;
    assert_eq!(bodies(&client.take("ids", 3).await), ["1", "3", "4"]);

    for (body, key) in [("1", "k"), ("2", "k"), ("3", "other")] {
        let tags = [("t".to_owned(), key.to_owned())].into();
        assert!(client.store_event(Event { tags, ..stored("q", body) }).await.sent);
    }
    let mut events = client.read(from_first("q", "reader")).await;
    assert_eq!([events.next().await.body, events.next().await.body], ["1", "3"]);
}

#[tokio::test]
async fn equal_values_of_different_tags_are_not_duplicates() {
    let server = Server::start().await;
    let (client, api) = (Client::connect(&server.grpc()).await, Api::of(&server));
    for tag in ["order", "invoice"] {
        api.ok("PUT", "/rules/queues/q", &json!({"spec": {"dedupBy": format!("tags.{tag}")}})).await;
        let message = QueueMessage { tags: [(tag.to_owned(), "17".to_owned())].into(), ..message("q", tag) };
        client.fill_with([message.clone(), message]).await;
    }
    assert_eq!(bodies(&client.take("q", 2).await), ["order", "invoice"]);
    client.assert_empty("q").await;
}

#[tokio::test]
async fn a_rule_raises_the_global_receive_limit() {
    let rules = for_queues(json!({"maxReceiveCount": 3, "deadLetterQueue": "dead"}));
    let arguments = ["--set", "queue.maxReceiveCount=2"].map(str::to_owned).into();
    let (_server, client) = connected_with(Options { arguments, ..with_rules(&rules) }).await;
    client.fill("q", ["poison"]).await;
    let mut stream = client.downstream().await;
    for count in 1..=3 {
        let (transaction, messages) = poll(&mut stream, 1).await;
        assert_eq!(receive_counts(&messages), [count]);
        stream.send(settle(NAckAll, &transaction)).await;
    }
    assert_eq!(bodies(&client.take("dead", 1).await), ["poison"]);
}

#[tokio::test]
async fn a_message_that_expires_in_backoff_is_removed_by_the_waiting_poll() {
    let (_server, client) = start(json!({"orderBy": "tags.t", "backoff": {"first": "1h"}})).await;
    let policy = Some(QueueMessagePolicy { expiration_seconds: 5, ..Default::default() });
    client.fill_with([QueueMessage { policy, ..tagged("head", "k") }, tagged("next", "k")]).await;
    let mut stream = client.downstream().await;
    let (transaction, _) = poll(&mut stream, 1).await;
    stream.send(settle(NAckAll, &transaction)).await;
    // The periodic scan for expired messages would not count for this call.
    let response = client.receive("q", 1, 50).await;
    assert_eq!((bodies(&response.messages), response.messages_expired), (vec!["next".to_owned()], 1));
}

#[tokio::test]
async fn higher_priorities_go_first_and_a_malformed_one_fails_alone() {
    let (_server, client) = start(json!({"priorityBy": "tags.t"})).await;
    let batch = [("a", ""), ("b", "5"), ("x", "high"), ("c", "9"), ("y", "10"), ("d", "5"), ("e", "0")];
    let results = client.batch(batch.map(|(body, priority)| tagged(body, priority))).await.results;
    let errors: Vec<&str> = results.iter().filter(|result| result.is_error).map(|result| &*result.error).collect();
    assert_eq!(errors.len(), 2);
    assert_eq!(errors[0], "invalid tag t (priorityBy in the rule for >): \"high\" is not a whole number from 0 to 9");
    assert_eq!(bodies(&client.take("q", 1).await), ["c"]);
    assert_eq!(bodies(&client.take("q", 4).await), ["b", "d", "a", "e"]);
}

#[tokio::test]
async fn a_time_in_a_tag_delays_a_message_and_a_key_replaces_it() {
    let (_server, client) = start(json!({"deliverAt": "tags.at", "delayKey": "tags.t", "maxDelay": "2h"})).await;
    let at = |time: &str, mut message: QueueMessage| {
        message.tags.insert("at".to_owned(), time.to_owned());
        message
    };
    for (time, problem) in [("2030-01-31 09:00", "RFC 3339"), ("2999-01-01T00:00:00Z", "maxDelay")] {
        let error = client.send(at(time, tagged("x", "k"))).await.error;
        assert!(error.contains(problem), "{error}");
    }
    assert!(client.send(delayed(7201, tagged("x", "k"))).await.error.starts_with("Error 135"));
    client.fill_with([delayed(7200, tagged("first", "k")), delayed(7200, tagged("other", "o"))]).await;
    client.fill_with([at("2001-01-01T01:00:00+01:00", tagged("now", "k")), delayed(1, tagged("soon", "o"))]).await;
    assert_eq!(bodies(&client.take("q", 2).await), ["now", "soon"]);
    let tags = [("channel_type", "queues"), ("channel", "q"), ("key", "k")];
    assert_eq!(client.manage("cancel-delayed", &tags).await.unwrap().body, r#"{"cancelled":false}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_stay_in_order_and_unique_through_a_leader_kill() {
    let rules = for_queues(json!({"orderBy": "tags.t", "dedupBy": "message_id"}));
    let mut cluster = Cluster::start_with(&with_rules(&rules)).await;
    let leader = cluster.leader().await;
    let client = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let all = || ["a1", "a2", "a3", "b1"].map(|id| QueueMessage { message_id: id.to_owned(), ..tagged(id, &id[..1]) });
    client.fill_with(all()).await;
    let mut stream = client.downstream().await;
    let (held, messages) = poll(&mut stream, 1).await;
    assert_eq!(bodies(&messages), ["a1"]);

    cluster.nodes[leader].kill();
    client.fill_with(all()).await;
    let (transaction, messages) = poll(&mut stream, 10).await;
    assert_eq!(bodies(&messages), ["b1"], "the held message blocks its key, and the poll does not wait for ten");
    stream.send(settle(AckAll, &transaction)).await;
    stream.send(settle(NAckAll, &held)).await;
    for expected in ["a1", "a2", "a3"] {
        let (transaction, messages) = poll(&mut stream, 10).await;
        assert_eq!(bodies(&messages), [expected]);
        stream.send(settle(AckAll, &transaction)).await;
    }
    client.assert_empty("q").await;
}
