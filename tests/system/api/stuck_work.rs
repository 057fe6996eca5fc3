//! Guarantee: an operator can pause a queue, and sees why each of its messages is not being delivered.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_proto::kubemq::QueuesDownstreamRequestType::{AckAll, NAckAll};
use kubemq_tests::api::Api;
use kubemq_tests::client::{bodies, legacy_receive, message};
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::{Client, Options, Server, connected_with, get, settle, shell};
use serde_json::{Value, json};

const NO_BODY: &Value = &Value::Null;
const QUEUE: &str = "/channels/queues/q";

fn keyed(key: &str) -> QueueMessage {
    QueueMessage { tags: [("k".to_owned(), key.to_owned())].into(), ..message("q", key.to_owned()) }
}

fn fields(value: &Value, names: &[&str]) -> Value {
    names.iter().map(|name| value[name].clone()).collect()
}

#[tokio::test]
async fn a_paused_queue_takes_sends_and_settlements_and_delivers_nothing() {
    let mut server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    assert_eq!(api.problem("POST", &format!("{QUEUE}/pause"), NO_BODY).await.0, 404);
    assert_eq!(api.problem("POST", "/channels/events_store/q/pause", NO_BODY).await, (422, "kind".into()));
    client.fill("q", ["held", "collected"]).await;
    let mut worker = client.downstream().await;
    let (held, _) = worker.hold("q", 1).await;
    // This poll has one message and waits for a second.
    let mut batch_worker = client.downstream().await;
    batch_worker.send(get("q", 2, 3_000)).await;
    api.get_when(&format!("{QUEUE}/messages/2"), |message| message["status"] == "in_flight").await;

    server.manage(&["queues", "pause", "q"]).await;
    client.fill("q", ["sent"]).await;
    worker.send(settle(AckAll, &held)).await;
    assert!(batch_worker.next().await.messages.is_empty());
    assert!(worker.get(get("q", 1, 100)).await.messages.is_empty());
    assert_eq!(bodies(&client.peek("q", 2, 1).await.messages), ["collected", "sent"]);
    assert_eq!(fields(&api.get(QUEUE).await, &["paused", "ready", "inFlight"]), json!([true, 2, 0]));
    assert_eq!(api.get("/overview").await["problems"].to_string().matches("queue_paused").count(), 1);
    assert_eq!(shell::lines(&shell::run(&server, &["queues", "list"], "").await)[0]["paused"], true);
    assert_eq!(server.metric("kubemq_queue_paused"), 1.0);

    server.kill();
    server.restart().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    assert!(client.receive("q", 1, 1).await.messages.is_empty());
    server.manage(&["queues", "resume", "q"]).await;
    assert_eq!(bodies(&client.take("q", 2).await), ["collected", "sent"]);
    let records = api.get("/audit?search=channel.").await;
    let actions: Vec<&Value> = records["items"].as_array().unwrap().iter().map(|it| &it["action"]).collect();
    assert_eq!(json!(actions), json!(["channel.resume", "channel.pause"]));

    api.ok("POST", &format!("{QUEUE}/pause"), NO_BODY).await;
    api.ok("DELETE", QUEUE, NO_BODY).await;
    client.fill("q", ["in a new queue"]).await;
    client.take("q", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_holds_through_a_failover_and_a_resume_wakes_waiting_polls() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let survivors = [1, 2].map(|step| (leader + step) % 3);
    let client = Client::connect(&cluster.nodes[survivors[0]].grpc()).await;
    let api = Api::of(&cluster.nodes[survivors[1]]);
    client.fill("q", ["before"]).await;
    assert_eq!(api.ok("POST", &format!("{QUEUE}/pause"), NO_BODY).await["paused"], true);
    cluster.nodes[leader].kill();
    client.fill("q", ["after"]).await;
    let mut worker = client.downstream().await;
    worker.send(get("q", 2, 120_000)).await;
    for node in survivors {
        assert!(Client::connect(&cluster.nodes[node].grpc()).await.receive("q", 1, 1).await.messages.is_empty());
    }
    assert_eq!(api.get(&format!("{QUEUE}/messages/1")).await["status"], "ready");
    api.ok("POST", &format!("{QUEUE}/resume"), NO_BODY).await;
    assert_eq!(bodies(&worker.next().await.messages), ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_tells_what_each_message_waits_for() {
    let cluster = Cluster::start().await;
    let follower = (cluster.leader().await + 1) % 3;
    let server = &cluster.nodes[follower];
    let client = Client::connect(&server.grpc()).await;
    server.manage(&["rules", "set", "queues", "q", "orderBy=tags.k", "backoff.first=1h"]).await;
    client.fill_with(["failing", "failing", "held", "held", "legacy", "idle", "idle"].map(keyed)).await;
    let counts = |queue: &Value| fields(queue, &["ready", "inFlight", "backingOff", "behindKey"]);
    assert_eq!(counts(&Api::of(server).get(QUEUE).await), json!([4, 0, 0, 3]), "even before the first poll");
    let mut worker = client.downstream().await;
    let (failed, _) = worker.hold("q", 1).await;
    worker.hold("q", 1).await;
    worker.send(settle(NAckAll, &failed)).await;
    let mut legacy = client.stream().await;
    let receive =
        kubemq_proto::kubemq::StreamQueueMessagesRequest { client_id: "old".into(), ..legacy_receive("q", 600, 60) };
    assert!(legacy.round_trip(receive).await.message.is_some());

    for node in &cluster.nodes {
        let api = Api::of(node);
        api.get_when(QUEUE, |queue| counts(queue) == json!([1, 2, 1, 3])).await;
        api.get_when(&format!("{QUEUE}/messages/1"), |message| message["status"] == "backing_off").await;
        assert_eq!(api.get("/overview").await["totals"]["behindKey"], 3);
        assert_eq!(node.metric("kubemq_messages_behind_key"), 3.0);
        let page = api.ok("POST", &format!("{QUEUE}/browse"), &json!({})).await;
        let items = page["items"].as_array().unwrap();
        let shown: Vec<Value> = items.iter().map(|item| fields(item, &["status", "blockedBy"])).collect();
        let expected = json!([
            ["backing_off", null],
            ["behind_key", 1],
            ["in_flight", null],
            ["behind_key", 3],
            ["in_flight", null],
            ["ready", null],
            ["behind_key", 6],
        ]);
        assert_eq!(json!(shown), expected);
        assert!(items[0]["nextAttemptAt"].as_str() > items[2]["holder"]["since"].as_str(), "{page}");
        let holders = [2, 4].map(|index| fields(&items[index]["holder"], &["clientId", "node"]));
        assert_eq!(json!(holders), json!([[get("q", 1, 1).client_id, NAMES[follower]], ["old", NAMES[follower]]]));
    }
    assert_eq!(shell::lines(&shell::run(server, &["queues", "list"], "").await)[0]["behind_key"], 3);
}

#[tokio::test]
async fn without_takes_a_queue_out_of_a_pattern() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("config.yaml");
    let rules = "channels:
  - {kind: queues, pattern: '>', maxAge: 1h, maxMessages: 1}
  - {kind: queues, pattern: from-file, without: [maxAge]}";
    std::fs::write(&file, rules).unwrap();
    let arguments = vec!["--config".to_owned(), file.display().to_string()];
    let (server, client) = connected_with(Options { arguments, ..Options::default() }).await;
    server.manage(&["rules", "set", "queues", "q", "without=maxAge,maxMessages"]).await;
    for (queue, expires, is_bounded) in [("other", true, true), ("from-file", false, true), ("q", false, false)] {
        assert_eq!(client.send(message(queue, "1")).await.expiration_at > 0, expires, "{queue}");
        assert_eq!(client.send(message(queue, "2")).await.is_error, is_bounded, "{queue}");
    }
    let settings = Api::of(&server).get(&format!("{QUEUE}/settings")).await;
    assert_eq!(fields(&settings["items"][0], &["name", "pattern"]), json!(["without", "q"]));
    assert_eq!(settings["items"][1]["pattern"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_an_older_member_would_ignore_waits_for_the_upgrade() {
    let cluster = Cluster::start_with(&Options::of(&["CLUSTER_PROTOCOL=8"])).await;
    let api = Api::of(&cluster.nodes[0]);
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"maxAge": "1h"}})).await;
    for (method, path, body) in [
        ("PUT", "/rules/queues/q", json!({"spec": {"onReceiveLimit": "drop"}})),
        ("PUT", "/rules/queues/q", json!({"spec": {"without": ["onReceiveLimit"]}})),
    ] {
        assert_eq!(api.problem(method, path, &body).await.0, 503, "{path} {body}");
    }
}

#[tokio::test]
async fn a_rule_of_the_file_that_needs_the_upgrade_is_reported() {
    let rules = json!([
        {"kind": "queues", "pattern": "jobs", "lease": "1m"},
        {"kind": "queues", "pattern": "plain", "maxAge": "1h"},
    ]);
    let cluster = Cluster::start_with(&Options::of(&["CLUSTER_PROTOCOL=8", &format!("KUBEMQ_CHANNELS={rules}")])).await;
    cluster.nodes[0].wait_for_log("do not take full effect until the upgrade is finalized").await;

    let overview = Api::of(&cluster.nodes[0]).get("/overview").await;
    let reported = overview["problems"].as_array().unwrap().iter().filter(|it| it["code"] == "rule_cannot_act");
    let summaries: Vec<&Value> = reported.map(|finding| &finding["summary"]).collect();
    assert_eq!(
        summaries,
        ["The rule queues/jobs has settings that do not take full effect until the upgrade is finalized."]
    );
}

#[tokio::test]
async fn the_prefetched_messages_of_a_binding_follow_a_pause_and_their_ttl() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let (_reserved, port) = kubemq_tests::process::free_port();
    let source = json!({"kind": "kubemq.queue", "properties": {"channel": "q"}});
    let target = json!({"kind": "http", "properties": {"url": format!("http://127.0.0.1:{port}"), "method": "post"}});
    api.ok("PUT", "/bindings/down", &json!({"spec": {"source": source, "target": target}})).await;
    client.fill("q", ["a", "b", "c"]).await;
    api.get_when(QUEUE, |queue| queue["inFlight"] == 3).await;
    server.manage(&["queues", "pause", "q"]).await;
    api.get_when(QUEUE, |queue| queue["inFlight"] == 0 && queue["ready"] == 3).await;
    assert_eq!(bodies(&client.peek("q", 3, 1).await.messages), ["a", "b", "c"]);
    server.manage(&["queues", "resume", "q"]).await;
    api.get_when(QUEUE, |queue| queue["inFlight"] == 3).await;

    let rule = json!({"maxAge": "3s", "onExpiry": "dead_letter", "deadLetterQueue": "dead"});
    api.ok("PUT", "/rules/queues/q", &json!({"spec": rule})).await;
    client.fill("q", ["late"]).await;
    assert_eq!(bodies(&client.receive("dead", 1, 50).await.messages), ["late"]);
}

