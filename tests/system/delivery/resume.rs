//! Guarantee: a subscriber that asks for the sequence after its last handled event gets what its library had buffered.

use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::kubemq::subscribe::EventsStoreType;
use kubemq_tests::api::Api;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::stored::{from, from_first};
use kubemq_tests::{Client, Server, connected};
use serde_json::json;

fn at(sequence: i64) -> Subscribe {
    from("e", "c", EventsStoreType::StartAtSequence, sequence)
}

fn in_group(subscribe: Subscribe) -> Subscribe {
    Subscribe { group: "g".into(), ..subscribe }
}

async fn wait_for_offsets(server: &Server, subscribers: usize, sequence: u64) {
    let path = "/channels/events_store/e/subscribers";
    Api::of(server)
        .get_when(path, |list| (0..subscribers).all(|index| list["items"][index]["sequence"] == sequence))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buffered_events_are_delivered_again_after_a_node_crash() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let survivor = (leader + 1) % 3;

    let client = Client::connect(&cluster.nodes[leader].grpc()).await;
    client.store("e", 1..=5).await;
    let _buffers = [client.read(from_first("e", "c")).await, client.read(in_group(from_first("e", "c"))).await];
    wait_for_offsets(&cluster.nodes[survivor], 2, 5).await;

    cluster.nodes[leader].kill();
    let client = Client::connect(&cluster.nodes[survivor].grpc()).await;
    client.store("e", [6]).await;

    assert_eq!(client.read(at(3)).await.sequences(4).await, [3, 4, 5, 6]);
    assert_eq!(client.read(in_group(at(3))).await.sequences(1).await, [6], "only a rule rewinds a group");
}

#[tokio::test]
async fn a_member_that_resumes_rewinds_its_group_and_ends_no_subscription() {
    let (server, client) = connected().await;
    Api::of(&server).ok("PUT", "/rules/events_store/e", &json!({"spec": {"startPosition": "requested"}})).await;
    client.store("e", 1..=5).await;
    let mut other = client.read(in_group(from_first("e", "other"))).await;
    other.sequences(5).await;
    wait_for_offsets(&server, 1, 5).await;

    let mut resumed = client.read(in_group(at(3))).await;
    let mut sequences = Vec::new();
    for _ in 0..3 {
        let event = tokio::select! {
            biased;
            event = other.next() => event,
            event = resumed.next() => event,
        };
        sequences.push(event.sequence);
    }

    sequences.sort_unstable();
    assert_eq!(sequences, [3, 4, 5]);
}

#[tokio::test]
async fn a_rule_lets_the_position_or_the_offset_always_win() {
    for (policy, subscribe, expected) in [("requested", from_first("e", "c"), 1), ("saved", at(3), 6)] {
        let (server, client) = connected().await;
        Api::of(&server).ok("PUT", "/rules/events_store/e", &json!({"spec": {"startPosition": policy}})).await;
        client.store("e", 1..=5).await;

        let buffer = client.read(from_first("e", "c")).await;
        wait_for_offsets(&server, 1, 5).await;
        drop(buffer);

        let mut resumed = client.read(subscribe).await;
        client.store("e", [6]).await;
        assert_eq!(resumed.next().await.sequence, expected, "{policy}");
    }
}
