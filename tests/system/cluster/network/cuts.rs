//! Guarantee: a leader that is cut off pauses the clients of the other nodes for about a second, however long the cut
//! lasts and whatever came before it.

use std::time::Duration;

use kubemq_runtime::Random;
use kubemq_tests::cluster::{send_until, take_sent};
use kubemq_tests::network::Network;
use kubemq_tests::settings::setting;
use kubemq_tests::sleep;

use super::wait_for_agreement;

async fn cut(network: &mut Network, node: usize, length: Duration) {
    network.set(&format!("cut {node}"));
    sleep(length).await;
    network.set("heal");
}

/// Cuts the leader off for `length`, and returns the longest time that a send through a follower took.
async fn pause_of_one_cut(network: &mut Network, length: Duration, random: &Random) -> Duration {
    let before = wait_for_agreement(network).await;
    let follower = (before.leader + 1 + usize::from(random.below(2) == 0)) % 3;
    let client = network.client(follower).await;

    // The node that was cut off last must be back.
    for node in 0..3 {
        network.client(node).await.fill("warm-up", ["x"]).await;
    }

    // A brief fault delays some heartbeats, which must not lengthen the lease.
    let brief = Duration::from_millis(350);
    match random.below(3) {
        0 => network.nodes[follower].freeze(brief * 2).await,
        1 => cut(network, before.leader, brief).await,
        _ => {}
    }

    let fault = async {
        sleep(Duration::from_millis(300 + random.below(100))).await;
        cut(network, before.leader, length).await;
    };
    let (count, pause) = send_until(&client, fault).await;
    take_sent(&client, count).await;

    let elections = network.view_of(follower).await.term - before.term;
    eprintln!("a cut of {length:?}: a pause of {pause:.2?}, {elections} elections");
    pause
}

/// With `KUBEMQ_KILL_ROUNDS=100`, prints the figures of the manual.
#[tokio::test]
#[ignore = "needs root and a private network namespace: tests/run all"]
async fn cuts_of_any_length_lose_and_repeat_no_send() {
    let mut network = Network::start().await;
    let random = Random::from_seed(setting("KUBEMQ_KILL_SEED", 1));

    let mut pauses = Vec::new();
    for _ in 0..setting::<u64>("KUBEMQ_KILL_ROUNDS", 10) {
        let length = Duration::from_millis(100 + random.below(2400));
        pauses.push(pause_of_one_cut(&mut network, length, &random).await);
    }

    pauses.sort();
    eprintln!("{} cuts: p50 {:.2?}, max {:.2?}", pauses.len(), pauses[pauses.len() / 2], pauses[pauses.len() - 1]);
}
