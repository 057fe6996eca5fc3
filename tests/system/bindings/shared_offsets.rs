//! Guarantee: bindings that read the same stored events under one client id each get every event.

use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server};
use serde_json::{Value, json};

use super::{bind, endpoint, wait_for_bodies};

/// Restarts the server with bindings that each copy `orders` to the queue of their name.
async fn restart_with(server: &mut Server, names: &[&str]) {
    let properties = json!({"channel": "orders", "client_id": "shop", "start_from": "first"});
    let source = json!({"kind": "kubemq.events-store", "properties": properties});
    let bindings: Value =
        names.iter().map(|name| json!({"name": name, "source": source, "target": endpoint("queue", name)})).collect();

    server.terminate();
    server.wait_exit(WAIT_TIMEOUT).await;
    server.options().environment.insert("KUBEMQ_BINDINGS".to_owned(), bindings.to_string());
    server.restart().await;
}

async fn store(server: &Server, number: u64) {
    Client::connect(&server.grpc()).await.store("orders", [number]).await;
}

async fn wait_for_lag(api: &Api, name: &str, lag: u64) {
    api.get_when(&format!("/bindings/{name}/channels"), |channels| channels["items"][0]["messages"] == lag).await;
}

/// Waits until a binding has copied these events, and has saved its offset.
async fn wait_for_copies(api: &Api, name: &str, bodies: &[&str]) {
    wait_for_bodies(api, name, bodies).await;
    wait_for_lag(api, name, 0).await;
}

pub(super) async fn pause(server: &Server, name: &str) {
    server.manage(&["bindings", "pause", name]).await;
    Api::of(server).get_when(&format!("/bindings/{name}"), |binding| binding["status"]["state"] == "paused").await;
}

#[tokio::test]
async fn a_paused_binding_keeps_its_offset_even_if_the_other_is_removed() {
    let mut server = Server::start().await;
    let api = Api::of(&server);
    store(&server, 1).await;
    restart_with(&mut server, &["billing", "search"]).await;
    wait_for_copies(&api, "search", &["1"]).await;

    pause(&server, "search").await;
    store(&server, 2).await;
    wait_for_copies(&api, "billing", &["1", "2"]).await;
    wait_for_lag(&api, "search", 1).await;

    restart_with(&mut server, &["search"]).await;
    server.manage(&["bindings", "resume", "search"]).await;
    wait_for_copies(&api, "search", &["1", "2"]).await;
}

#[tokio::test]
async fn both_resume_at_the_offset_of_their_client_with_its_permissions() {
    // It allows no client id with a double hyphen.
    let policy = json!([{
        "ClientID": "([^-]+-?)*", "Channel": ".*", "EventsStore": true, "Queues": true, "Read": true, "Write": true,
    }]);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), policy.to_string()).unwrap();
    let path = format!("authorization.filePath={}", file.path().display());
    let mut server = Server::start_with(Options::of(&["authorization.enable=true", &path])).await;
    let api = Api::of(&server);

    store(&server, 1).await;
    restart_with(&mut server, &["billing"]).await;
    wait_for_copies(&api, "billing", &["1"]).await;
    restart_with(&mut server, &[]).await;
    store(&server, 2).await;

    restart_with(&mut server, &["search", "billing"]).await;
    wait_for_copies(&api, "billing", &["1", "2"]).await;
    wait_for_copies(&api, "search", &["2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn names_with_the_same_default_client_id_get_their_own_offsets_in_a_cluster() {
    let cluster = Cluster::start().await;
    let node = &cluster.nodes[0];
    let api = Api::of(node);
    for name in ["a.b", "a-b"] {
        bind(&api, name, json!({"source": endpoint("events-store", "orders"), "target": endpoint("queue", name)}))
            .await;
    }

    pause(node, "a.b").await;
    store(node, 1).await;
    wait_for_copies(&api, "a-b", &["1"]).await;

    node.manage(&["bindings", "resume", "a.b"]).await;
    wait_for_copies(&api, "a.b", &["1"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bindings_in_the_files_of_different_nodes_get_their_own_offsets() {
    let names = ["billing", "search", "audit"];
    let cluster = Cluster::start_each(|node| {
        let properties = json!({"channel": "orders", "client_id": "shop", "start_from": "first"});
        let source = json!({"kind": "kubemq.events-store", "properties": properties});
        let bindings = json!([{"name": names[node], "source": source, "target": endpoint("queue", names[node])}]);
        Options::of(&[&format!("KUBEMQ_BINDINGS={bindings}")])
    })
    .await;
    let node = &cluster.nodes[0];
    let api = Api::of(node);
    store(node, 1).await;
    for name in names {
        wait_for_event(node, name, "1").await;
    }

    pause(node, "billing").await;
    store(node, 2).await;
    wait_for_event(node, "search", "2").await;
    wait_for_event(node, "audit", "2").await;
    wait_for_lag(&Api::of(&cluster.nodes[1]), "search", 0).await;
    api.get_when("/bindings/billing/channels", |channels| channels["items"][0]["messages"].as_u64() > Some(0)).await;

    node.manage(&["bindings", "resume", "billing"]).await;
    wait_for_event(node, "billing", "2").await;
}

/// Allows duplicates, because a binding restarts when it learns of another node's.
async fn wait_for_event(server: &Server, queue: &str, body: &str) {
    let client = Client::connect(&server.grpc()).await;
    for _ in 0..WAIT_TIMEOUT.as_secs() {
        if client.receive(queue, 1, 1).await.messages.iter().any(|message| message.body == body.as_bytes()) {
            return;
        }
    }

    panic!("{queue} did not get the event {body}");
}
