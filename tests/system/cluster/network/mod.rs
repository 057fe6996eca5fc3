//! Guarantee: under any network fault between nodes, clients of the unaffected nodes wait only briefly, nothing is
//! lost, and leadership does not flap.

mod cuts;
mod distant;

use std::time::Duration;

use kubemq_tests::cluster::{send_until, take_all, take_sent};
use kubemq_tests::network::{ClusterView, Network};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{get, sleep, wait_until};

/// Duration of a fault that should have little effect.
const FAULT_DURATION: Duration = Duration::from_secs(10);

/// Waits until all nodes agree on the leader, and returns their view.
async fn wait_for_agreement(network: &Network) -> ClusterView {
    wait_until("agreement on a leader", WAIT_TIMEOUT, async || {
        let views = [network.view_of(0).await, network.view_of(1).await, network.view_of(2).await];
        (views[0] == views[1] && views[1] == views[2]).then_some(views[0])
    })
    .await
}

#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn partitioned_leader_is_replaced_rejects_sends_and_rejoins() {
    let mut network = Network::start().await;
    let old = wait_for_agreement(&network).await.leader;
    let other = (old + 1) % 3;
    let client = network.client(other).await;
    let partition = async {
        sleep(Duration::from_millis(300)).await;
        network.set(&format!("cut {old}"));
        wait_until("another leader", WAIT_TIMEOUT, async || (network.view_of(other).await.leader != old).then_some(()))
            .await;
        // The old leader rejects its clients' sends in bounded time, without storing them. It is alive but not ready.
        let rejected = network.run_at(old, &["queues", "send", "refused", "x", "--address"]).await;
        assert!(!rejected.status.success(), "{rejected:?}");
        assert_eq!([network.status_at(old, "/health").await, network.status_at(old, "/ready").await], [200, 500]);
        network.set("heal");
    };
    let (count, max_latency) = send_until(&client, partition).await;
    eprintln!("leader partitioned: {count} sends, the slowest took {max_latency:?}");
    assert_ne!(wait_for_agreement(&network).await.leader, old);
    wait_until("the old leader to be ready", WAIT_TIMEOUT, async || {
        (network.status_at(old, "/ready").await == 200).then_some(())
    })
    .await;
    take_sent(&network.client(old).await, count).await;
    assert!(client.receive("refused", 1, 1).await.messages.is_empty(), "the rejected message must not be stored");
}

#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn packet_loss_and_delay_do_not_make_leadership_flap() {
    let mut network = Network::start().await;
    let before = wait_for_agreement(&network).await;
    let client = network.client((before.leader + 1) % 3).await;
    let fault = async {
        network.set("late 0 50");
        network.set("lose 5");
        sleep(FAULT_DURATION).await;
        network.set("heal");
    };
    let (count, max_latency) = send_until(&client, fault).await;
    let after = wait_for_agreement(&network).await;
    eprintln!("5 % loss and up to 50 ms delay: {count} sends, the slowest took {max_latency:?}, {before:?}, {after:?}");
    assert!(after.term <= before.term + 1, "{before:?}, {after:?}");
    take_sent(&client, count).await;
}

#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn one_second_leader_stall_causes_at_most_one_election() {
    let network = Network::start().await;
    let before = wait_for_agreement(&network).await;
    let client = network.client((before.leader + 1) % 3).await;
    let fault = async {
        sleep(Duration::from_millis(300)).await;
        network.nodes[before.leader].freeze(Duration::from_secs(1)).await;
        sleep(Duration::from_secs(1)).await;
    };
    let (count, max_latency) = send_until(&client, fault).await;
    let after = wait_for_agreement(&network).await;
    eprintln!("leader suspended for a second: {count} sends, the slowest took {max_latency:?}, {before:?}, {after:?}");
    assert!(after.term <= before.term + 1, "{before:?}, {after:?}");
    take_sent(&client, count).await;
}

#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn messages_in_flight_to_a_partitioned_node_are_redelivered() {
    let mut network = Network::start().await;
    let leader = wait_for_agreement(&network).await.leader;
    let partitioned = (leader + 1) % 3;
    let (client, remote) = (network.client(leader).await, network.client(partitioned).await);
    client.fill("queue", ["held"]).await;
    let mut stream = remote.downstream().await;
    stream.send(get("other", 1, 600_000)).await;
    // Once this request has a response, the leader also knows of the earlier Get.
    stream.hold("queue", 1).await;
    network.set(&format!("cut {partitioned}"));
    client.fill("other", ["on its way"]).await;
    take_all(&client, "other", &["on its way"]).await;
    take_all(&client, "queue", &["held"]).await;
}

/// With this setting the lease ends at most 10 s after the cut, and the election timeout after it no sooner than 14 s.
#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn a_leader_that_is_cut_off_for_longer_than_its_lease_is_replaced_although_the_cut_heals() {
    let mut network = Network::start_with(&["--set", "cluster.electionTimeoutMilliseconds=10000"]).await;
    let old = wait_for_agreement(&network).await.leader;

    network.set(&format!("cut {old}"));
    sleep(Duration::from_millis(13_500)).await;
    network.set("heal");

    assert_ne!(wait_for_agreement(&network).await.leader, old);
}
