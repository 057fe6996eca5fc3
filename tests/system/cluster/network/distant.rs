//! Guarantee: with default settings, a slow and distant network makes the cluster slower, and neither stops it nor loses
//! anything.

use std::cell::Cell;
use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_runtime::Random;
use kubemq_tests::cluster::{send_until, take_sent};
use kubemq_tests::network::Network;
use kubemq_tests::pubsub::{executed, request};
use kubemq_tests::stored::from_first;
use kubemq_tests::wait::{WAIT_TIMEOUT, timeout};
use kubemq_tests::workload::{SHARED, Workload, assert_no_violations, consume, drain, publish_unary};
use kubemq_tests::{Client, now, sleep, wait_until};

use super::wait_for_agreement;

const LEADER_KILLS: u32 = 10;
const SEED: u64 = 1;
/// Ends a test in which a transfer never finishes.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(400);

/// Sends a large message through one node, and checks that it arrives whole at another.
async fn pass_large_message(sender: &Client, receiver: &Client, bytes: usize) {
    let body = store_large_message(sender, bytes).await;
    receive_large_message(receiver, &body).await;
}

/// Returns the body.
async fn store_large_message(sender: &Client, bytes: usize) -> Vec<u8> {
    let mut body = vec![0; bytes];
    Random::from_seed(SEED).fill(&mut body);
    let started = now();
    timeout(TRANSFER_TIMEOUT, sender.fill("large", [body.clone()])).await.expect("the large message to be stored");
    eprintln!("{bytes} bytes were stored in {:?}", now().since(started));
    body
}

async fn receive_large_message(receiver: &Client, body: &[u8]) {
    let arrival = async || receiver.receive("large", 1, 1).await.messages.pop();
    let received = wait_until("the large message", TRANSFER_TIMEOUT, arrival).await;
    assert!(received.body == body, "the large message has changed");
}

/// Stores consecutive numbers as events until the workload stops.
async fn store_events(workload: &Workload, client: &Client, stored: &Cell<u64>) {
    while !workload.stopped() {
        client.store("history", [stored.get()]).await;
        stored.set(stored.get() + 1);
    }
}

/// Sends queries from one node to a responder at another until the workload stops.
async fn exchange_queries(workload: &Workload, sender: &Client, responder: &Client) {
    let mut queries = responder.requests(SubscribeType::Queries, "questions", "").await;
    let responding = async {
        loop {
            let query = queries.next().await;
            responder.send_response(executed(&query)).await.expect("the response to be accepted");
        }
    };
    let asking = async {
        while !workload.stopped() {
            let response = sender.send_request(request(RequestType::Query, "questions", "?", 50_000)).await;
            assert!(response.as_ref().is_ok_and(|response| response.executed), "{response:?}");
        }
    };
    tokio::select! {
        biased;
        () = asking => {}
        () = responding => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn mixed_traffic_with_large_messages_survives_ten_leader_kills() {
    let mut network = Network::start().await;
    network.set("link 100 100");
    let mut workload = Workload::new(Random::from_seed(SEED));
    workload.has_slow_failovers = true;
    let stored = Cell::new(0);
    for round in 0..LEADER_KILLS {
        let leader = wait_for_agreement(&network).await.leader;
        let doomed = network.client(leader).await;
        let first = network.client((leader + 1) % 3).await;
        let second = network.client((leader + 2) % 3).await;
        workload.set_stopped(false);
        let failover = async {
            // Each kill meets the message at a later stage: on its way to the leader, to the followers, or stored.
            let kill = async {
                sleep(Duration::from_millis(700) * (round + 1)).await;
                network.nodes[leader].kill();
            };
            tokio::join!(pass_large_message(&first, &second, 20_000_000), kill);
            workload.set_stopped(true);
        };
        let traffic = async {
            tokio::join!(
                failover,
                publish_unary(workload.clone(), doomed, SHARED),
                publish_unary(workload.clone(), first.clone(), SHARED),
                consume(workload.clone(), first.clone(), SHARED, true),
                consume(workload.clone(), second.clone(), SHARED, true),
                store_events(&workload, &second, &stored),
                exchange_queries(&workload, &second, &first),
            );
        };
        let (count, max_latency) = send_until(&second, Box::pin(traffic)).await;
        eprintln!("kill {round}: {count} small sends, the slowest took {max_latency:?}");
        take_sent(&first, count).await;
        network.nodes[leader].restart().await;
    }
    drain(&workload, &network.grpc(0)).await;
    assert_no_violations(&workload, SEED);
    for node in 0..3 {
        let client = network.client(node).await;
        let mut events = client.read(from_first("history", &format!("reader-{node}"))).await;
        for number in 0..stored.get() {
            assert_eq!(events.next().await.body, number.to_string(), "node {node}");
        }
        client.assert_empty("large").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn no_send_fails_in_a_failover_that_waits_for_a_large_message() {
    let mut network = Network::start().await;
    network.set("link 10 20");

    // The message takes 16 s to the leader. The kills meet it on its way there, and on its way back.
    for seconds in [3, 25] {
        let leader = wait_for_agreement(&network).await.leader;
        let first = network.client((leader + 1) % 3).await;
        let second = network.client((leader + 2) % 3).await;
        let kill = async {
            sleep(Duration::from_secs(seconds)).await;
            network.nodes[leader].kill();
        };
        let failover = async {
            tokio::join!(pass_large_message(&first, &second, 20_000_000), kill);
        };

        let (count, _) = send_until(&first, Box::pin(failover)).await;

        take_sent(&second, count).await;
        second.assert_empty("large").await;
        network.nodes[leader].restart().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn the_largest_message_replicates_at_ten_megabits_without_an_election() {
    let mut network = Network::start().await;
    network.set("link 10 20");
    let before = wait_for_agreement(&network).await;
    let at_leader = network.client(before.leader).await;
    let body = store_large_message(&at_leader, 100_000_000).await;

    // TCP may split the leader's link unequally. The slower follower then sends its clients away until it has caught up.
    let follower = (before.leader + 1) % 3;
    wait_until("both followers to have the message", TRANSFER_TIMEOUT, async || {
        (network.has_caught_up(before.leader).await && network.status_at(follower, "/ready").await == 200).then_some(())
    })
    .await;

    let at_follower = network.client(follower).await;
    receive_large_message(&at_follower, &body).await;
    at_follower.fill("small", ["next"]).await;
    assert_eq!(wait_for_agreement(&network).await, before);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn nodes_300_milliseconds_apart_elect_a_leader_at_a_cold_start_and_after_a_kill() {
    let mut network = Network::start().await;
    network.nodes.iter_mut().for_each(|node| node.kill());
    network.set("link 100 300");
    let started = now();
    network.nodes.iter_mut().for_each(|node| node.launch());
    for node in &mut network.nodes {
        node.wait_ready().await;
    }
    eprintln!("ready after {:?}", now().since(started));
    let leader = wait_for_agreement(&network).await.leader;
    let other = (leader + 1) % 3;
    let client = network.client(other).await;
    let failover = async {
        network.nodes[leader].kill();
        let replaced = async || (network.view_of(other).await.leader != leader).then_some(());
        wait_until("another leader", WAIT_TIMEOUT, replaced).await;
    };
    let (count, max_latency) = send_until(&client, failover).await;
    eprintln!("leader killed: {count} sends, the slowest took {max_latency:?}");
    take_sent(&client, count).await;
}