#[tokio::test]
async fn a_binding_discards_the_prefetched_messages_of_a_deleted_queue() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 1}})).await;
    client.fill("out", ["first"]).await;
    let source = json!({"kind": "kubemq.queue", "properties": {"channel": "q"}});
    let target = json!({"kind": "kubemq.queue", "properties": {"channel": "out"}});
    api.ok("PUT", "/bindings/full", &json!({"spec": {"source": source, "target": target}})).await;
    client.fill("q", ["old"]).await;
    api.get_when("/bindings/full", |binding| binding["status"]["state"] == "waiting").await;

    assert!(api.call("DELETE", QUEUE, NO_BODY).await.status < 300);
    client.fill("q", ["new"]).await;
    api.get_when(&format!("{QUEUE}/messages/1"), |message| message["holder"].is_object()).await;
    assert_eq!(bodies(&client.receive("out", 1, 50).await.messages), ["first"]);
    assert_eq!(bodies(&client.receive("out", 1, 50).await.messages), ["new"]);
}

#[tokio::test]
async fn a_binding_stops_waiting_once_its_messages_are_purged_and_its_target_responds() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 1}})).await;
    client.fill("out", ["first"]).await;
    let end = |channel: &str| json!({"kind": "kubemq.queue", "properties": {"channel": channel}});
    api.ok("PUT", "/bindings/full", &json!({"spec": {"source": end("q"), "target": end("out")}})).await;
    client.fill("q", ["purged"]).await;
    api.get_when("/bindings/full", |binding| binding["status"]["state"] == "waiting").await;

    assert!(api.call("POST", &format!("{QUEUE}/purge"), &json!({})).await.status < 300);

    api.get_when("/bindings/full", |binding| binding["status"]["state"] == "running").await;
}

