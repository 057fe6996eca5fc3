//! Whole nodes with default settings on the slowest network and disks that the manual allows.

use std::time::Duration;

use kubemq_gateway::receive::Take;

use super::scripted::{SIZES, TIME_LIMIT, failure_of, scripted};
use super::{CHANNELS, Scenario, Sizes};
use crate::cluster::KillMode;
use crate::slowness::{Slowness, expect_progress};

const MEGABYTE: usize = 1_000_000;
const TEN_MEGABITS: Slowness =
    Slowness { round_trip: Duration::from_millis(100), bits_per_second: Some(10_000_000), flush: Duration::ZERO };
/// Longer than any transfer in these tests.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(200);

impl Scenario {
    async fn store_bytes(&self, node: usize, bytes: usize) -> Result<(), String> {
        let is_stored = self.try_store(node, CHANNELS[0], bytes, TRANSFER_TIMEOUT).await;
        is_stored.then_some(()).ok_or_else(|| format!("node {node} did not store {bytes} bytes"))
    }

    pub(super) async fn expect_progress(&self, nodes: &[usize]) -> Result<(), String> {
        expect_progress(&self.cluster, nodes, |node| self.try_store(node, "progress", 10, Duration::from_secs(30)))
            .await
    }

    pub(super) fn others(&self, node: usize) -> Vec<usize> {
        self.cluster.nodes().into_iter().filter(|other| *other != node).collect()
    }

    pub(super) fn term(&self) -> Option<u64> {
        self.cluster.statuses().values().map(|status| status.term).max()
    }

    /// Waits until `node` has applied what `leader` has applied now. The simulation's time limit ends the wait.
    async fn wait_until_caught_up(&self, node: usize, leader: usize) {
        let applied = |node| self.cluster.statuses().get(&node).and_then(|status| status.applied);
        let goal = applied(leader);
        while applied(node) < goal {
            self.cluster.world().sleep(Duration::from_millis(200)).await;
        }
    }

    /// Returns the megabytes that have been sent between the nodes.
    fn megabytes_sent(&self) -> usize {
        self.cluster.network().bytes_sent() / MEGABYTE
    }
}

#[test]
fn leaders_are_elected_at_a_cold_start_and_after_each_kind_of_loss() {
    let distant = Slowness { flush: Duration::ZERO, ..Slowness::WORST };
    let slow_disks = Slowness { flush: Slowness::WORST.flush, ..Slowness::default() };
    for slowness in [distant, slow_disks, Slowness::WORST] {
        let failure = failure_of(TIME_LIMIT, SIZES, move |scenario, _| async move {
            let cluster = &scenario.cluster;
            slowness.apply(cluster);
            for node in cluster.nodes() {
                cluster.kill(node, None, KillMode::Crash, false);
            }
            cluster.nodes().into_iter().for_each(|node| cluster.start(node));
            scenario.expect_progress(&cluster.nodes()).await?;
            for is_silent in [false, true] {
                let leader = cluster.leader().ok_or("no leader")?;
                cluster.kill(leader, None, KillMode::Crash, is_silent);
                scenario.expect_progress(&scenario.others(leader)).await?;
                cluster.start(leader);
                scenario.expect_progress(&[leader]).await?;
            }
            Ok(())
        });
        assert_eq!(failure, None, "{slowness:?}");
    }
}

#[test]
fn a_slow_leader_keeps_its_term_and_delivers_through_a_follower() {
    scripted(|scenario, leader| async move {
        let term = scenario.term();
        let follower = scenario.others(leader)[0];
        Slowness::WORST.apply(&scenario.cluster);
        for _ in 0..5 {
            scenario.store_bytes(follower, 100).await?;
            let took = scenario.cluster.call(follower, TRANSFER_TIMEOUT, |running| async move {
                let session = running.node.session();
                let take = Take::new(CHANNELS[0], 1, session.after(Duration::from_secs(5)));
                let mut held = session.receiver().take(take).await.ok()?;
                let count = held.unsettled().count();
                held.ack_all().await.ok().map(|_| count)
            });
            assert_eq!(took.await, Some(Some(1)));
        }
        assert_eq!(scenario.term(), term);
        Ok(())
    });
}

