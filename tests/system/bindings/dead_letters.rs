//! Guarantee: a binding follows the rule of its queue, no rule drops its dead letters, and a redrive returns them to it.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::operator::{kubemq, printed};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, wait_until};
use serde_json::{Value, json};

use super::{bind, endpoint, redrive, redrive_one, wait_for_bodies};

async fn set_rule(api: &Api, pattern: &str, spec: Value) {
    api.ok("PUT", &format!("/rules/queues/{pattern}"), &json!({"spec": spec})).await;
}

/// Starts a broker whose bindings may use every channel that does not start with `forbidden`.
async fn start_with_policy() -> Server {
    let policy = json!([{
        "ClientID": "bindings-.*", "Channel": "[^f].*", "Queues": true, "Read": true, "Write": true,
    }]);
    let options = Options::of(&["AUTHORIZATION_ENABLE=true", &format!("AUTHORIZATION_POLICY_DATA={policy}")]);
    Server::start_with(options).await
}

#[tokio::test]
async fn binding_follows_the_rule_as_far_as_it_may_write_to_its_queue() {
    let server = start_with_policy().await;
    let api = Api::of(&server);
    let rows = [
        ("allowed", Some("allowed.dead"), "allowed.dead"),
        ("denied", Some("forbidden.dead"), "denied.dead-letters"),
        ("without", None, "without.dead-letters"),
    ];
    for (name, rule_queue, expected) in rows {
        // With the binding's own backoff, so many attempts would take minutes.
        let mut rule = json!({"maxReceiveCount": 12, "backoff": {"first": "1ms", "factor": 1}});
        if let Some(queue) = rule_queue {
            rule["deadLetterQueue"] = json!(queue);
        }
        set_rule(&api, name, rule).await;
        // A denial of a channel that the message chose is a retryable failure.
        bind(&api, name, json!({"source": endpoint("queue", name), "target": endpoint("queue", "{tags.to}")})).await;
        let job = json!({"body": "job", "tags": {"to": "forbidden"}});
        api.ok("POST", &format!("/channels/queues/{name}/messages"), &job).await;
        let dead = wait_for_bodies(&api, expected, &["job"]).await;
        assert_eq!(dead[0]["tags"]["x-attempts"], "12", "{name}");
        wait_for_bodies(&api, name, &[]).await;
    }
}

/// Returns a binding whose target rejects every message without the tag `to`.
fn by_tag(source: &Value) -> Value {
    json!({"source": source, "target": endpoint("queue", "{tags.to}"), "on_error": "dead_letter"})
}

#[tokio::test]
async fn no_rule_of_its_queue_drops_or_rejects_a_dead_letter() {
    let server = Server::start().await;
    let api = Api::of(&server);
    set_rule(&api, "orders.*", json!({"dedupBy": "message_id", "dedupWindow": "1h"})).await;
    set_rule(&api, "orders.dead-letters", json!({"maxMessages": 1, "maxAge": "1h"})).await;
    bind(&api, "orders", by_tag(&endpoint("queue", "orders.new"))).await;
    for id in ["a", "b"] {
        let order = json!({"id": id, "body": id, "policy": {"maxReceiveCount": 7}});
        api.ok("POST", "/channels/queues/orders.new/messages", &order).await;
    }
    wait_for_bodies(&api, "orders.dead-letters", &["a", "b"]).await;
    assert_eq!(redrive(&api, "orders.dead-letters").await, json!({"done": 2, "skipped": 0}));
    for dead in wait_for_bodies(&api, "orders.dead-letters", &["a", "b"]).await {
        assert!(dead["sequence"].as_u64() > Some(2) && dead["expiresAt"].is_null(), "{dead}");
        assert_eq!([&dead["origin"], &dead["tags"]["x-source-kind"]], ["orders.new", "queues"]);
    }
    api.ok("DELETE", "/bindings/orders", &Value::Null).await;
    assert_eq!(redrive(&api, "orders.dead-letters").await, json!({"done": 2, "skipped": 0}));
    let returned = Client::connect(&server.grpc()).await.take("orders.new", 2).await;
    assert_eq!(returned[0].policy.as_ref().unwrap().max_receive_count, 7, "the policy applies again");
}

