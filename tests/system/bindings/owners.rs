//! Guarantee: a binding keeps its order when it moves, and queries get their responses while nodes restart.

use std::cell::Cell;
use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_tests::api::Api;
use kubemq_tests::client::bodies;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::request;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, sleep, wait_until};
use serde_json::{Value, json};

use super::{bind, endpoint};

#[tokio::test(flavor = "multi_thread")]
async fn the_messages_of_a_frozen_owner_are_not_overtaken() {
    const NAMES: [&str; 3] = ["a", "b", "c"];

    let cluster = Cluster::start().await;
    cluster.id().await;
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
    cluster.id().await;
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
        let is_back = Cell::new(false);
        let restart = async {
            node.terminate();
            assert!(node.wait_exit(WAIT_TIMEOUT).await.success());
            node.restart().await;
            api.get_when("/bindings/lookup", runs_everywhere).await;
            is_back.set(true);
        };
        let queries = async {
            while !is_back.get() {
                assert!(client.send_request(query()).await.unwrap().executed);
                sleep(Duration::from_millis(20)).await;
            }
        };

        tokio::join!(restart, queries);
    }
}
