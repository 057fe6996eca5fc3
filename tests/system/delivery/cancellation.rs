//! Guarantee: an SDK, the management API and the command line each cancel a delayed message, and only that one.

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::message_with;
use kubemq_tests::{Client, Options, Server, shell};
use serde_json::{Value, json};

#[tokio::test]
async fn a_delayed_message_is_canceled_by_its_key() {
    let rules = json!([{"kind": "queues", "pattern": "later", "delayKey": "tags.key"}]).to_string();
    let server = Server::start_with(Options::of(&[&format!("KUBEMQ_CHANNELS={rules}")])).await;
    let (client, api) = (Client::connect(&server.grpc()).await, Api::of(&server));
    let delayed = |key: &'static str| QueueMessage {
        tags: [("key".to_owned(), key.to_owned())].into(),
        ..message_with("later", key, QueueMessagePolicy { delay_seconds: 3600, ..Default::default() })
    };
    client.fill_with(["sdk", "a/p i", "shell", "kept"].map(delayed)).await;

    for cancelled in [true, false] {
        let expected = json!({"cancelled": cancelled});
        let tags = [("channel_type", "queues"), ("channel", "later"), ("key", "sdk")];
        let response = client.manage("cancel-delayed", &tags).await.unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&response.body).unwrap(), expected);
        assert_eq!(api.ok("DELETE", "/channels/queues/later/delayed?key=a%2Fp%20i", &Value::Null).await, expected);
        let output = shell::run(&server, &["queues", "cancel", "later", "shell"], "").await;
        assert_eq!(
            (output.status.code(), shell::lines(&output)),
            (Some(if cancelled { 0 } else { 3 }), vec![expected])
        );
    }
    let left = api.ok("POST", "/channels/queues/later/browse", &json!({"state": "delayed"})).await;
    assert_eq!((left["items"].as_array().unwrap().len(), &left["items"][0]["body"]), (1, &json!("kept")));
    assert_eq!(api.get("/audit?search=message.cancel").await["items"][0]["details"]["key"], "a/p i");

    for (kind, key) in [("events_store", "kept"), ("queues", "")] {
        let tags = [("channel_type", kind), ("channel", "later"), ("key", key)];
        assert!(!client.manage("cancel-delayed", &tags).await.unwrap().executed, "{kind} {key}");
    }
}
