//! Any node answers for the whole cluster, and says what it does not know.

use kubemq_proto::kubemq::{QueueMessagePolicy, QueuesDownstreamRequestType};
use kubemq_tests::Client;
use kubemq_tests::api::Api;
use kubemq_tests::client::{message_with, settle};
use kubemq_tests::cluster::{Cluster, NAMES};
use serde_json::{Value, json};

fn codes(overview: &Value) -> Vec<&str> {
    overview["problems"].as_array().into_iter().flatten().map(|problem| problem["code"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_shows_the_whole_cluster_and_what_is_wrong() {
    let mut cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    let leader = cluster.leader().await;
    let (asked, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let (api, client) = (Api::of(&cluster.nodes[asked]), Client::connect(&cluster.nodes[other].grpc()).await);
    let policy =
        QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "dead".to_owned(), ..Default::default() };
    client.fill_with((0..5).map(|_| message_with("orders", "x", policy.clone()))).await;
    let mut worker = client.downstream().await;
    let (failing, _) = worker.hold("orders", 2).await;
    worker.send(settle(QueuesDownstreamRequestType::NAckAll, &failing)).await;
    worker.hold("orders", 1).await;

    let is_settled = |overview: &Value| overview["totals"]["inFlight"] == 1 && overview["totals"]["deadLetters"] == 2;
    let overview = api.get_when("/overview", is_settled).await;
    assert_eq!((&overview["totals"]["ready"], &overview["nodes"]), (&json!(4), &json!(3)), "{overview}");
    assert!(codes(&overview).contains(&"dead_letters"), "{overview}");
    assert_eq!(api.get("/channels?deadLetters").await["items"][0]["name"], "dead");
    api.get_when("/clients?search=orders", |page| {
        page["items"].as_array().unwrap().iter().any(|client| client["inFlight"] == 1 && client["node"] == NAMES[other])
    })
    .await;
    let members = api.get_when("/cluster", |cluster| cluster["toleratedFailures"] == 1).await;
    assert_eq!(members["members"][other]["version"], env!("CARGO_PKG_VERSION"), "{members}");

    cluster.nodes[other].kill();
    let overview = api.get_when("/overview", |overview| overview["missing"] == json!([NAMES[other]])).await;
    assert!(codes(&overview).contains(&"unhealthy_node"), "{overview}");

    cluster.nodes[leader].kill();
    let overview = api.get_when("/overview", |overview| overview["stale"] == true).await;
    assert_eq!((codes(&overview)[0], &overview["leader"]), ("no_leader", &Value::Null), "{overview}");
    let channels = api.get("/channels").await;
    assert_eq!((&channels["total"], &channels["stale"]), (&json!(2), &json!(true)), "{channels}");
    assert_eq!(api.problem("PUT", "/channels/queues/new", &Value::Null).await.0, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_and_leadership_transfers_work_through_a_follower() {
    let cluster = Cluster::start().await;
    cluster.wait_until_healthy().await;
    let follower = (cluster.leader().await + 1) % 3;
    let api = Api::of(&cluster.nodes[follower]);
    api.ok("POST", "/cluster/transfer", &json!({"to": NAMES[follower]})).await;
    api.get_when("/cluster", |cluster| cluster["leader"] == NAMES[follower]).await;
    Client::connect(&cluster.nodes[0].grpc()).await.fill("orders", ["a", "b"]).await;
    let has_backlog =
        |page: &Value| page["history"].as_array().and_then(|all| all.last()).is_some_and(|last| last["backlog"] == 2);
    api.get_when("/overview", has_backlog).await;
    assert!(has_backlog(&api.get("/channels/queues/orders").await));
}
