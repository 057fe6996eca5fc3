//! Guarantee: any waiting message can be corrected, and keeps its id, its limits, its time and its order within its key.

use kubemq_tests::api::Api;
use kubemq_tests::client::bodies;
use kubemq_tests::operator::printed;
use kubemq_tests::{Server, connected, shell};
use serde_json::{Value, json};

use super::browse::column;

const QUEUE: &str = "/channels/queues/q";

#[tokio::test]
async fn a_waiting_message_keeps_its_limits_and_stays_ahead_of_its_key() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let rule = json!({"spec": {"orderBy": "tags.k", "maxMessages": 3, "dedupBy": "message_id"}});
    api.ok("PUT", "/rules/queues/q", &rule).await;
    let policy = json!({"expirationSeconds": 3600, "delaySeconds": 0, "maxReceiveCount": 3, "deadLetterQueue": "dead"});
    let hints = json!({"topic": "t", "number": 1, "key": "p"});
    for (id, key) in [("a1", "a"), ("b1", "b"), ("a2", "a")] {
        let message = json!({"id": id, "body": id, "tags": {"k": key}, "policy": policy, "partitionHints": hints});
        api.ok("POST", &format!("{QUEUE}/messages"), &message).await;
    }

    // The body is larger than any other request to the management port may be.
    let large = "x".repeat(3 << 20);
    api.ok("POST", "/channels/queues/large/messages", &json!({"body": large})).await;
    api.ok("POST", &format!("{QUEUE}/messages/1/correct"), &json!({"body": large})).await;
    let page = api.ok("POST", &format!("{QUEUE}/browse"), &Value::Null).await;
    assert_eq!(column(&page, "id"), json!(["b1", "a1", "a2"]));
    let corrected = &page["items"][1];
    assert_eq!(
        json!([corrected["policy"], corrected["partitionHints"], corrected["size"]]),
        json!([policy, hints, 3 << 20])
    );
    assert!(corrected["expiresAt"].is_string(), "{corrected}");

    printed(&shell::run(&server, &["queues", "correct", "q", "4", "fixed"], "").await, 0);
    let mut worker = client.downstream().await;
    assert_eq!(bodies(&worker.hold("q", 2).await.1), ["b1", "fixed"]);
    assert_eq!(api.problem("POST", &format!("{QUEUE}/messages/2/correct"), &json!({"body": "late"})).await.0, 409);
}

#[tokio::test]
async fn a_delayed_message_keeps_its_due_time_and_its_key() {
    let mut server = Server::start().await;
    let api = Api::of(&server);
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"delayKey": "tags.k"}})).await;
    for tags in [json!({"k": "a"}), json!({})] {
        let message = json!({"body": "old", "tags": tags, "policy": {"delaySeconds": 3600, "maxReceiveCount": 3}});
        api.ok("POST", &format!("{QUEUE}/messages"), &message).await;
    }

    let search = json!({"state": "delayed"});
    let before = api.ok("POST", &format!("{QUEUE}/browse"), &search).await;
    for message in before["items"].as_array().unwrap() {
        let id = message["delayedId"].as_str().unwrap();
        assert_eq!(&api.get(&format!("{QUEUE}/delayed/{id}")).await, message);
        printed(&shell::run(&server, &["queues", "correct", "q", id, "new", "--tag", "fixed=yes"], "").await, 0);
        assert_eq!(api.problem("POST", &format!("{QUEUE}/delayed/{id}/correct"), &json!({})).await.0, 404);
    }

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    let after = api.ok("POST", &format!("{QUEUE}/browse"), &search).await;
    assert_eq!(column(&after, "body"), json!(["new", "new"]));
    for field in ["id", "dueAt", "policy"] {
        assert_eq!(column(&after, field), column(&before, field), "{field}");
    }
    assert_eq!(api.ok("DELETE", &format!("{QUEUE}/delayed?key=a"), &Value::Null).await["cancelled"], true);
    assert_eq!(api.get(QUEUE).await["delayed"], 1);
}
