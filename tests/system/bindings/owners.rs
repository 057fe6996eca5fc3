//! Guarantee: a binding keeps its order when it moves, and queries get their responses while nodes restart.

use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_tests::api::Api;
use kubemq_tests::client::bodies;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::request;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Options, Server, now, wait_until};
use serde_json::{Value, json};

use super::moves::send_during;
use super::{bind, endpoint};

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_of_a_frozen_owner_are_not_overtaken() {
    const NAMES: [&str; 3] = ["a", "b", "c"];

    let cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    bind(&api, "orders", json!({"source": endpoint("queue", "in"), "target": endpoint("queue", "out")})).await;
    let binding = api.get_when("/bindings/orders", |binding| binding["status"]["nodes"][0].is_string()).await;
    let owner = NAMES.iter().position(|name| binding["status"]["nodes"][0] == *name).unwrap();

    // The owner must be a follower, because a new leader takes back the messages of the old one at once.
    if cluster.leader().await == owner {
        cluster.nodes[owner].manage(&["cluster", "transfer", NAMES[(owner + 1) % 3]]).await;
    }
    let client = Client::connect(&cluster.nodes[(owner + 1) % 3].grpc()).await;
    let output_with = async |count: usize| {
        let mut output = bodies(&client.peek("out", 100, 1).await.messages);
        output.dedup();
        (output.len() >= count).then_some(output)
    };
    client.fill("in", ["new"]).await;
    wait_until("the first message", WAIT_TIMEOUT, async || output_with(1).await).await;

    let change_order = async {
        client.fill("in", ["paid", "shipped"]).await;
        let output = wait_until("the next owner", WAIT_TIMEOUT, async || output_with(3).await).await;
        assert_eq!(output, ["new", "paid", "shipped"]);
    };
    cluster.nodes[owner].freeze_during(change_order).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_get_responses_throughout_a_rolling_restart() {
    let mut cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    let runs_everywhere = |binding: &Value| {
        binding["status"]["state"] == "running" && binding["status"]["nodes"] == json!(["a", "b", "c"])
    };
    let query = || request(RequestType::Query, "lookup", r#"{"metadata":{"a":"b"},"data":"eA=="}"#, 20_000);
    bind(&api, "lookup", json!({"source": endpoint("query", "lookup"), "target": {"kind": "echo"}})).await;
    api.get_when("/bindings/lookup", runs_everywhere).await;

    Client::connect(&cluster.nodes[0].grpc()).await.send_request(query()).await.unwrap();
    assert_eq!(api.get("/bindings/lookup").await["status"]["requests"], 1, "only one node executes a request");

    for index in 0..3 {
        let client = Client::connect(&cluster.nodes[(index + 1) % 3].grpc()).await;
        let node = &mut cluster.nodes[index];
        let restart = async {
            node.stop().await;
            node.restart().await;
            api.get_when("/bindings/lookup", runs_everywhere).await;
        };
        send_during(restart, async |_| assert!(client.send_request(query()).await.unwrap().executed)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_stay_on_one_node_if_sharing_them_would_change_results() {
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let other_broker = Server::start().await;
    let options = |node: usize| {
        let echo = json!({"kind": "echo"});
        let files = json!({"kind": "storage.filesystem", "properties": {"base_path": folders[node].path()}});
        let sidecar = json!({"kind": "kubemq.queue", "properties": {"channel": "q", "address": other_broker.grpc()}});
        let limit = json!({"rate_per_seconds": 5});
        let source = |channel| endpoint("query", channel);
        let bindings = json!([
            {"name": "files", "source": source("files"), "target": files},
            {"name": "sidecar", "source": source("sidecar"), "target": sidecar},
            {"name": "limited", "source": source("limited"), "target": echo, "properties": limit},
            {"name": "all", "source": source("all"), "target": echo, "properties": limit, "placement": "every_node"},
        ]);

        Options::of(&[&format!("KUBEMQ_BINDINGS={bindings}")])
    };
    let cluster = Cluster::start_each(options).await;
    let api = Api::of(&cluster.nodes[0]);

    for (name, nodes) in [("all", 3), ("files", 1), ("sidecar", 1), ("limited", 1)] {
        let is_placed = |binding: &Value| {
            let status = &binding["status"];
            status["state"] == "running" && status["nodes"].as_array().map(Vec::len) == Some(nodes)
        };
        api.get_when(&format!("/bindings/{name}"), is_placed).await;
    }

    let query = || request(RequestType::Query, "limited", r#"{"metadata":{"a":"b"},"data":"eA=="}"#, 20_000);
    let started = now();
    for node in &cluster.nodes {
        let client = Client::connect(&node.grpc()).await;
        let execute = async || client.send_request(query()).await.ok().filter(|response| response.executed);
        wait_until("a response", WAIT_TIMEOUT, execute).await;
    }

    let earliest_end = started + Duration::from_millis(400);
    assert!(now() >= earliest_end, "the rate limit applies to the whole cluster");
}
