//! Guarantee: operators can correct dead letters and see duplicates, and expiry and delays lose and reorder nothing.
//!
//! The management crate tests each way into a queue against each rule.

use kubemq_proto::kubemq::QueuesDownstreamRequestType::NAckAll;
use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, message, message_with};
use kubemq_tests::cluster::{Cluster, NAMES, take_all};
use kubemq_tests::operator::printed;
use kubemq_tests::shell::{lines, run};
use kubemq_tests::wait::{WAIT_TIMEOUT, wall};
use kubemq_tests::{Client, Options, Server, connected_with, settle, wait_until};
use serde_json::{Value, json};

use super::with_rules;

async fn start(rules: &Value) -> (Server, Client) {
    connected_with(with_rules(rules)).await
}

fn tagged(value: &str, message: QueueMessage) -> QueueMessage {
    QueueMessage { tags: [("t".to_owned(), value.to_owned())].into(), ..message }
}

#[tokio::test]
async fn a_dead_letter_is_corrected_through_the_api_and_the_command_line() {
    let (mut server, client) = start(&json!([{"kind": "queues", "pattern": "q", "dedupBy": "tags.t"}])).await;
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".into(), ..Default::default() };
    client.send(tagged("r1", message_with("q", "5,00\r\n", policy.clone()))).await;
    let fail = async |client: &Client, expected: &str| {
        let mut stream = client.downstream().await;
        let (transaction, messages) = stream.hold("q", 1).await;
        assert_eq!((bodies(&messages), &messages[0].policy), (vec![expected.to_owned()], &Some(policy.clone())));
        stream.send(settle(NAckAll, &transaction)).await;
        client.peek("dead", 1, 60).await.messages.remove(0)
    };
    fail(&client, "5,00\r\n").await;
    server.kill();
    server.restart().await;
    let client = Client::connect(&server.grpc()).await;
    let api = Api::of(&server);
    let letter = api.get("/channels/queues/dead/messages/1").await;
    assert_eq!((&letter["reason"], &letter["attempts"]), (&json!("receive limit of 1 reached"), &json!(1)));
    assert_eq!(letter["source"], json!({"kind": "queues", "channel": "q", "binding": null}));

    let path = "/channels/queues/dead/messages/1/correct";
    assert_eq!(api.ok("POST", path, &json!({"body": "5.00\r\n"})).await, json!({"id": letter["id"], "queue": "q"}));
    assert_eq!(api.problem("POST", path, &json!({})).await.0, 404);
    fail(&client, "5.00\r\n").await;
    let output = run(&server, &["queues", "correct", "dead", "2", "-", "--tag", "fixed=yes"], "6.00\r\n").await;
    printed(&output, 0);
    let tags = fail(&client, "6.00\r\n").await.tags;
    assert_eq!(tags.into_iter().map(|(name, value)| name + "=" + &value).collect::<Vec<_>>(), ["fixed=yes", "t=r1"]);
    assert!(api.get("/audit").await.to_string().contains("message.correct"));
}

#[tokio::test]
async fn the_api_and_the_command_line_report_duplicates() {
    let rule = |kind: &str| json!({"kind": kind, "pattern": "q", "dedupBy": "tags.t", "dedupWindow": "1h"});
    let (server, _client) = start(&json!([rule("queues"), rule("events_store")])).await;
    let api = Api::of(&server);
    for kind in ["queues", "events_store"] {
        for is_duplicate in [false, true] {
            let request = json!({"body": "x", "tags": {"t": "api"}});
            let sent = api.ok("POST", &format!("/channels/{kind}/q/messages"), &request).await;
            assert_eq!(sent["duplicate"], is_duplicate, "{kind}");
        }
        let output = run(&server, &[kind, "send", "q", "x", "--tag", "t=cli", "--messages", "2"], "").await;
        assert!(printed(&output, 0).contains("1 duplicate not stored"), "{output:?}");
        let marks: Vec<Value> = lines(&output).iter().map(|line| line["duplicate"].clone()).collect();
        assert_eq!(marks, [Value::Null, json!(true)], "{kind}");
    }
}

#[tokio::test]
async fn messages_with_the_same_time_keep_their_order() {
    let (server, client) = start(&json!([{"kind": "queues", "pattern": "q", "deliverAt": "tags.t"}])).await;
    // The broker formats a time that is one second ahead.
    let policy = QueueMessagePolicy { expiration_seconds: 1, ..Default::default() };
    let due = client.send(message_with("clock", "x", policy)).await.expiration_at;
    let time = Api::of(&server).get("/channels/queues/clock/messages/1").await["expiresAt"].clone();
    let time = time.as_str().unwrap();
    let mut sent = Vec::new();
    // The sends go on until after that time. A fast machine sends more than one call can receive.
    while sent.len() < 20 || wall() < due + 100_000_000 {
        sent.push(sent.len().to_string());
        assert!(!client.send(tagged(time, message("q", sent[sent.len() - 1].clone()))).await.is_error);
    }
    take_all(&client, "q", &sent).await;
}

/// The sweep of all queues comes ten seconds later, and would also empty the queue without bounds.
#[tokio::test]
async fn expired_messages_do_not_keep_a_queue_full() {
    let rules = json!([
        {"kind": "queues", "pattern": "unbounded", "maxAge": "1s"},
        {"kind": "queues", "pattern": "q", "maxAge": "1s", "maxMessages": 1},
    ]);
    let (_server, client) = start(&rules).await;
    client.fill_with([message("unbounded", "older"), message("q", "old")]).await;
    wait_until("room in the queue", WAIT_TIMEOUT, async || {
        (!client.send(message("q", "new")).await.is_error).then_some(())
    })
    .await;
    assert_eq!(client.queue_info("unbounded").await.messages, 1, "the room was not made by the sweep of all queues");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_rule_keeps_what_another_would_dead_letter() {
    let rules = json!([{"kind": "queues", "pattern": "*", "onExpiry": "dead_letter", "deadLetterQueue": "{channel}.dead",
        "maxMessages": 10}]);
    let cluster = Cluster::start_each(|node| if node == 0 { Options::default() } else { with_rules(&rules) }).await;
    let leader = &cluster.nodes[0];
    cluster.wait_until_healthy().await;
    leader.manage(&["cluster", "transfer", NAMES[0]]).await;
    Api::of(leader).get_when("/rules", |rules| rules.to_string().contains("onExpiry")).await;
    let policy = QueueMessagePolicy { expiration_seconds: 1, ..Default::default() };
    Client::connect(&cluster.nodes[1].grpc()).await.send(message_with("q", "order", policy)).await;
    leader.wait_for_queue("q.dead", &["order"]).await;
}