/// Starts a binding whose target rejects the only message of its queue, which then backs off for an hour.
async fn start_backing_off_binding(server: &Server) -> Api {
    let api = Api::of(server);
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"backoff": {"first": "1h", "max": "1h"}}})).await;
    let source = json!({"kind": "kubemq.queue", "properties": {"channel": "q"}});
    let target = json!({"kind": "kubemq.queue", "properties": {"channel": "{tags.missing}"}});
    api.ok("PUT", "/bindings/b", &json!({"spec": {"source": source, "target": target, "on_error": "block"}})).await;
    Client::connect(&server.grpc()).await.fill("q", ["rejected"]).await;
    api.get_when("/bindings/b", |binding| binding["status"]["state"] == "waiting").await;
    api
}

#[tokio::test]
async fn a_binding_does_not_wait_for_a_message_that_it_has_released() {
    let server = Server::start().await;
    let api = start_backing_off_binding(&server).await;
    server.manage(&["queues", "pause", "q"]).await;
    api.get_when("/bindings/b", |binding| binding["status"]["state"] == "running").await;
    assert_eq!(api.problem("POST", "/bindings/b/skip", NO_BODY).await.0, 409);
}

#[tokio::test]
async fn browsing_shows_the_backoff_of_a_binding() {
    let server = Server::start().await;
    let api = start_backing_off_binding(&server).await;
    let message = api.get_when(&format!("{QUEUE}/messages/1"), |message| message["status"] == "backing_off").await;
    assert!(message["nextAttemptAt"].as_str() > message["time"].as_str(), "{message}");
}
