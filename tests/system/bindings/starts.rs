//! Guarantee: a binding gets the events since it was defined, and starts as soon as it has the targets that it needs.

use std::path::Path;
use std::time::Duration;

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, sleep, wait_until};
use serde_json::{Value, json};

use super::shared_offsets::pause;
use super::{endpoint, wait_for_bodies};

fn folder(path: &Path) -> Value {
    json!({"base_path": path, "filename": "{sequence}"})
}

async fn wait_for_file(path: &Path) {
    wait_until(&path.display().to_string(), WAIT_TIMEOUT, async || path.exists().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_binding_gets_the_events_from_before_it_has_a_node() {
    let cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    let client = Client::connect(&cluster.nodes[1].grpc()).await;
    client.store("orders", [0]).await;

    let spec = json!({"source": endpoint("events-store", "orders"), "target": endpoint("queue", "copies")});
    api.ok("PUT", "/bindings/copy", &json!({"spec": spec})).await;
    client.store("orders", [1, 2]).await;

    wait_for_bodies(&api, "copies", &["1", "2"]).await;
}

const OFFSETS: &str = "/channels/events_store/sales/subscribers";

/// Defines a binding that reads the channel `sales`.
async fn define_archive(api: &Api, start_from: &str) {
    let source = json!({"kind": "kubemq.events-store", "properties": {"channel": "sales", "start_from": start_from}});
    let spec = json!({"source": source, "target": endpoint("queue", "copies")});

    api.ok("PUT", "/bindings/archive", &json!({"spec": spec})).await;
}

#[tokio::test]
async fn a_binding_that_has_never_run_holds_its_events_with_an_offset() {
    let server = Server::start_with(Options::of(&["cluster.hold=true"])).await;
    let api = Api::of(&server);
    Client::connect(&server.grpc()).await.store("sales", [1, 2]).await;

    define_archive(&api, "first").await;

    api.get_when(OFFSETS, |offsets| offsets["items"][0]["lag"] == 2).await;
}

#[tokio::test]
#[ignore = "depends on a duration: tests/run timing"]
async fn timing_the_offset_of_a_paused_binding_does_not_lapse() {
    let server = Server::start_with(Options::of(&["store.readerRetention=1m"])).await;
    let api = Api::of(&server);
    define_archive(&api, "new").await;
    pause(&server, "archive").await;

    // This offset is younger than the binding's, and is removed when it lapses.
    let client = Client::connect(&server.grpc()).await;
    let subscription = client.read(kubemq_tests::stored::from_first("sales", "gone")).await;
    api.get_when(OFFSETS, |offsets| offsets.to_string().contains("gone")).await;
    drop(subscription);

    let left = wait_until("an offset to lapse", 3 * WAIT_TIMEOUT, async || {
        sleep(Duration::from_secs(1)).await;
        Some(api.get(OFFSETS).await.to_string()).filter(|offsets| !offsets.contains("gone"))
    });
    assert!(left.await.contains("bindings-archive"));
}

#[tokio::test]
async fn a_paused_binding_gets_the_events_of_a_channel_that_was_created_again() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;

    for (name, start_from) in [("new", "new"), ("last", "last"), ("sequence", "sequence:2")] {
        let path = format!("/bindings/{name}");
        let source = json!({"kind": "kubemq.events-store", "properties": {"channel": name, "start_from": start_from}});
        client.store(name, [0]).await;
        api.ok("PUT", &path, &json!({"spec": {"source": source, "target": endpoint("queue", name)}})).await;
        if name == "last" {
            wait_for_bodies(&api, name, &["0"]).await;
        }

        let mut expected = if name == "last" { vec!["0", "1"] } else { vec!["1"] };
        client.store(name, [1]).await;
        wait_for_bodies(&api, name, &expected).await;

        pause(&server, name).await;
        assert!(api.call("DELETE", &format!("/channels/events_store/{name}"), &Value::Null).await.status < 300);
        client.store(name, [2, 3]).await;
        server.manage(&["bindings", "resume", name]).await;

        expected.extend(["2", "3"]);
        wait_for_bodies(&api, name, &expected).await;
    }
}

#[tokio::test]
async fn sources_that_were_changed_during_a_pause_get_the_events_of_a_channel_that_was_created_again() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let target = endpoint("queue", "copies");
    let spec = json!({"source": endpoint("events-store", "orders"), "target": target});
    api.ok("PUT", "/bindings/copy", &json!({"spec": spec})).await;
    client.store("orders", [1]).await;
    wait_for_bodies(&api, "copies", &["1"]).await;

    pause(&server, "copy").await;
    let connections = json!([
        {"channel": "orders", "group": "a", "start_from": "last"},
        {"channel": "orders", "group": "b", "start_from": "sequence:2"},
        {"channel": "orders", "group": "c", "start_from": "time_delta:1"},
    ]);
    let spec = json!({"sources": {"kind": "kubemq.events-store", "connections": connections}, "target": target});
    api.ok("PUT", "/bindings/copy", &json!({"spec": spec})).await;

    assert!(api.call("DELETE", "/channels/events_store/orders", &Value::Null).await.status < 300);
    client.store("orders", [2, 2]).await;
    // The events become older than the time delta.
    sleep(Duration::from_millis(1100)).await;
    server.manage(&["bindings", "resume", "copy"]).await;

    wait_for_bodies(&api, "copies", &["1", "2", "2", "2", "2", "2", "2"]).await;
}

