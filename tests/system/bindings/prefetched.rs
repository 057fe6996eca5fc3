//! Guarantee: the messages that a binding has prefetched obey purges, removals and priorities.

use kubemq_proto::kubemq::QueueMessage;
use kubemq_tests::Client;
use kubemq_tests::api::Api;
use kubemq_tests::client::message;
use kubemq_tests::cluster::{Cluster, NAMES};
use serde_json::{Value, json};

use super::{bind, endpoint, wait_for_bodies};

const QUEUE: &str = "/channels/queues/q";

async fn wait_until_held(api: &Api, sequence: u64) {
    api.get_when(&format!("{QUEUE}/messages/{sequence}"), |message| message["holder"].is_object()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_binding_on_a_follower_obeys_purges_removals_and_priorities() {
    let cluster = Cluster::start().await;
    let api = Api::of(&cluster.nodes[0]);
    api.ok("PUT", "/rules/queues/q", &json!({"spec": {"priorityBy": "tags.p"}})).await;
    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 1}})).await;
    let mut source = endpoint("queue", "q");
    source["properties"]["batch_size"] = 4.into();
    bind(&api, "b", json!({"source": source, "target": endpoint("queue", "out")})).await;

    let leader = cluster.leader().await;
    if api.get("/bindings/b").await["status"]["nodes"][0] == NAMES[leader] {
        cluster.nodes[leader].manage(&["cluster", "transfer", NAMES[(leader + 1) % 3]]).await;
    }

    let client = Client::connect(&cluster.nodes[0].grpc()).await;
    client.fill("out", ["full"]).await;
    client.fill("q", ["purged"; 3]).await;
    wait_until_held(&api, 3).await;
    assert_eq!(api.ok("POST", &format!("{QUEUE}/purge"), &Value::Null).await["count"], 3);

    client.fill("q", ["removed"; 2]).await;
    wait_until_held(&api, 5).await;
    let job = api.ok("POST", "/jobs", &json!({"action": "delete", "channel": "q"})).await;
    let job = api.get_when(&format!("/jobs/{}", job["id"].as_str().unwrap()), |job| job["state"] == "done").await;
    assert_eq!(json!([job["done"], job["skipped"]]), json!([2, 0]));

    // These are more than the binding prefetches.
    let plain = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];
    client.fill("q", plain).await;
    wait_until_held(&api, 10).await;
    let tags = [("p".to_owned(), "9".to_owned())].into();
    client.batch([QueueMessage { tags, ..message("q", "urgent".to_owned()) }]).await;
    wait_until_held(&api, 18).await;

    api.ok("PUT", "/rules/queues/out", &json!({"spec": {"maxMessages": 100}})).await;
    wait_for_bodies(&api, "out", &[&["full", "urgent"][..], &plain[..]].concat()).await;
}
