//! Guarantee: events, commands and queries have the same outcome whichever nodes their clients are connected to.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use futures_util::stream::select_all;
use futures_util::{StreamExt as _, stream};
use kubemq_proto::kubemq::Response;
use kubemq_proto::kubemq::request::RequestType::{Command, Query};
use kubemq_proto::kubemq::subscribe::SubscribeType::{Commands, Queries};
use kubemq_tests::Client;
use kubemq_tests::cluster::Cluster;
use kubemq_tests::pubsub::{event, executed, request};
use tonic::Code;

/// A request timeout in milliseconds that no test reaches.
const LONG_TIMEOUT_MS: i32 = 600_000;
/// The node of each member of a group. The sender is on node 0.
const MEMBER_NODES: [usize; 6] = [0, 1, 1, 2, 2, 2];
const MESSAGES: usize = 600;

async fn clients(cluster: &Cluster) -> Vec<Client> {
    cluster.wait_until_healthy().await;
    join_all(cluster.nodes.iter().map(async |node| Client::connect(&node.grpc()).await)).await
}

/// The expected share is 100, and the bounds are six standard deviations from it.
fn assert_equal_shares(receivers: impl IntoIterator<Item = usize>) {
    let mut shares = BTreeMap::<usize, usize>::new();
    receivers.into_iter().for_each(|member| *shares.entry(member).or_default() += 1);

    assert!(shares.len() == MEMBER_NODES.len() && shares.values().all(|share| (45..160).contains(share)), "{shares:?}");
}

#[tokio::test]
async fn the_members_of_a_group_get_equal_shares_on_any_node() {
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;

    let mut members = Vec::new();
    for (member, node) in MEMBER_NODES.into_iter().enumerate() {
        let events = clients[node].events("prices", "g").await;
        let receive = move |mut events: kubemq_tests::pubsub::PubSubSubscription<_>| async move {
            events.next().await;
            Some((member, events))
        };
        members.push(Box::pin(stream::unfold(events, receive)));
    }
    let sender = clients[0].events_stream().await;
    for _ in 0..MESSAGES {
        sender.send(event("prices", "2.20")).await;
    }
    assert_equal_shares(select_all(members).take(MESSAGES).collect::<Vec<usize>>().await);

    for (kind, subscription) in [(Command, Commands), (Query, Queries)] {
        let mut responders = Vec::new();
        for (member, node) in MEMBER_NODES.into_iter().enumerate() {
            let respond = move |request| Response { client_id: member.to_string(), ..executed(&request) };
            responders.push(clients[node].respond(subscription, "prices", "g", respond).await);
        }

        let send = |_| clients[0].send_request(request(kind, "prices", "espresso", LONG_TIMEOUT_MS));
        let responses: Vec<_> = stream::iter(0..MESSAGES).map(send).buffer_unordered(50).collect().await;
        assert_equal_shares(responses.into_iter().map(|response| response.unwrap().client_id.parse().unwrap()));
    }
}

#[tokio::test]
async fn a_burst_of_queries_to_a_stalled_node_gets_responses_or_fails_at_once() {
    const QUERIES: usize = 50;
    let cluster = Cluster::start().await;
    let clients = clients(&cluster).await;
    let stalled = (cluster.leader().await + 1) % 3;
    let caller = &clients[(stalled + 1) % 3];
    let _responder = clients[stalled].respond(Queries, "images", "", |request| executed(&request)).await;

    let body = bytes::Bytes::from(vec![7; 1_000_000]);
    let send = async |_| caller.send_request(request(Query, "images", body.clone(), 60_000)).await;
    let mut results = stream::iter(0..QUERIES).map(send).buffer_unordered(QUERIES);

    // The link takes less than half of them, and no caller waits for a node that stays silent.
    let first_failure = async { assert_eq!(results.next().await.unwrap().unwrap_err().code(), Code::Unavailable) };
    cluster.nodes[stalled].freeze_during(first_failure).await;

    let codes: Vec<Code> =
        results.map(|result| result.map_or_else(|status| status.code(), |_| Code::Ok)).collect().await;
    assert!(codes.contains(&Code::Ok), "{codes:?}");
    assert!(codes.iter().all(|code| [Code::Ok, Code::Unavailable].contains(code)), "{codes:?}");
}