#[test]
fn a_large_message_crosses_each_slow_link_once() {
    scripted(|scenario, leader| async move {
        let term = scenario.term();
        let others = scenario.others(leader);
        TEN_MEGABITS.apply(&scenario.cluster);
        // It is forwarded to the leader, and then takes longer than any stall timeout to reach the followers.
        scenario.store_bytes(others[0], 25 * MEGABYTE).await?;
        scenario.store_bytes(others[1], 10).await?;
        assert_eq!((scenario.term(), scenario.megabytes_sent()), (term, 3 * 25));
        scenario.cluster.kill(leader, None, KillMode::Crash, false);
        scenario.expect_progress(&others).await?;
        assert_eq!(scenario.megabytes_sent(), 3 * 25, "the next leader sends nothing that its follower has");
        Ok(())
    });
}

#[test]
fn a_snapshot_with_a_large_message_crosses_a_slow_link_once() {
    let failure = failure_of(TIME_LIMIT, Sizes { keep: 0, ..SIZES }, |scenario, leader| async move {
        let cluster = &scenario.cluster;
        let follower = scenario.others(leader)[0];
        cluster.kill(follower, None, KillMode::Crash, false);
        scenario.store_bytes(leader, 10 * MEGABYTE).await?;
        let snapshot = |running: super::Running| async move { running.node.raft().snapshot().await.is_ok() };
        assert_eq!(cluster.call(leader, TRANSFER_TIMEOUT, snapshot).await, Some(true));
        // The one frame with the message takes 40 s.
        Slowness { bits_per_second: Some(2_000_000), ..TEN_MEGABITS }.apply(cluster);
        let before = scenario.megabytes_sent();
        cluster.start(follower);
        scenario.wait_until_caught_up(follower, leader).await;
        assert!(cluster.network().snapshot_frames() > 0);
        assert_eq!(scenario.megabytes_sent() - before, 10);
        Ok(())
    });
    assert_eq!(failure, None);
}

#[test]
fn a_large_part_is_read_from_another_node_over_a_slow_link() {
    scripted(|scenario, leader| async move {
        scenario.store_bytes(leader, 10 * MEGABYTE).await?;
        let follower = scenario.others(leader)[0];
        scenario.wait_until_caught_up(follower, leader).await;
        // Entries that carry only a timestamp may follow the message.
        let last = scenario.cluster.statuses()[&leader].last.ok_or("an empty log")?;
        Slowness { bits_per_second: Some(4_000_000), ..TEN_MEGABITS }.apply(&scenario.cluster);
        let largest = scenario.cluster.call(follower, TRANSFER_TIMEOUT, move |running| async move {
            let mut largest = 0;
            for entry in last - 2..=last {
                let read = running.node.replica().messages().read_remote_copy(entry, 1).await.ok()?;
                largest = largest.max(read.map_or(0, |part| part.bytes.len()));
            }
            Some(largest / MEGABYTE)
        });
        assert_eq!(largest.await, Some(Some(10)));
        Ok(())
    });
}

#[test]
fn a_follower_that_returns_to_a_new_leader_gets_only_what_it_lacks() {
    scripted(|scenario, old| async move {
        let cluster = &scenario.cluster;
        let others = scenario.others(old);
        for _ in 0..4 {
            scenario.store_bytes(old, MEGABYTE).await?;
        }
        cluster.wait_until_converged().await?;

        cluster.kill(others[0], None, KillMode::Crash, false);
        scenario.store_bytes(old, MEGABYTE).await?;
        scenario.transfer_leader(old, others[1]).await;
        scenario.expect_progress(&[old]).await?;

        let before = scenario.megabytes_sent();
        cluster.start(others[0]);
        cluster.wait_until_converged().await?;
        assert_eq!(scenario.megabytes_sent() - before, 1);
        Ok(())
    });
}
