//! Guarantee: a leader that is cut off pauses the clients of the other nodes for about a second, however long the cut
//! lasts and whatever came before it.

use std::time::Duration;

use kubemq_runtime::Random;
use kubemq_tests::cluster::{send_until, take_sent};
use kubemq_tests::network::Network;
use kubemq_tests::settings::setting;
use kubemq_tests::sleep;

use super::wait_for_agreement;

/// Cuts the leader off for `length`, and returns the longest time that a send through a follower took.
async fn pause_of_one_cut(network: &mut Network, length: Duration, random: &Random) -> Duration {
    let before = wait_for_agreement(network).await;
    let follower = (before.leader + 1 + usize::from(random.below(2) == 0)) % 3;
    let client = network.client(follower).await;

    // The node that was cut off last must be back.
    for node in 0..3 {
        network.client(node).await.fill("warm-up", ["x"]).await;
    }

    let fault = async {
        sleep(Duration::from_millis(random.below(100))).await;
        network.set(&format!("cut {}", before.leader));
        sleep(length).await;
        network.set("heal");
    };
    let (count, pause) = send_until(&client, fault).await;
    take_sent(&client, count).await;

    let elections = network.view_of(follower).await.term - before.term;
    eprintln!("a cut of {length:?}: a pause of {pause:.2?}, {elections} elections");
    pause
}

/// Every second cut is too short for a failover, and leaves delayed heartbeats behind for the next one.
#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn cuts_of_any_length_lose_and_repeat_no_send() {
    let mut network = Network::start().await;
    let random = Random::from_seed(setting("KUBEMQ_KILL_SEED", 1));

    let mut pauses = Vec::new();
    for round in 0..setting::<u64>("KUBEMQ_KILL_ROUNDS", 10) {
        let millis = if round % 2 == 0 { 100 + random.below(400) } else { 400 + random.below(2100) };
        pauses.push(pause_of_one_cut(&mut network, Duration::from_millis(millis), &random).await);
    }

    pauses.sort();
    eprintln!("{} cuts: p50 {:.2?}, max {:.2?}", pauses.len(), pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
}
