//! Guarantee: a unique job is in its queue once, a rescheduled or canceled job is no duplicate, and the metadata can
//! take the place of a tag.

use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll, ReQueueAll};
use kubemq_proto::kubemq::{
    QueueMessage, QueueMessagePolicy, QueuesDownstreamRequest, StreamQueueMessagesRequest, StreamRequestType,
};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, legacy_receive, legacy_request, message};
use kubemq_tests::cluster::Cluster;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, connected_with, get, settle, wait_until};
use serde_json::{Value, json};

use super::with_rules;

fn options(mut settings: Value) -> Options {
    settings["kind"] = json!("queues");
    settings["pattern"] = json!("q");
    with_rules(&json!([settings]))
}

/// Returns a message for `q` whose metadata and whose tag `job` are 17.
fn job(body: &'static str, delay_seconds: i32) -> QueueMessage {
    QueueMessage {
        metadata: "17".to_owned(),
        tags: [("job".to_owned(), "17".to_owned())].into(),
        policy: Some(QueueMessagePolicy { delay_seconds, ..Default::default() }),
        ..message("q", body)
    }
}

/// Sends the job without a delay, and returns whether it was reported as a duplicate.
async fn is_duplicate(client: &Client) -> bool {
    let response = client.api.clone().send_queue_message(job("again", 0)).await.unwrap();
    assert_eq!(response.get_ref().error, "");
    response.metadata().contains_key("kubemq-duplicates")
}

async fn cancel(server: &Server) {
    let response = Api::of(server).ok("DELETE", "/channels/queues/q/delayed?key=17", &Value::Null).await;
    assert_eq!(response["cancelled"], true);
}

