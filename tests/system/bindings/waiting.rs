//! Guarantee: after an unclear error, a message keeps its position through a pause and a failover, until an operator
//! skips it.

use std::process::Command;

use kubemq_tests::Options;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::process::binary;
use serde_json::{Value, json};

use super::{bind, endpoint, wait_for_bodies};

/// Returns a binding whose target has no responder.
fn unanswered() -> Value {
    let target = json!({"kind": "kubemq.command", "properties": {"channel": "nobody", "timeout_seconds": 1}});
    json!({"source": endpoint("queue", "in"), "target": target, "max_receive_count": 1})
}

async fn send(api: &Api, ids: &[&str]) {
    for id in ids {
        api.ok("POST", "/channels/queues/in/messages", &json!({"id": id, "body": id})).await;
    }
}

/// Waits until the binding shows this message, and returns the index of its node.
async fn owner_waiting_for(api: &Api, id: &str) -> usize {
    let shows_it = |binding: &Value| {
        let status = &binding["status"];
        status["state"] == "waiting" && status["error"].to_string().contains(&format!("(id {id})"))
    };

    let binding = api.get_when("/bindings/b", shows_it).await;
    NAMES.iter().position(|name| binding["status"]["nodes"][0] == *name).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_waits_through_a_pause_and_a_failover_until_it_is_skipped() {
    let mut cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    bind(&api, "b", unanswered()).await;
    send(&api, &["ann", "bob", "cat"]).await;
    owner_waiting_for(&api, "ann").await;
    api.get_when("/overview", |overview| overview["problems"].to_string().contains("(id ann)")).await;

    api.ok("POST", "/bindings/b/pause", &Value::Null).await;
    api.get_when("/binding-rows", |rows| rows["list"][0]["state"] == "paused").await;
    api.ok("POST", "/bindings/b/resume", &Value::Null).await;
    let first = owner_waiting_for(&api, "ann").await;

    cluster.nodes[first].kill();
    let api = Api::of(&cluster.nodes[cluster.leader().await]);
    let second = owner_waiting_for(&api, "ann").await;
    assert_eq!(api.problem("POST", "/bindings/b/skip?count=0", &Value::Null).await.0, 422);

    let other = (0..3).find(|node| ![first, second].contains(node)).unwrap();
    let management = cluster.nodes[other].http();
    let arguments = ["bindings", "--management", &management, "skip", "b", "--count", "2"];
    let output = Command::new(binary()).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    owner_waiting_for(&api, "cat").await;
    wait_for_bodies(&api, "b.dead-letters", &["ann", "bob"]).await;

    cluster.nodes[second].kill();
    let api = Api::of(&cluster.nodes[other]);
    assert_eq!(api.get("/bindings/b").await["status"]["deadLetters"], 2, "they do not belong to a node");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_node_gets_no_skip_that_it_would_misread() {
    let cluster = Cluster::start_with(&Options::of(&["CLUSTER_PROTOCOL=8"])).await;
    let api = Api::of(&cluster.nodes[0]);
    let mut spec = unanswered();
    spec["on_error"] = "block".into();
    bind(&api, "b", spec).await;

    send(&api, &["ann"]).await;
    let owner = owner_waiting_for(&api, "ann").await;
    let other = Api::of(&cluster.nodes[(owner + 1) % 3]);
    for unknown in ["dryRun", "token=other"] {
        assert_eq!(other.problem("POST", &format!("/bindings/b/skip?{unknown}"), &Value::Null).await.0, 409);
    }
    assert_eq!(other.ok("POST", "/bindings/b/skip", &Value::Null).await["messageId"], "ann");
}
