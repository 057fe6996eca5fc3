//! Guarantee: a binding that moves in a planned restart, or is changed, gets each event and request once and in order.

use std::cell::Cell;
use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_tests::api::Api;
use kubemq_tests::client::bodies;
use kubemq_tests::cluster::{Cluster, NAMES};
use kubemq_tests::pubsub::{event, request};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, sleep, wait_until};
use serde_json::{Value, json};

use super::{bind, endpoint};

const SEND_INTERVAL: Duration = Duration::from_millis(20);

/// Calls `send` with consecutive numbers until `change` is done, and returns them.
pub(super) async fn send_during(change: impl Future<Output = ()>, send: impl AsyncFn(&str)) -> Vec<String> {
    let is_done = Cell::new(false);
    let changing = async {
        change.await;
        is_done.set(true);
    };
    let sending = async {
        let mut sent = Vec::new();
        while !is_done.get() {
            let body = sent.len().to_string();
            send(&body).await;
            sent.push(body);
            sleep(SEND_INTERVAL).await;
        }
        sent
    };

    tokio::join!(changing, sending).1
}

async fn assert_saved(client: &Client, sent: &[String]) {
    let saved = wait_until("the last message", WAIT_TIMEOUT, async || {
        let saved = bodies(&client.peek("saved", 1024, 1).await.messages);
        (saved.len() == 1024 || saved.last() == sent.last()).then_some(saved)
    });
    assert_eq!(saved.await, sent[..sent.len().min(1024)]);
}

/// Restarts the owner of a binding from the channel `in` to the queue `saved`, until the binding is back on it.
async fn restart_owner(source: &str, send: impl AsyncFn(&Client, &str)) {
    let mut cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    let spec = json!({"source": endpoint(source, "in"), "target": endpoint("queue", "saved"), "order": "strict"});
    bind(&api, "save", spec).await;

    let is_running =
        |rows: &Value| rows["list"].as_array().is_some_and(|list| list.len() == 1 && list[0]["state"] == "running");
    let rows = api.get_when("/binding-rows", is_running).await;
    let owner = NAMES.iter().position(|name| rows["list"][0]["node"] == *name).unwrap();

    let api = Api::of(&cluster.nodes[(owner + 1) % 3]);
    let client = Client::connect(&cluster.nodes[(owner + 1) % 3].grpc()).await;
    let node = &mut cluster.nodes[owner];
    let runs_on_owner = |binding: &Value| binding["status"]["nodes"] == json!([NAMES[owner]]);
    let restart = async {
        node.stop().await;
        api.get_when("/bindings/save", |binding| binding["status"]["state"] == "running").await;
        node.restart().await;
        api.get_when("/bindings/save", runs_on_owner).await;
    };

    // One durable write for each message keeps the sender from outrunning the binding on a busy machine.
    let send_paced = async |body: &str| {
        send(&client, body).await;
        client.fill("pace", ["step"]).await;
    };

    let sent = send_during(restart, send_paced).await;
    assert_saved(&client, &sent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_event_is_missed_while_the_owner_restarts() {
    restart_owner("events", async |client, body| drop(client.send_event(event("in", body.to_owned())).await)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_command_is_missed_while_the_owner_restarts() {
    restart_owner("command", async |client, body| {
        let response = client.send_request(request(RequestType::Command, "in", body.to_owned(), 20_000)).await;
        assert!(response.unwrap().executed);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_event_is_missed_while_a_binding_is_changed_or_filtered_out_for_groups() {
    let server = Server::start().await;
    let api = Api::of(&server);
    let client = Client::connect(&server.grpc()).await;
    let filters = json!({"filters": {"*": {"tags.region": "eu"}}});
    api.ok("PUT", "/rules/events/in", &json!({"spec": filters})).await;

    let define = async |limit: u32| {
        let spec = json!({"source": endpoint("events", "in"), "target": endpoint("queue", "saved"), "max_receive_count": limit});
        bind(&api, "save", spec).await;
    };
    define(1).await;
    let change = async {
        for limit in 2..20 {
            define(limit).await;
        }
    };

    let sent = send_during(change, async |body| drop(client.send_event(event("in", body.to_owned())).await)).await;
    assert_saved(&client, &sent).await;
}