#[tokio::test]
async fn a_key_is_held_in_every_state_and_is_free_once_its_job_has_left() {
    let rule = json!({"uniqueBy": "tags.job", "maxReceiveCount": 2});
    let (server, client) = connected_with(options(rule)).await;
    let mut stream = client.downstream().await;

    client.fill_with([job("first", 1)]).await;
    assert!(is_duplicate(&client).await, "delayed");
    let transaction = stream.get(get("q", 1, 60_000)).await.transaction_id;
    assert!(is_duplicate(&client).await, "in flight");
    stream.send(settle(NAckAll, &transaction)).await;
    let (transaction, messages) = stream.hold("q", 1).await;
    assert_eq!(bodies(&messages), ["first"]);
    assert!(is_duplicate(&client).await, "stored again");

    stream.send(settle(NAckAll, &transaction)).await;
    server.wait_for_queue("q.dead", &["first"]).await;
    assert!(!is_duplicate(&client).await, "dead-lettered");
    assert!(is_duplicate(&client).await, "ready");

    for (kind, queue) in [(AckAll, ""), (ReQueueAll, "elsewhere")] {
        let (transaction, _) = stream.hold("q", 1).await;
        stream.send(QueuesDownstreamRequest { re_queue_channel: queue.to_owned(), ..settle(kind, &transaction) }).await;
        assert!(stream.get(get("q", 1, 0)).await.messages.is_empty());
        assert!(!is_duplicate(&client).await, "{kind:?}");
    }
    for (method, path) in [("POST", "/channels/queues/q/purge"), ("DELETE", "/channels/queues/q")] {
        Api::of(&server).ok(method, path, &Value::Null).await;
        assert!(!is_duplicate(&client).await, "{method} {path}");
    }

    client.fill("q", ["no key", "no key"]).await;
    assert_eq!(bodies(&client.take("q", 3).await), ["again", "no key", "no key"]);
    assert_eq!(server.metric(r#"kubemq_buffer_used{buffer="key_bytes"}"#), 0.0);
}

#[tokio::test]
async fn a_job_in_backoff_holds_its_key_until_it_expires() {
    let rule = json!({"uniqueBy": "tags.job", "backoff": {"first": "1h"}});
    let (_server, client) = connected_with(options(rule)).await;
    let mut stream = client.downstream().await;
    let expiring = QueueMessagePolicy { expiration_seconds: 1, ..Default::default() };

    client.fill_with([QueueMessage { policy: Some(expiring), ..job("expires", 0) }]).await;
    wait_until("the key to be free", WAIT_TIMEOUT, async || (!is_duplicate(&client).await).then_some(())).await;

    let (transaction, _) = stream.hold("q", 1).await;
    stream.send(settle(NAckAll, &transaction)).await;
    assert!(stream.get(get("q", 1, 0)).await.messages.is_empty());
    assert!(is_duplicate(&client).await);
}

#[tokio::test]
async fn a_job_can_queue_its_own_next_run() {
    let (_server, client) = connected_with(options(json!({"uniqueBy": "tags.job"}))).await;
    client.fill_with([job("first", 0)]).await;
    let mut stream = client.stream().await;
    assert!(stream.round_trip(legacy_receive("q", 600, 60)).await.message.is_some());

    let request = legacy_request(StreamRequestType::SendModifiedMessage, "q");
    let request = StreamQueueMessagesRequest { modified_message: Some(job("next", 0)), ..request };
    assert_eq!(stream.round_trip(request).await.error, "");

    assert!(is_duplicate(&client).await);
    assert_eq!(bodies(&client.take("q", 1).await), ["next"]);
}

#[tokio::test]
async fn a_rescheduled_or_canceled_job_is_no_duplicate() {
    for rule in [
        json!({"delayKey": "tags.job", "dedupBy": "tags.job", "dedupWindow": "1h"}),
        json!({"delayKey": "metadata", "uniqueBy": "metadata"}),
    ] {
        let (mut server, client) = connected_with(options(rule.clone())).await;
        client.fill_with([job("canceled", 3600)]).await;
        assert!(is_duplicate(&client).await, "{rule}");
        server.kill();
        server.restart().await;
        let client = Client::connect(&server.grpc()).await;
        cancel(&server).await;

        client.fill_with([job("in an hour", 3600), job("in a second", 1)]).await;
        assert_eq!(bodies(&client.receive("q", 1, 30).await.messages), ["in a second"], "{rule}");
        assert_eq!(server.metric("kubemq_timers"), 0.0, "{rule}");
    }
}

#[tokio::test]
async fn a_late_retry_does_not_undo_the_send_that_replaced_it() {
    let (_server, client) = connected_with(options(json!({"delayKey": "tags.job", "dedupBy": "metadata"}))).await;
    let edit = |request: &'static str, delay| QueueMessage { metadata: request.to_owned(), ..job(request, delay) };

    let results = client.batch([edit("r1", 3600), edit("r2", 1), edit("r1", 3600)]).await.results;

    assert!(results.iter().all(|result| !result.is_error), "{results:?}");
    assert_eq!(bodies(&client.receive("q", 1, 30).await.messages), ["r2"]);
}

#[tokio::test]
async fn the_metadata_gives_a_priority_also_to_a_requeued_message() {
    let (_server, client) = connected_with(options(json!({"priorityBy": "metadata"}))).await;
    let with =
        |queue, priority: &'static str| QueueMessage { metadata: priority.to_owned(), ..message(queue, priority) };
    client.fill_with([with("q", "1"), with("q", "5"), with("other", "9")]).await;
    let error = client.send(with("q", "high")).await.error;
    assert!(error.contains("invalid metadata (priorityBy in the rule for q)"), "{error}");

    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("other", 1).await;
    stream.send(QueuesDownstreamRequest { re_queue_channel: "q".to_owned(), ..settle(ReQueueAll, &transaction) }).await;

    assert_eq!(bodies(&stream.hold("q", 3).await.1), ["9", "5", "1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_held_through_every_node_and_after_a_failover() {
    let mut cluster = Cluster::start_with(&options(json!({"uniqueBy": "tags.job"}))).await;
    let leader = cluster.leader().await;
    let first = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let second = Client::connect(&cluster.nodes[(leader + 2) % 3].grpc()).await;

    let duplicates = tokio::join!(is_duplicate(&first), is_duplicate(&second));
    assert_ne!(duplicates.0, duplicates.1);

    cluster.nodes[leader].kill();
    cluster.nodes[leader].restart().await;
    cluster.wait_until_healthy().await;
    assert!(is_duplicate(&first).await);
    assert_eq!(second.take("q", 1).await.len(), 1);
    assert!(!is_duplicate(&first).await);
}
