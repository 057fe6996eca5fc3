//! Guarantee: every consumer stops at a missing object, skips nothing, and continues once the object is back.

use kubemq_proto::kubemq::Subscribe;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, wait_until};
use serde_json::{Value, json};

use super::offloading::{noise, store_noise, with_bucket};

const HISTORY: &str = "/channels/events_store/history";
const COPIES: &str = "/channels/queues/copies";

#[tokio::test]
async fn consumers_stop_at_a_missing_object_and_continue_when_it_is_restored() {
    let bucket = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(&with_bucket(bucket.path(), &["store.offloadAfter=1s"])).await;
    let follower = &cluster.nodes[(cluster.leader().await + 1) % 3];
    let api = Api::of(follower);
    let client = Client::connect(&follower.grpc()).await;

    // Six events are just enough for an object.
    for sequences in [1..=6, 7..=12] {
        store_noise(follower, "history", sequences).await;
        for node in &cluster.nodes {
            let has_left = |details: &Value| details["storedBytes"].as_u64().is_some_and(|bytes| bytes < 100_000);
            Api::of(node).get_when(HISTORY, has_left).await;
        }
    }
    let second =
        std::fs::read_dir(bucket.path().join("events")).unwrap().map(|file| file.unwrap().path()).max().unwrap();
    let hidden = bucket.path().join("hidden");
    std::fs::rename(&second, &hidden).unwrap();

    let membership = Subscribe { group: "g".to_owned(), ..from_first("history", "member") };
    let mut member = client.read(membership.clone()).await;
    assert_eq!(member.sequences(6).await, [1, 2, 3, 4, 5, 6]);

    let mut single = client.read(from_first("history", "single")).await;
    assert_eq!(single.sequences(6).await, [1, 2, 3, 4, 5, 6]);
    let status = single.next_within(WAIT_TIMEOUT).await.unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().contains("sequences 7 to 12 of history"), "{status}");

    assert_eq!(api.call("GET", &format!("{HISTORY}/messages/7"), &Value::Null).await.status, 503);

    let source = json!({"kind": "kubemq.events-store", "properties": {"channel": "history", "start_from": "first"}});
    let target = json!({"kind": "kubemq.queue", "properties": {"channel": "copies"}});
    api.ok("PUT", "/bindings/copy", &json!({"spec": {"source": source, "target": target}})).await;
    api.get_when("/bindings/copy", |binding| binding.to_string().contains("sequences 7 to 12")).await;
    api.get_when(COPIES, |queue| queue["ready"] == 6).await;

    std::fs::rename(&hidden, &second).unwrap();

    // A member that joins again may get its last events twice.
    let mut received = 6;
    wait_until("the group to get all events", WAIT_TIMEOUT, async || {
        let Ok(event) = member.next_within(WAIT_TIMEOUT).await else {
            assert!(follower.log().contains("now the leader"), "only a leader leaves the retry to the member");
            member = client.read(membership.clone()).await;
            return None;
        };

        let sequence = event?.sequence;
        assert!(sequence <= received + 1, "{sequence} follows {received}");
        received = received.max(sequence);
        (received == 12).then_some(())
    })
    .await;

    for sequence in 1..=12 {
        assert!(client.take("copies", 1).await[0].body == noise(sequence), "copy {sequence} differs");
    }

    let export = async || {
        let response = api.call("POST", &format!("{HISTORY}/export"), &Value::Null).await;
        (response.status == 200).then(|| response.json())
    };
    let page = wait_until("the export to succeed", WAIT_TIMEOUT, export).await;
    assert_eq!(page["items"].as_array().unwrap().len(), 12);
}
