//! Guarantee: browsing finds messages on any node, and changes nothing.

use std::time::Duration;

use kubemq_proto::kubemq::{QueueMessage, QueueMessagePolicy};
use kubemq_tests::api::Api;
use kubemq_tests::client::{message_with, receive_counts};
use kubemq_tests::{connected, message, sleep};
use serde_json::{Value, json};

const BROWSE: &str = "/channels/queues/orders/browse";

/// Returns one field of each item of a page.
pub(crate) fn column(page: &Value, field: &str) -> Value {
    page["items"].as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

#[tokio::test]
async fn browsing_finds_messages_and_consumes_none() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let order = |number: usize| {
        let tags = [("region".to_owned(), ["de", "fr", "us"][number % 3].to_owned())].into();
        QueueMessage { tags, ..message("orders", format!("order {number}")) }
    };
    client.batch((1..=150).map(order)).await;
    // The last two messages must have a later time, also in milliseconds.
    sleep(Duration::from_millis(5)).await;
    let long = format!("x{}", "é".repeat(3000));
    client.batch([message("orders", long.clone()), message("orders", vec![0xff, 0])]).await;
    client.take("orders", 1).await;
    let mut stream = client.downstream().await;
    stream.hold("orders", 1).await;

    let first = api.ok("POST", BROWSE, &Value::Null).await;
    assert_eq!(column(&first, "sequence"), (2..=101).collect::<Value>(), "the message in flight is included");
    let second = api.ok("POST", BROWSE, &json!({"cursor": first["next"]})).await;
    assert_eq!((column(&second, "sequence"), &second["next"]), ((102..=152).collect(), &Value::Null));
    let (cut, binary) = (&second["items"][49], &second["items"][50]);
    assert_eq!((&cut["body"], &cut["size"], &cut["truncated"]), (&json!(long[..4095]), &json!(6001), &json!(true)));
    assert_eq!((&binary["body"], &binary["bodyBase64"]), (&Value::Null, &json!("/wA=")));
    assert_eq!(api.get("/channels/queues/orders/messages/151").await["body"], long);
    assert_eq!(api.problem("GET", "/channels/queues/orders/messages/1", &Value::Null).await.0, 404);

    for (search, expected) in [
        (json!({"filter": {"tags.region": ["de", "fr"]}, "text": "order 14"}), json!([141, 142, 144, 145, 147, 148])),
        (json!({"filter": {"tags.region": {"exists": false}}}), json!([151, 152])),
        (json!({"reverse": true, "limit": 2}), json!([152, 151])),
        (json!({"reverse": true, "from": 3}), json!([3, 2])),
        (json!({"from": cut["time"]}), json!([151, 152])),
        (json!({"from": "2001-01-01T00:00:00Z", "limit": 1}), json!([2])),
        (json!({"from": "2001-01-01T00:00:00Z", "reverse": true}), json!([])),
    ] {
        assert_eq!(column(&api.ok("POST", BROWSE, &search).await, "sequence"), expected, "{search}");
    }
    assert_eq!(receive_counts(&client.take("orders", 150).await), [1; 150]);
}

#[tokio::test]
async fn delayed_messages_and_stored_events_are_browsed_too() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    let delayed = |(body, delay_seconds): (&'static str, i32)| {
        message_with("orders", body, QueueMessagePolicy { delay_seconds, ..Default::default() })
    };
    client.batch([("late", 3600), ("now", 0), ("soon", 600)].map(delayed)).await;
    let first = api.ok("POST", BROWSE, &json!({"state": "delayed", "limit": 1})).await;
    let second = api.ok("POST", BROWSE, &json!({"state": "delayed", "cursor": first["next"]})).await;
    assert_eq!((column(&first, "body"), column(&second, "body")), (json!(["soon"]), json!(["late"])));
    let soon = &first["items"][0];
    assert!(soon["sequence"].is_null() && soon["dueAt"].as_str() > soon["time"].as_str(), "{soon}");

    client.store("history", 10..13).await;
    let events = api.ok("POST", "/channels/events_store/history/browse", &json!({"from": 2})).await;
    assert_eq!(column(&events, "body"), json!(["11", "12"]));
}

#[tokio::test]
async fn bad_searches_name_the_field() {
    let (server, client) = connected().await;
    let api = Api::of(&server);
    client.fill("orders", ["a"]).await;
    for (search, field) in [
        (json!({"filter": {"tags.a/b": 7}}), "/filter/tags.a~1b"),
        (json!({"filter": {"body": "a"}}), "/filter/body"),
        (json!({"text": "x".repeat(1025)}), "/text"),
        (json!({"limit": 101}), "/limit"),
        (json!({"from": "yesterday"}), "/from"),
        (json!({"from": 1, "state": "delayed"}), "/from"),
        (json!({"cursor": "?"}), "/cursor"),
    ] {
        assert_eq!(api.problem("POST", BROWSE, &search).await, (422, field.to_owned()), "{search}");
    }
    assert_eq!(api.problem("POST", "/channels/events/orders/browse", &Value::Null).await, (422, "kind".to_owned()));
    assert_eq!(api.problem("POST", "/channels/queues/unknown/browse", &Value::Null).await.0, 404);
}
