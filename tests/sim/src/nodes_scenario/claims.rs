//! Scripted tests of who holds a message while a node is disconnected from its leader, and after it reconnects.

use std::time::Duration;

use futures_util::join;
use kubemq_node::session::Take;

use super::scripted::{get_after_ack, next_leader, scripted, send, take};
use super::{CHANNELS, Running, Scenario};
use crate::cluster::KillMode;

const MINUTE: Duration = Duration::from_secs(60);

impl Scenario {
    /// Returns how many messages `node` knows to be in flight.
    fn in_flight(&self, node: usize) -> usize {
        self.cluster.running(node).unwrap().node.replica().dispatcher().view(|view| view.in_flight().0)
    }

    pub(super) async fn transfer_leader(&self, from: usize, to: usize) {
        let transfer =
            move |running: Running| async move { running.node.raft().step_down(Some(to as u64)).await.is_ok() };
        assert_eq!(self.cluster.call(from, MINUTE, transfer).await, Some(true));
    }

    fn followers(&self, leader: usize) -> [usize; 2] {
        let others: Vec<usize> = self.cluster.nodes().into_iter().filter(|node| *node != leader).collect();
        others.try_into().unwrap()
    }
}

/// Polls for two messages for 200 ms and holds what it receives for `time`. Returns how many it received.
async fn hold(running: Running, time: Duration) -> usize {
    let session = running.node.session();
    let held = session.take(Take::new(CHANNELS[0], 2, session.after(Duration::from_millis(200)))).await.unwrap();
    running.runtime.clock.sleep(time).await;
    held.deliveries.len()
}

/// While such a message is claimed, later messages would overtake it.
#[test]
fn deposed_leader_does_not_claim_undelivered_messages() {
    let failure = scripted(|scenario, old| {
        Box::pin(async move {
            send(&scenario, old).await?;
            send(&scenario, old).await?;
            let watching = async {
                let new = next_leader(&scenario, old).await;
                scenario.cluster.world().sleep(Duration::from_secs(1)).await;
                scenario.cluster.network().heal();
                let mut max_in_flight = 0;
                for _ in 0..30_000 {
                    max_in_flight = scenario.in_flight(new).max(max_in_flight);
                    scenario.cluster.world().sleep(Duration::from_micros(100)).await;
                }
                max_in_flight
            };
            let (received, claimed) = join!(scenario.run_client(old, MINUTE, get_after_ack), watching);
            assert_eq!((received, claimed), (Some(0), 1), "only the first message, whose ack is pending, is claimed");
            Ok(())
        })
    });
    assert_eq!(failure, None);
}

#[test]
fn stalled_follower_does_not_deliver_reservations_of_an_earlier_leader() {
    let failure = scripted(|scenario, old| {
        Box::pin(async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            let [sleeper, new] = scenario.followers(old);
            send(&scenario, old).await?;
            let meanwhile = async {
                world.sleep(Duration::from_millis(150)).await;
                assert_eq!(scenario.in_flight(old), 1);
                world.suspend(sleeper);
                cluster.network().partition(new, sleeper);
                scenario.transfer_leader(old, new).await;
                world.sleep(Duration::from_secs(3)).await;
                assert_eq!(cluster.call(new, MINUTE, |running| take(running, Duration::from_secs(5))).await, Some(1));
                world.thaw(sleeper);
            };
            let (received, ()) =
                join!(cluster.call(sleeper, MINUTE, |running| hold(running, Duration::ZERO)), meanwhile);
            assert_eq!(received, Some(0));
            Ok(())
        })
    });
    assert_eq!(failure, None);
}

#[test]
fn late_response_from_old_leader_releases_nothing_at_new_leader() {
    let failure = scripted(|scenario, old| {
        Box::pin(async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            let [follower, new] = scenario.followers(old);
            world.sleep(Duration::from_secs(1)).await;
            let poll = async |after: u64| {
                world.sleep(Duration::from_millis(after)).await;
                cluster.call(follower, MINUTE, |running| hold(running, Duration::from_secs(1))).await
            };
            // The first poll ends during the partition and waits for the old leader's final response.
            let meanwhile = async {
                world.sleep(Duration::from_millis(180)).await;
                cluster.network().partition(old, follower);
                send(&scenario, old).await.unwrap();
                world.sleep(Duration::from_millis(30)).await;
                scenario.transfer_leader(old, new).await;
                world.sleep(Duration::from_millis(100)).await;
                cluster.network().heal();
            };
            assert_eq!(join!(poll(0), poll(280), meanwhile), (Some(0), Some(1), ()));
            Ok(())
        })
    });
    assert_eq!(failure, None);
}

