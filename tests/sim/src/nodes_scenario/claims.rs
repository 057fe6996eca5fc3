//! Scripted tests of who holds a message while a node is disconnected from its leader, and after it reconnects.

use std::future::poll_fn;
use std::time::Duration;

use futures_util::join;
use kubemq_formats::{Message, Subscriber};
use kubemq_gateway::Error;
use kubemq_gateway::receive::Take;
use kubemq_proto::subscribe::Position;
use kubemq_replica::Unavailable;

use super::clients::CLIENT;
use super::scripted::{get_after_ack, next_leader, scripted, send, take};
use super::{CHANNELS, Running, Scenario};
use crate::cluster::KillMode;

const MINUTE: Duration = Duration::from_secs(60);

impl Scenario {
    /// Returns how many messages `node` knows to be in flight.
    fn in_flight(&self, node: usize) -> usize {
        self.cluster.running(node).unwrap().node.gateway().state().view(|view| view.in_flight().0)
    }

    pub(super) async fn transfer_leader(&self, from: usize, to: usize) {
        let transfer =
            move |running: Running| async move { running.node.raft().step_down(Some(to as u64)).await.is_ok() };
        assert_eq!(self.cluster.call(from, MINUTE, transfer).await, Some(true));
    }

    /// Transfers leadership, while `slow` neither sends nor receives for `time` from the start of the election.
    async fn transfer_with_slow_node(&self, from: usize, to: usize, slow: usize, time: Duration) {
        let world = self.cluster.world();
        let term = || self.cluster.statuses()[&to].term;
        let old_term = term();
        let delay = async {
            while term() == old_term {
                world.sleep(Duration::from_micros(20)).await;
            }
            world.freeze(slow);
            world.sleep(time).await;
            world.thaw(slow);
        };
        join!(self.transfer_leader(from, to), delay);
    }

    fn followers(&self, leader: usize) -> [usize; 2] {
        let others: Vec<usize> = self.cluster.nodes().into_iter().filter(|node| *node != leader).collect();
        others.try_into().unwrap()
    }
}

/// Polls for two messages for 200 ms and holds what it receives for `time`. Returns how many it received.
async fn hold(running: Running, time: Duration) -> usize {
    let session = running.node.session();
    let taken = session.receiver().take(Take::new(CHANNELS[0], 2, session.after(Duration::from_millis(200)))).await;
    let held = match taken {
        // A node that has missed the latest settlements cannot tell that the queue is empty.
        Err(Error::Unavailable(Unavailable::Undelivered)) => return 0,
        taken => taken.unwrap(),
    };

    running.runtime.clock.sleep(time).await;
    held.deliveries.len()
}

/// While such a message is claimed, later messages would overtake it.
#[test]
fn deposed_leader_does_not_claim_undelivered_messages() {
    scripted(|scenario, old| async move {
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
        assert_eq!(claimed, 1, "only the first message, whose ack is pending, is claimed");
        assert_eq!(received, Some(1), "the waiting Get is served by the new leader");
        Ok(())
    });
}

#[test]
fn stalled_follower_does_not_deliver_reservations_of_an_earlier_leader() {
    scripted(|scenario, old| async move {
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
        let (received, ()) = join!(cluster.call(sleeper, MINUTE, |running| hold(running, Duration::ZERO)), meanwhile);
        assert_eq!(received, Some(0));
        Ok(())
    });
}

#[test]
fn late_response_from_old_leader_releases_nothing_at_new_leader() {
    scripted(|scenario, old| async move {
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
    });
}

/// The partitions end at about the time when the leader gives up on the node. Heartbeats resume before the link is
/// reopened.
#[test]
fn node_that_responds_again_keeps_its_claims() {
    for millis in (200..5_500).step_by(50) {
        scripted(move |scenario, leader| async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            let [follower, _] = scenario.followers(leader);
            send(&scenario, leader).await?;
            let meanwhile = async {
                world.sleep(Duration::from_secs(1)).await;
                scenario.isolate(follower);
                // A link breaks only if a frame is in flight, and then within seconds.
                let request = cluster.call(follower, Duration::from_secs(1), |running| take(running, Duration::ZERO));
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
        });
    }
}

#[test]
fn message_held_on_both_sides_of_a_partition_is_ready_once_both_release_it() {
    scripted(|scenario, old| async move {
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
    });
}

/// The follower learns that its link leads to a dead process only when the next incarnation connects to it.
#[test]
fn held_message_is_claimed_at_a_leader_that_recently_lost_power() {
    for millis in (3_300..4_500).step_by(100) {
        scripted(move |scenario, old| async move {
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
        });
    }
}

/// Until its vote is on disk, the node neither knows the new leader nor responds to its Raft requests.
#[test]
fn new_leader_waits_for_the_claims_of_a_node_with_a_slow_disk() {
    for (is_old_leader, millis) in [(true, 400), (true, 900), (false, 400), (false, 900)] {
        scripted(move |scenario, old| async move {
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
        });
    }
}

/// Whether the slow node is the old leader, and for how many milliseconds it does not respond.
const SLOW_NODES: [(bool, u64); 4] = [(true, 300), (true, 700), (false, 300), (false, 700)];