#[tokio::test]
async fn a_source_with_a_client_id_gets_the_events_of_a_channel_that_was_created_again() {
    let properties = json!({"channel": "orders", "client_id": "mine", "start_from": "last"});
    let source = json!({"kind": "kubemq.events-store", "properties": properties});
    let binding = json!({"name": "copy", "source": source, "target": endpoint("queue", "copies")});
    let server = Server::start_with(Options::of(&[&format!("KUBEMQ_BINDINGS={}", json!([binding]))])).await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;

    api.get_when("/bindings/copy", |binding| binding["status"]["state"] == "running").await;
    pause(&server, "copy").await;

    assert!(api.call("DELETE", "/channels/events_store/orders", &Value::Null).await.status < 300);
    client.store("orders", [1, 2]).await;
    server.manage(&["bindings", "resume", "copy"]).await;

    wait_for_bodies(&api, "copies", &["1", "2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_channel_that_is_deleted_during_the_first_subscription_is_read_from_its_first_event() {
    let cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    let client = Client::connect(&cluster.nodes[0].grpc()).await;

    for delay in 0..10 {
        let name = format!("orders-{delay}");
        let path = format!("/bindings/{name}");
        let spec = |source| json!({"spec": {"source": source, "target": endpoint("queue", &name)}});
        api.ok("PUT", &path, &spec(endpoint("events-store", "other"))).await;
        api.ok("POST", &format!("{path}/pause"), &Value::Null).await;
        api.get_when(&path, |binding| binding["status"]["state"] == "paused").await;

        client.store(&name, [0]).await;
        let properties = json!({"channel": name, "start_from": "sequence:2"});
        api.ok("PUT", &path, &spec(json!({"kind": "kubemq.events-store", "properties": properties}))).await;

        let resume = async { api.ok("POST", &format!("{path}/resume"), &Value::Null).await };
        let recreate = async {
            sleep(Duration::from_millis(delay)).await;
            assert!(api.call("DELETE", &format!("/channels/events_store/{name}"), &Value::Null).await.status < 300);
            client.store(&name, [1, 2]).await;
        };
        tokio::join!(resume, recreate);

        wait_for_bodies(&api, &name, &["1", "2"]).await;
    }
}

#[tokio::test]
async fn a_configured_binding_gets_the_events_from_before_its_target_connects() {
    let root = tempfile::tempdir().unwrap();
    let remote = Server::start().await;
    let binding = |name: &str, source: Value| {
        let target = json!({"kind": "storage.filesystem", "properties": folder(&root.path().join(name))});
        json!({"name": name, "source": {"kind": "kubemq.events-store", "properties": source}, "target": target})
    };
    let bindings = [
        binding("local", json!({"channel": "orders"})),
        binding("remote", json!({"channel": "orders", "address": remote.grpc()})),
    ];
    let local = Server::start_with(Options::of(&[&format!("KUBEMQ_BINDINGS={}", json!(bindings))])).await;

    for (name, server) in [("local", &local), ("remote", &remote)] {
        Client::connect(&server.grpc()).await.store("orders", [1]).await;
        std::fs::create_dir(root.path().join(name)).unwrap();
    }

    wait_for_file(&root.path().join("local/1")).await;
    wait_for_file(&root.path().join("remote/1")).await;
}

#[tokio::test]
async fn a_failover_target_is_used_until_the_first_one_connects() {
    let second = tempfile::tempdir().unwrap();
    let first = second.path().join("first");
    let targets = json!({"kind": "storage.filesystem", "connections": [folder(&first), folder(second.path())]});
    let binding = json!({
        "name": "copy",
        "source": endpoint("queue", "orders"),
        "targets": targets,
        "properties": {"target_mode": "failover"},
    });
    let server = Server::start_with(Options::of(&[&format!("KUBEMQ_BINDINGS={}", json!([binding]))])).await;

    server.fill("orders", &["early"]).await;
    wait_for_file(&second.path().join("1")).await;

    std::fs::create_dir(&first).unwrap();
    wait_until("a file in the first folder", WAIT_TIMEOUT, async || {
        server.fill("orders", &["late"]).await;
        std::fs::read_dir(&first).unwrap().next().map(drop)
    })
    .await;
}
