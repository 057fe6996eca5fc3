//! Guarantee: any node lists a channel's subscribers and resets their offsets, also while they are connected.

use kubemq_proto::kubemq::Subscribe;
use kubemq_tests::Client;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::{StoreSubscription, from_first};
use kubemq_tests::wait::WAIT_TIMEOUT;
use serde_json::{Value, json};
use tonic::Code;

use super::browse::column;

const LIST: &str = "/channels/events_store/e/subscribers";

async fn assert_ends_retryably(subscription: &mut StoreSubscription) {
    assert_eq!(subscription.next_within(WAIT_TIMEOUT).await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test(flavor = "multi_thread")]
async fn connected_subscribers_resume_at_their_new_offsets() {
    let cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let at_leader = Client::connect(&cluster.nodes[leader].grpc()).await;
    let at_follower = Client::connect(&cluster.nodes[(leader + 1) % 3].grpc()).await;
    let api = Api::of(&cluster.nodes[(leader + 2) % 3]);
    let member = |client| Subscribe { group: "billing".to_owned(), ..from_first("e", client) };
    let (group, single) = (format!("{LIST}/group/billing"), format!("{LIST}/client/single"));
    at_leader.store("e", 1..=10).await;
    let (mut remote, mut alone) =
        (at_follower.read(member("one")).await, at_follower.read(from_first("e", "single")).await);
    assert_eq!((remote.sequences(10).await.len(), alone.sequences(10).await.len()), (10, 10));
    let mut local = at_leader.read(member("two")).await;
    let expected = json!([
        {"name": "single", "type": "client", "sequence": 10, "lag": 0, "members": 1},
        {"name": "billing", "type": "group", "sequence": 10, "lag": 0, "members": 2},
    ]);
    api.get_when(LIST, |page| page["items"] == expected).await;
    let next = api.get(&format!("{LIST}?limit=1")).await["next"].as_str().unwrap().to_owned();
    assert_eq!(column(&api.get(&format!("{LIST}?cursor={next}")).await, "name"), json!(["billing"]));

    for (to, sequence) in
        [(json!("first"), 0), (json!("last"), 10), (json!(99), 10), (json!("2001-01-01T00:00:00Z"), 0)]
    {
        let result = api.ok("PUT", &group, &json!({"to": to, "dryRun": true})).await;
        assert_eq!(result["after"], json!({"sequence": sequence, "lag": 10 - sequence}), "{to}");
    }
    assert_eq!(api.get(LIST).await["items"], expected, "a dry run changes nothing");
    let result = api.ok("PUT", &group, &json!({"to": 4})).await;
    assert_eq!(result, json!({"before": {"sequence": 10, "lag": 0}, "after": {"sequence": 3, "lag": 7}}));
    assert_ends_retryably(&mut remote).await;
    assert_ends_retryably(&mut local).await;
    let mut resumed = at_follower.read(member("one")).await;
    assert_eq!(resumed.sequences(7).await, [4, 5, 6, 7, 8, 9, 10]);
    at_leader.store("e", [11]).await;
    assert_eq!(alone.sequences(1).await, [11], "other subscribers are not affected");
    api.get_when(LIST, |page| column(page, "sequence") == json!([11, 11])).await;

    for (path, subscription) in [(&single, &mut alone), (&group, &mut resumed)] {
        assert_eq!(api.ok("DELETE", path, &Value::Null).await["sequence"], 11);
        subscription.next_within(WAIT_TIMEOUT).await.ok();
        assert_eq!(api.problem("PUT", path, &json!({"to": "first"})).await.0, 404);
    }
    assert_eq!(api.get(LIST).await["total"], 0);
    assert_eq!(at_leader.read(from_first("e", "single")).await.sequences(1).await, [1]);
    assert_eq!(api.problem("PUT", &single, &json!({"to": "soon"})).await, (422, "/to".to_owned()));
    let records = api.get("/audit").await;
    assert_eq!(column(&records, "action"), json!(["subscriber.delete", "subscriber.delete", "subscriber.reset"]));
}