#[test]
fn new_leader_waits_for_the_claims_of_a_node_that_responds_late() {
    for (is_old_leader, millis) in SLOW_NODES {
        scripted(move |scenario, old| async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            let [follower, new] = scenario.followers(old);
            let slow = if is_old_leader { old } else { follower };
            send(&scenario, old).await?;
            let meanwhile = async {
                // The link between two followers has been idle for longer than a new leader waits.
                world.sleep(Duration::from_secs(3)).await;
                let second = cluster.call(new, MINUTE, |running| take(running, Duration::from_secs(3)));
                join!(scenario.transfer_with_slow_node(old, new, slow, Duration::from_millis(millis)), second).1
            };
            let first = cluster.call(slow, MINUTE, |running| hold(running, Duration::from_secs(8)));
            assert_eq!(join!(first, meanwhile), (Some(1), Some(0)), "node {slow} was {millis} ms late");
            assert_eq!(cluster.leader(), Some(new));
            Ok(())
        });
    }
}

const EVENTS_CHANNEL: &str = "events";

/// Stores an event. A waiting member has it when this returns, but its group's offset is not saved yet.
async fn store_event(scenario: &Scenario, node: usize) {
    let event =
        Message { client: CLIENT.into(), channel: EVENTS_CHANNEL.into(), body: "x".into(), ..Message::default() };
    let store = |running: Running| async move { running.node.session().events().store_event(event).await };
    scenario.cluster.call(node, MINUTE, store).await.unwrap().unwrap().result.unwrap();
    scenario.cluster.world().sleep(Duration::from_millis(20)).await;
}

/// Reads stored events as a member of a group for `time`. Returns how many it received.
async fn read_as_member(running: Running, client: &str, time: Duration) -> usize {
    let session = running.node.session();
    let subscriber = Subscriber { client: client.to_owned(), channel: EVENTS_CHANNEL.into(), group: "group".into() };
    let mut subscription = session.stored_events().subscribe_stored(&subscriber, Position::First).await.unwrap();
    let (deadline, mut received) = (session.after(time), 0);
    while let Ok(event) = running.runtime.clock.timeout_at(deadline, poll_fn(|cx| subscription.poll_next(cx))).await {
        event.unwrap();
        received += 1;
    }
    received
}

#[test]
fn group_does_not_receive_again_what_a_member_has_at_a_node_that_responds_late() {
    for (is_old_leader, millis) in SLOW_NODES {
        scripted(move |scenario, old| async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            let [follower, new] = scenario.followers(old);
            let slow = if is_old_leader { old } else { follower };
            let meanwhile = async {
                world.sleep(Duration::from_secs(3)).await;
                store_event(&scenario, old).await;
                let second = cluster.call(new, MINUTE, |running| read_as_member(running, "b", Duration::from_secs(3)));
                join!(scenario.transfer_with_slow_node(old, new, slow, Duration::from_millis(millis)), second).1
            };
            let first = cluster.call(slow, MINUTE, |running| read_as_member(running, "a", Duration::from_secs(8)));
            assert_eq!(join!(first, meanwhile), (Some(1), Some(0)), "node {slow} was {millis} ms late");
            Ok(())
        });
    }
}

/// A node claims first, and its members rejoin only once it has caught up with the new leader.
#[test]
fn claimed_events_stay_reserved_when_the_only_other_member_leaves() {
    scripted(|scenario, old| async move {
        let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
        let [_, new] = scenario.followers(old);
        let read_briefly = |client: &'static str| {
            cluster.call(new, MINUTE, move |running| read_as_member(running, client, Duration::from_millis(50)))
        };
        let others = async {
            let mut leading = cluster.running(new).unwrap().node.gateway().leadership().leading();
            leading.wait_for(|leading| *leading).await.unwrap();
            // The old leader was the last to claim.
            world.freeze(old);
            let received = (read_briefly("b").await, read_briefly("c").await);
            world.thaw(old);
            received
        };
        let meanwhile = async {
            world.sleep(Duration::from_secs(3)).await;
            store_event(&scenario, old).await;
            join!(scenario.transfer_with_slow_node(old, new, old, Duration::from_millis(100)), others).1
        };
        let first = cluster.call(old, MINUTE, |running| read_as_member(running, "a", Duration::from_secs(6)));
        assert_eq!(join!(first, meanwhile), (Some(1), (Some(0), Some(0))));
        Ok(())
    });
}

/// The links of a machine that lost power stay open, but its silence began an election timeout ago.
#[test]
fn new_leader_does_not_wait_long_for_the_claims_of_a_leader_that_lost_power() {
    for millis in (2_000..2_200).step_by(40) {
        scripted(move |scenario, old| async move {
            let (cluster, world) = (&scenario.cluster, scenario.cluster.world());
            world.sleep(Duration::from_millis(millis)).await;
            assert!(cluster.kill(old, None, KillMode::PowerLoss, true));
            let new = next_leader(&scenario, old).await;
            let mut leading = cluster.running(new).unwrap().node.gateway().leadership().leading();
            let elected = world.now();
            leading.wait_for(|leading| *leading).await.unwrap();
            let waited = Duration::from_nanos(world.now() - elected);
            assert!(waited < Duration::from_millis(320), "{waited:?}");
            Ok(())
        });
    }
}