#[tokio::test]
async fn redrive_returns_an_event_to_its_binding_and_to_no_other() {
    let server = Server::start().await;
    let remote = Server::start().await;
    let api = Api::of(&server);
    server.fill("orders", &["unrelated"]).await;
    let bridged = json!({"address": remote.grpc(), "channel": "orders", "start_from": "first"});
    let rows = [
        ("stored", endpoint("events-store", "orders"), &server, "events_store"),
        ("live", endpoint("events", "orders"), &server, "events"),
        ("bridge", json!({"kind": "kubemq.events-store", "properties": bridged}), &remote, "events_store"),
    ];
    for (name, source, broker, kind) in rows {
        bind(&api, name, by_tag(&source)).await;
        Api::of(broker).ok("POST", &format!("/channels/{kind}/orders/messages"), &json!({"body": name})).await;
        let dead_letters = format!("{name}.dead-letters");
        assert_eq!(wait_for_bodies(&api, &dead_letters, &[name]).await[0]["origin"], Value::Null);
        // It fails again, and must still know where it came from.
        redrive_one(&api, &dead_letters).await;
        wait_for_bodies(&api, &dead_letters, &[name]).await;
        let target = endpoint("queue", &format!("{name}.{{channel}}.{{sequence}}"));
        bind(&api, name, json!({"source": source, "target": target})).await;
        redrive_one(&api, &dead_letters).await;
        wait_for_bodies(&api, &format!("{name}.orders.{}", u8::from(kind != "events")), &[name]).await;
        wait_for_bodies(&api, &dead_letters, &[]).await;
    }
    wait_for_bodies(&api, "orders", &["unrelated"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redriven_event_waits_for_its_binding_out_of_the_reach_of_rules_and_clients() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let api = Api::of(&cluster.nodes[(leader + 1) % 3]);
    let source = endpoint("events-store", "orders");
    bind(&api, "index", by_tag(&source)).await;
    api.ok("POST", "/channels/events_store/orders/messages", &json!({"body": "paid"})).await;
    wait_for_bodies(&api, "index.dead-letters", &["paid"]).await;
    assert!(!api.get("/channels").await.to_string().contains("redrive"), "an unused return queue does not exist");

    api.ok("POST", "/bindings/index/pause", &Value::Null).await;
    let spec = json!({"source": source, "target": endpoint("queue", "indexed")});
    api.ok("PUT", "/bindings/index", &json!({"spec": spec})).await;
    cluster.nodes[leader].stop().await;
    cluster.leader().await;
    set_rule(&api, "index.>", json!({"maxAge": "1h"})).await;
    redrive_one(&api, "index.dead-letters").await;
    assert_eq!(wait_for_bodies(&api, "index..redrive", &["paid"]).await[0]["expiresAt"], Value::Null);
    assert_eq!(api.problem("POST", "/channels/queues/index..redrive/messages", &json!({"body": "x"})).await.0, 422);
    api.ok("POST", "/bindings/index/resume", &Value::Null).await;
    wait_for_bodies(&api, "indexed", &["paid"]).await;
}

#[tokio::test]
async fn corrected_event_returns_to_its_binding_and_that_of_a_deleted_binding_stays() {
    let server = Server::start().await;
    let api = Api::of(&server);
    bind(&api, "index", by_tag(&endpoint("events-store", "orders"))).await;
    for body in ["a", "b"] {
        api.ok("POST", "/channels/events_store/orders/messages", &json!({"body": body})).await;
    }
    wait_for_bodies(&api, "index.dead-letters", &["a", "b"]).await;
    let job = json!({"action": "redrive", "channel": "index.dead-letters"});
    let wait_for_targets = async |count: u64| {
        let is_reached = async || (api.ok("POST", "/jobs?dryRun=true", &job).await["count"] == count).then_some(());
        wait_until("the list of bindings", WAIT_TIMEOUT, is_reached).await;
    };
    wait_for_targets(2).await;
    let correction = json!({"tags": {"to": "indexed"}});
    api.ok("POST", "/channels/queues/index.dead-letters/messages/1/correct", &correction).await;
    assert_eq!(wait_for_bodies(&api, "indexed", &["a"]).await[0]["tags"], correction["tags"]);

    api.ok("DELETE", "/bindings/index", &Value::Null).await;
    wait_for_targets(0).await;
    assert_eq!(redrive(&api, "index.dead-letters").await, json!({"done": 0, "skipped": 1}));
}

#[tokio::test]
async fn return_queue_of_a_deleted_binding_can_be_purged_and_deleted() {
    let server = Server::start().await;
    let api = Api::of(&server);
    bind(&api, "index", by_tag(&endpoint("events-store", "orders"))).await;
    api.ok("POST", "/channels/events_store/orders/messages", &json!({"body": "paid"})).await;
    wait_for_bodies(&api, "index.dead-letters", &["paid"]).await;
    api.ok("POST", "/bindings/index/pause", &Value::Null).await;
    api.get_when("/bindings/index", |binding| binding["status"]["state"] == "paused").await;
    redrive_one(&api, "index.dead-letters").await;
    wait_for_bodies(&api, "index..redrive", &["paid"]).await;
    api.ok("DELETE", "/bindings/index", &Value::Null).await;

    let purged = kubemq(&["queues", "purge", "index..redrive", "--yes", "--address", &server.grpc()]).await;
    printed(&purged, 0);
    wait_for_bodies(&api, "index..redrive", &[]).await;
    assert_eq!(api.problem("PUT", "/channels/queues/index..redrive", &Value::Null).await.0, 422);
    api.ok("DELETE", "/channels/queues/index..redrive", &Value::Null).await;
    assert!(!api.get("/channels").await.to_string().contains("redrive"));
}
