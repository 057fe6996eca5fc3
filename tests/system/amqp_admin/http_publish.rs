//! Guarantee: RabbitMQ's route for publishing over HTTP stores a message with the caller's rights, or says why not.

use super::*;
use crate::security::users::{api_as, with_users};

#[tokio::test]
async fn a_message_keeps_its_body_and_properties_and_bad_requests_store_nothing() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let api = Api::of(&server);
    let bounded = json!({"x-max-length": 2, "x-overflow": "reject-publish"});
    declare(&api, json!({"virtualHost": "shop", "queues": [{"name": "jobs", "arguments": bounded}]})).await;

    let with = |field: &str, value: Value| {
        let mut changed = message("jobs", json!({}));
        changed[field] = value;
        changed
    };
    let rows = [
        ("other/amq.default", message("jobs", json!({})), 404, "no vhost 'other'"),
        ("shop/missing", message("jobs", json!({})), 404, "no exchange 'missing'"),
        ("shop/amq.default", json!({"payload": "a"}), 400, "is missing"),
        ("shop/amq.default", json!([]), 400, "no JSON object"),
        ("shop/amq.default", with("payload_encoding", json!("base64")), 400, "no base64"),
        ("shop/amq.default", with("routing_key", json!("k".repeat(256))), 400, "at most 255 bytes"),
        ("shop/amq.default", with("properties", json!({"priority": 256})), 400, "'priority'"),
        ("shop/amq.default", with("properties", json!({"color": "red"})), 400, "'color' is not a property"),
    ];
    for (exchange, request, status, reason) in rows {
        let response = post(&server, exchange, &[], &request).await;
        assert_eq!(response.status, status, "{request}: {response:?}");
        assert_has(response.json()["reason"].as_str().unwrap(), &[reason]);
    }

    let properties = json!({"content_type": "text/plain", "headers": {"tenant": "acme"}});
    let encoded =
        json!({"properties": properties, "routing_key": "jobs", "payload": "aGk=", "payload_encoding": "base64"});
    assert_eq!(post(&server, "shop/amq.default", &[], &encoded).await.json(), json!({"routed": true}));
    assert!(publish(&server, "shop/amq.default", "jobs").await);
    assert!(!publish(&server, "%2F/amq.default", "jobs").await);
    assert_eq!(post(&server, "shop/amq.default", &[], &encoded).await.status, 400);

    server.wait_for_queue("shop.jobs", &["hi", "hello"]).await;
    let first = api.get("/channels/queues/shop.jobs/messages/1").await;
    assert_eq!(first["tags"]["tenant"], "acme", "{first}");
    assert_eq!(first["tags"]["rabbitmq.content_type"], "text/plain", "{first}");
}

#[tokio::test]
async fn publishing_needs_a_login_and_the_right_to_send() {
    let server = Server::start_with(with_amqp(with_users())).await;
    let admin = api_as(&server, ADMIN);
    let grants = json!([{"kind": "exchanges", "pattern": "amq.topic", "rights": ["send"]}]);
    admin.ok("PUT", "/users/gateway", &json!({"spec": {"grants": grants}, "password": "the-gateways-password"})).await;

    let login = [("Authorization", "gateway:the-gateways-password")];
    let request = message("a", json!({}));
    assert_eq!(post(&server, "%2F/amq.topic", &[], &request).await.status, 401);
    assert_eq!(post(&server, "%2F/amq.direct", &login, &request).await.json()["error"], "not_authorised");
    assert_eq!(post(&server, "%2F/amq.topic", &login, &request).await.json(), json!({"routed": false}));
}

#[tokio::test]
async fn the_route_does_not_exist_while_the_port_is_off() {
    let server = Server::start().await;
    server.fill("jobs", &["native"]).await;

    assert_eq!(post(&server, "%2F/amq.default", &[], &message("jobs", json!({}))).await.status, 404);
    server.wait_for_queue("jobs", &["native"]).await;
}