/// The partitions end at about the time when the leader gives up on the node. Heartbeats resume before the link is
/// reopened.
#[test]
fn node_that_responds_again_keeps_its_claims() {
    for millis in (200..5_500).step_by(50) {
        let failure = scripted(move |scenario, leader| {
            Box::pin(async move {
                let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
                let [follower, _] = scenario.followers(leader);
                send(&scenario, leader).await?;
                let meanwhile = async {
                    world.sleep(Duration::from_secs(1)).await;
                    scenario.isolate(follower);
                    // A link breaks only if a frame is in flight, and then within seconds.
                    let request =
                        cluster.call(follower, Duration::from_secs(1), |running| take(running, Duration::ZERO));
                    join!(request, world.sleep(Duration::from_millis(millis)));
                    cluster.network().heal();
                    let running = cluster.running(leader).unwrap();
                    while !running.node.raft().responded_within(follower as u64, Duration::from_secs(1)) {
                        world.sleep(Duration::from_millis(1)).await;
                    }
                    let held = scenario.in_flight(leader);
                    let taken = cluster.call(leader, MINUTE, |running| take(running, Duration::from_secs(3))).await;
                    assert!(held == 0 || taken == Some(0), "after a partition of {millis} ms");
                };
                let holding = cluster.call(follower, MINUTE, |running| hold(running, Duration::from_secs(20)));
                assert_eq!(join!(holding, meanwhile).0, Some(1));
                Ok(())
            })
        });
        assert_eq!(failure, None);
    }
}

#[test]
fn message_held_on_both_sides_of_a_partition_is_ready_once_both_release_it() {
    let failure = scripted(|scenario, old| {
        Box::pin(async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            send(&scenario, old).await?;
            let meanwhile = async {
                world.sleep(Duration::from_secs(1)).await;
                scenario.isolate(old);
                let new = next_leader(&scenario, old).await;
                world.sleep(Duration::from_secs(2)).await;
                let healing = async {
                    world.sleep(Duration::from_secs(1)).await;
                    cluster.network().heal();
                };
                let second = cluster.call(new, MINUTE, |running| hold(running, Duration::from_secs(10)));
                assert_eq!(join!(second, healing).0, Some(1));
                cluster.call(new, MINUTE, |running| hold(running, Duration::ZERO)).await
            };
            let first = cluster.call(old, MINUTE, |running| hold(running, Duration::from_secs(30)));
            assert_eq!(join!(first, meanwhile), (Some(1), Some(0)));
            assert_eq!(cluster.call(old, MINUTE, |running| take(running, Duration::from_secs(1))).await, Some(1));
            Ok(())
        })
    });
    assert_eq!(failure, None);
}

/// The follower learns that its link leads to a dead process only when the next incarnation connects to it.
#[test]
fn held_message_is_claimed_at_a_leader_that_recently_lost_power() {
    for millis in (3_300..4_500).step_by(100) {
        let failure = scripted(move |scenario, old| {
            Box::pin(async move {
                let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
                let [follower, new] = scenario.followers(old);
                send(&scenario, old).await?;
                let meanwhile = async {
                    world.sleep(Duration::from_secs(1)).await;
                    assert!(cluster.kill(new, None, KillMode::PowerLoss, true));
                    cluster.start(new);
                    world.sleep(Duration::from_millis(millis)).await;
                    scenario.transfer_leader(old, new).await;
                    cluster.call(new, MINUTE, |running| take(running, Duration::from_secs(5))).await
                };
                let holding = cluster.call(follower, MINUTE, |running| hold(running, Duration::from_secs(20)));
                assert_eq!(join!(holding, meanwhile), (Some(1), Some(0)), "after {millis} ms");
                Ok(())
            })
        });
        assert_eq!(failure, None);
    }
}

/// Until its vote is on disk, the node neither knows the new leader nor responds to its Raft requests.
#[test]
fn new_leader_waits_for_the_claims_of_a_node_with_a_slow_disk() {
    for (is_old_leader, millis) in [(true, 400), (true, 900), (false, 400), (false, 900)] {
        let failure = scripted(move |scenario, old| {
            Box::pin(async move {
                let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
                let [follower, new] = scenario.followers(old);
                let slow = if is_old_leader { old } else { follower };
                send(&scenario, old).await?;
                let meanwhile = async {
                    world.sleep(Duration::from_secs(1)).await;
                    cluster.set_disk(slow, |faults| faults.next_stall = Some(Duration::from_millis(millis)));
                    let second = cluster.call(new, MINUTE, |running| take(running, Duration::from_secs(3)));
                    join!(scenario.transfer_leader(old, new), second).1
                };
                let first = cluster.call(slow, MINUTE, |running| hold(running, Duration::from_secs(6)));
                assert_eq!(join!(first, meanwhile), (Some(1), Some(0)), "node {slow} stalled for {millis} ms");
                assert_eq!(cluster.leader(), Some(new));
                Ok(())
            })
        });
        assert_eq!(failure, None);
    }
}
