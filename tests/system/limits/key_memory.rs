//! Guarantee: the keys of channel rules stay within `limits.keys`, and reaching it blocks no other send.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::api::Api;
use kubemq_tests::{Client, Options, Server, message};
use serde_json::{Value, json};

fn keyed(key: usize) -> QueueMessage {
    QueueMessage { tags: [("key".to_owned(), key.to_string())].into(), ..message("keyed", "x") }
}

#[tokio::test]
async fn at_the_limit_of_keys_only_keyed_sends_are_rejected() {
    let server = Server::start_with(Options::of(&["limits.keys=1MiB"])).await;
    let (api, client) = (Api::of(&server), Client::connect(&server.grpc()).await);
    api.ok("PUT", "/rules/queues/keyed", &json!({"spec": {"orderBy": "tags.key"}})).await;
    let mut sent = 0;
    while !client.batch((sent..sent + 1000).map(keyed)).await.results.iter().any(|result| result.is_error) {
        sent += 1000;
        assert!(sent < 30_000, "a key takes at least 64 bytes");
    }
    assert!(sent >= 8000, "{sent}");
    let with_key = json!({"body": "x", "tags": {"key": "k"}});
    assert_eq!(api.problem("POST", "/channels/queues/keyed/messages", &with_key).await.0, 507);
    assert!(api.get("/overview").await["problems"].to_string().contains("limits.keys"));
    client.fill("keyed", ["without a key"]).await;
    client.fill("other", ["without a rule"]).await;

    api.ok("POST", "/channels/queues/keyed/purge", &Value::Null).await;
    client.fill_with([keyed(0)]).await;
}
