//! Guarantee: operators see exchanges, bindings and unroutable messages of all nodes, as far as their rights reach.

use kubemq_tests::cluster::Cluster;
use kubemq_tests::http::http_get;
use kubemq_tests::operator::{kubemq, printed};

use super::*;
use crate::security::users::{api_as, with_users};

fn topology() -> Value {
    json!({
        "virtualHost": "/",
        "exchanges": [{"name": "events", "type": "topic", "durable": true}, {"name": "secret", "type": "fanout"}],
        "queues": [
            {"name": "billing", "durable": true, "arguments": {"x-dead-letter-exchange": "secret"}},
            {"name": "audit"},
        ],
        "bindings": [
            {"source": "events", "destination": "billing", "routingKey": "order.*"},
            {"source": "events", "destination": "audit", "routingKey": "user.*"},
            {"source": "secret", "destination": "billing"},
        ],
    })
}

#[tokio::test]
async fn the_counts_of_an_exchange_cover_all_nodes_and_deleting_it_keeps_its_queues() {
    let cluster = Cluster::start_with(&with_amqp(Options::default())).await;
    let server = &cluster.nodes[0];
    let api = Api::of(server);
    declare(&api, topology()).await;

    for node in &cluster.nodes {
        assert!(publish(node, "%2F/events", "order.paid").await);
        assert!(!publish(node, "%2F/events", "typo").await);
    }
    assert!(!publish(server, "shop/amq.default", "missing").await);

    let events = api.get_when("/exchanges/events", |it| it["unroutable"] == 3 && it["published"] == 6).await;
    assert_eq!(events["bindingCount"], 2);
    assert_eq!(api.get("/exchanges/shop.amq.default").await["unroutable"], 1);
    let metrics = http_get(&server.http(), "/metrics").unwrap().1;
    let is_counted =
        |line: &str| line.starts_with("kubemq_messages_unroutable_total{") && line.ends_with("\"events\"} 1");
    assert!(metrics.lines().any(is_counted), "{metrics}");

    assert_has(&server.manage(&["exchanges", "list"]).await, &["events", "topic", "durable", "shop.amq.default"]);
    assert_has(&server.manage(&["exchanges", "show", "events"]).await, &["queue billing", "order.*"]);
    let queue = server.manage(&["queues", "declaration", "billing"]).await;
    assert_has(&queue, &["x-dead-letter-exchange", "\"secret\"", "order.*"]);

    let in_use =
        kubemq(&["exchanges", "delete", "events", "--if-unused", "--yes", "--management", &server.http()]).await;
    assert_has(&printed(&in_use, 1), &["in use"]);
    assert_eq!(api.problem("DELETE", "/exchanges/shop.amq.topic", NO_BODY).await.0, 409);
    server.manage(&["exchanges", "delete", "events", "--yes"]).await;

    assert_eq!(api.problem("GET", "/exchanges/events", NO_BODY).await.0, 404);
    let billing = api.get("/channels/queues/billing").await;
    assert_eq!(billing["ready"], 3);
    assert_eq!(billing["exchangeBindings"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_caller_sees_only_its_own_exchanges_and_bindings_and_pruning_keeps_all() {
    let server = Server::start_with(with_amqp(with_users())).await;
    let admin = api_as(&server, ADMIN);
    declare(&admin, topology()).await;
    let prune = ["definitions", "apply", "-", "--prune", "--yes", "--token", ADMIN];
    printed(&kubemq_tests::shell::run(&server, &prune, "quotas: [{name: q, channels: [a.>]}]").await, 0);

    let grants = [("exchanges", "events"), ("queues", "billing")]
        .map(|(kind, pattern)| json!({"kind": kind, "pattern": pattern, "rights": ["read"]}));
    admin.ok("PUT", "/users/reader", &json!({"spec": {"grants": grants}, "password": "the-readers-password"})).await;
    let reader = api_as(&server, "reader:the-readers-password");

    assert_eq!(admin.get("/exchanges").await["total"], 2);
    assert_eq!(admin.get("/exchanges/events").await["bindings"].as_array().unwrap().len(), 2);
    assert_eq!(reader.get("/exchanges").await["total"], 1);
    let visible = json!([{
        "source": "events", "destinationKind": "queues", "destination": "billing", "routingKey": "order.*", "arguments": {},
    }]);
    assert_eq!(reader.get("/exchanges/events").await["bindings"], visible);
    assert_eq!(reader.get("/channels/queues/billing").await["exchangeBindings"], visible);

    assert_eq!(reader.problem("GET", "/exchanges/secret", NO_BODY).await.0, 403);
    assert_eq!(reader.problem("DELETE", "/exchanges/events", NO_BODY).await.0, 403);
    assert_eq!(reader.problem("POST", "/topology", &topology()).await.0, 403);
}

#[tokio::test]
async fn an_empty_forward_queue_is_not_listed_and_is_no_problem() {
    let server = Server::start_with(with_amqp(Options::default())).await;
    let api = Api::of(&server);
    let expiring = json!({"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "work"});
    let queues = json!([{"name": "wait", "arguments": expiring}, {"name": "work"}]);
    declare(&api, json!({"virtualHost": "/", "queues": queues})).await;

    assert!(publish(&server, "%2F/amq.default", "wait").await);
    server.wait_for_queue("work", &["hello"]).await;

    assert_eq!(api.get("/channels/queues/wait..forward").await["ready"], 0);
    assert_eq!(api.get("/channels?search=wait").await["total"], 1);
    assert!(!printed(&kubemq_tests::shell::run(&server, &["queues", "list"], "").await, 0).contains("..forward"));
    assert_eq!(kubemq_tests::Client::connect(&server.grpc()).await.queues_info("").await.queues.len(), 2);
    assert_eq!(api.get("/overview").await["totals"]["channels"], api.get("/channels").await["total"]);
    assert!(!api.get("/overview").await["problems"].to_string().contains("..forward"));
}
