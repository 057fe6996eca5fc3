//! Leases and elections. `raft/src/elections` says which of these scenarios needs which addition to openraft.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::join;

use super::scripted::{SIZES, failure_of, next_leader, scripted, send, take};
use super::{Running, Scenario};
use crate::cluster::KillMode;
use crate::membership::Change;
use crate::network::NetworkFaults;
use crate::slowness::Slowness;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// Shorter than every timeout that a failover could wait for, and than the heartbeat interval.
const MAX_PAUSE: Duration = Duration::from_millis(45);

impl Scenario {
    /// The first sends of a new cluster wait for its start, which must not count as the pause of a failover.
    async fn wait_until_all_store(&self) -> Result<(), String> {
        for node in self.cluster.nodes() {
            self.expect_progress(&[node]).await?;
        }
        Ok(())
    }

    /// Returns the longest time that a send through one of `nodes` takes around `fault`.
    async fn pause_during(&self, nodes: &[usize], fault: impl Future<Output = ()>) -> Duration {
        let world = self.cluster.world();
        let is_done = &AtomicBool::new(false);
        let sender = |node: usize| async move {
            let mut pause = 0;
            while !is_done.load(Ordering::Relaxed) {
                let started_at = world.now();
                assert!(self.try_store(node, "pause", 10, MINUTE).await);
                pause = pause.max(world.now() - started_at);
            }
            Duration::from_nanos(pause)
        };
        let script = async {
            world.sleep(Duration::from_millis(10)).await;
            fault.await;
            world.sleep(Duration::from_millis(15)).await;
            is_done.store(true, Ordering::Relaxed);
        };

        let (pauses, ()) = join!(join_all(nodes.repeat(2).into_iter().map(sender)), script);
        pauses.into_iter().max().unwrap_or_default()
    }

    /// Checks that `node` is the confirmed leader throughout the next ten seconds.
    async fn expect_unbroken_lease(&self, node: usize) {
        for step in 0..1000 {
            let is_confirmed = self.cluster.inspect(node, |running| running.node.raft().is_confirmed_leader());
            assert_eq!(is_confirmed, Some(true), "after {step}0 ms");
            self.cluster.world().sleep(Duration::from_millis(10)).await;
        }
    }
}

#[test]
fn no_timeout_delays_the_successor_of_a_dead_leader() {
    scripted(|scenario, _| async move {
        let cluster = &scenario.cluster;
        scenario.wait_until_all_store().await?;

        let mut pauses = Vec::new();
        for _ in 0..10 {
            let leader = scenario.leader().await?;
            let kill = async { assert!(cluster.kill(leader, None, KillMode::Crash, false)) };
            pauses.push(scenario.pause_during(&scenario.others(leader), kill).await);
            cluster.start(leader);
            scenario.expect_progress(&[leader]).await?;
        }

        assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE), "{pauses:.0?}");
        Ok(())
    });
}

#[test]
fn no_timeout_delays_a_chosen_successor() {
    scripted(|scenario, _| async move {
        scenario.wait_until_all_store().await?;

        let mut pauses = Vec::new();
        for round in 0..10 {
            let leader = scenario.leader().await?;
            let transfer = scenario.transfer_leader(leader, scenario.others(leader)[round % 2]);
            pauses.push(scenario.pause_during(&scenario.cluster.nodes(), transfer).await);
        }

        assert!(pauses.iter().all(|pause| *pause < MAX_PAUSE), "{pauses:.0?}");
        Ok(())
    });
}

#[test]
fn slow_disks_need_one_election_and_no_longer_lease() {
    scripted(|scenario, _| async move {
        let cluster = &scenario.cluster;
        for is_silent in [false, true, true] {
            let old = scenario.leader().await?;
            let term = scenario.term();
            Slowness { flush: Slowness::WORST.flush, ..Slowness::default() }.apply(cluster);

            cluster.kill(old, None, KillMode::Crash, is_silent);
            let new = next_leader(&scenario, old).await;
            cluster.world().sleep(SECOND).await;
            assert_eq!(cluster.inspect(new, |running| running.node.raft().stretch(SECOND)), Some(SECOND));

            scenario.expect_progress(&scenario.others(old)).await?;
            assert_eq!(scenario.term(), term.map(|term| term + 1));

            Slowness::default().apply(cluster);
            cluster.start(old);
        }
        Ok(())
    });
}

#[test]
fn a_candidate_waits_for_a_voter_with_a_slow_disk() {
    scripted(|scenario, old| async move {
        let others = scenario.others(old);
        let term = scenario.term();
        scenario.cluster.set_disk(others[0], |faults| faults.flush = Slowness::WORST.flush);

        scenario.cluster.kill(old, None, KillMode::Crash, false);
        scenario.expect_progress(&others).await?;
        assert_eq!(scenario.term(), term.map(|term| term + 1));
        Ok(())
    });
}

#[test]
fn a_winner_with_a_slow_disk_is_not_replaced_while_it_saves_its_vote() {
    scripted(|scenario, old| async move {
        let new = scenario.others(old)[0];
        scenario.cluster.set_disk(new, |faults| faults.flush = Duration::from_millis(1200));

        scenario.transfer_leader(old, new).await;
        scenario.expect_progress(&[old]).await?;
        assert_eq!(scenario.cluster.leader(), Some(new));
        Ok(())
    });
}

#[test]
fn a_leader_with_the_longest_log_is_elected_again_after_a_failed_transfer() {
    scripted(|scenario, leader| async move {
        let cluster = &scenario.cluster;
        let others = scenario.others(leader);
        send(&scenario, leader).await?;
        cluster.world().sleep(SECOND).await;

        cluster.stop(others[0]);
        scenario.isolate(others[1]);
        assert!(!scenario.try_store(leader, "ahead", 10, SECOND / 10).await);
        // The connection that carries this entry must break before the network heals.
        cluster.world().sleep(15 * SECOND).await;
        assert!(cluster.statuses()[&leader].last > cluster.statuses()[&others[1]].last);

        let transfer = |running: Running| async move { running.node.raft().step_down(None).await.is_ok() };
        let heal = async {
            cluster.world().sleep(6 * SECOND).await;
            cluster.network().heal();
        };
        let (has_moved, ()) = join!(cluster.call(leader, 10 * SECOND, transfer), heal);

        scenario.expect_progress(&[leader, others[1]]).await?;
        assert_eq!(cluster.leader(), Some(leader));
        assert_eq!(has_moved, Some(false), "the transfer ends with the election");
        Ok(())
    });
}

#[test]
fn a_leader_that_resigns_while_it_is_cut_off_does_not_depose_its_successor() {
    scripted(|scenario, old| async move {
        let cluster = &scenario.cluster;
        scenario.isolate(old);
        let transfer = |running: Running| async move { running.node.raft().step_down(None).await.is_ok() };
        assert_eq!(cluster.call(old, MINUTE, transfer).await, Some(false));
        assert!(!cluster.statuses()[&old].is_leader());

        let successor = cluster.leader_with_lease();
        cluster.network().heal();
        cluster.wait_until_converged().await?;
        assert_eq!(cluster.leader_with_lease(), successor);
        Ok(())
    });
}

#[test]
fn lost_heartbeats_do_not_interrupt_the_lease() {
    scripted(|scenario, leader| async move {
        scenario.cluster.network().set_faults(NetworkFaults { lost: 50, ..NetworkFaults::NONE });
        scenario.expect_unbroken_lease(leader).await;
        Ok(())
    });
}

#[test]
fn the_lease_grows_with_the_round_trip() {
    scripted(|scenario, leader| async move {
        Slowness { round_trip: Duration::from_millis(600), ..Slowness::default() }.apply(&scenario.cluster);
        scenario.cluster.world().sleep(2 * SECOND).await;

        scenario.expect_unbroken_lease(leader).await;
        send(&scenario, leader).await
    });
}

#[test]
fn a_brief_stall_does_not_lengthen_the_lease() {
    scripted(|scenario, leader| async move {
        let world = scenario.cluster.world();
        let follower = scenario.others(leader)[0];
        world.sleep(SECOND).await;

        world.freeze(follower);
        world.sleep(Duration::from_millis(450)).await;
        world.thaw(follower);
        world.sleep(Duration::from_millis(300)).await;

        for node in [leader, follower] {
            assert_eq!(scenario.cluster.inspect(node, |running| running.node.raft().stretch(SECOND)), Some(SECOND));
        }
        Ok(())
    });
}

#[test]
fn a_leader_behind_a_rejecting_firewall_delivers_no_settled_message() {
    scripted(|scenario, _| async move {
        let cluster = &scenario.cluster;
        for round in 0..10 {
            let old = scenario.leader().await?;
            let others = scenario.others(old);
            send(&scenario, old).await?;
            cluster.world().sleep(SECOND + Duration::from_millis(20) * round).await;

            for other in &others {
                cluster.network().reject(old, *other);
                cluster.network().reject(*other, old);
            }
            // The followers notice first, because they have clients.
            join_all(others.iter().map(|node| scenario.try_store(*node, "other", 10, MINUTE))).await;

            let poll = |running: Running| take(running, Duration::from_millis(100));
            while cluster.call(others[0], MINUTE, poll).await != Some(1) {}
            assert_eq!(cluster.call(old, MINUTE, poll).await, Some(0), "round {round}");
            cluster.network().heal();
            scenario.expect_progress(&[old]).await?;
        }
        Ok(())
    });
}

#[test]
fn a_rejecting_firewall_is_no_exit_of_a_leader_that_had_no_link() {
    let failure = failure_of(10 * MINUTE, SIZES, |scenario, _| async move {
        let cluster = &scenario.cluster;
        let network = cluster.network();
        for round in 0..40 {
            let old = scenario.leader().await?;
            let others = scenario.others(old);

            // The leader's links break, and its next attempt to open them hangs beyond the end of the partition.
            network.partition(others[0], old);
            cluster.world().sleep(5 * SECOND + Duration::from_millis(37) * round).await;
            network.heal();
            cluster.world().sleep(SECOND / 4).await;

            // The pings that wait for the end of this partition are all reset together.
            scenario.isolate(old);
            cluster.world().sleep(SECOND / 5).await;
            for other in &others {
                network.reject(old, *other);
                network.reject(*other, old);
            }
            // The simulation checks at every instant that there is only one confirmed leader.
            join_all(others.iter().map(|node| scenario.try_store(*node, "other", 10, MINUTE))).await;

            network.heal();
            cluster.wait_until_converged().await?;
            cluster.world().sleep(2 * SECOND).await;
        }
        Ok(())
    });
    assert_eq!(failure, None);
}

#[test]
fn three_of_five_replace_a_leader_that_reaches_only_one_of_them() {
    scripted(|scenario, _| async move {
        let cluster = &scenario.cluster;
        for _ in 0..2 {
            cluster.change_membership(Change::Grow);
            cluster.wait_for_membership().await?;
        }
        cluster.wait_until_converged().await?;

        let old = scenario.leader().await?;
        let mut majority = scenario.others(old);
        cluster.stop(majority.remove(0));
        for node in &majority[1..] {
            cluster.network().partition(old, *node);
            cluster.network().partition(*node, old);
        }

        let pause = scenario.pause_during(&majority, async {}).await;
        assert!(pause < 5 * SECOND, "{pause:?}");
        Ok(())
    });
}

#[test]
fn a_leader_resumes_as_soon_as_its_quorum_is_back() {
    scripted(|scenario, leader| async move {
        let world = scenario.cluster.world();
        let others = scenario.others(leader);
        let term = scenario.term();
        scenario.cluster.stop(others[0]);

        for seconds in [3, 5, 7] {
            // With its longer log, only the leader could win an election.
            scenario.isolate(others[1]);
            assert!(!scenario.try_store(leader, "ahead", 10, SECOND / 10).await);
            world.sleep(seconds * SECOND).await;
            scenario.cluster.network().heal();

            world.sleep(SECOND / 4).await;
            assert_eq!(scenario.cluster.leader_with_lease(), term.map(|term| (leader, term)), "{seconds} s");
        }
        Ok(())
    });
}

#[test]
fn writes_resume_after_days_without_a_quorum() {
    const OUTAGE: Duration = Duration::from_secs(3 * 24 * 3600);
    let failure = failure_of(OUTAGE + 5 * MINUTE, SIZES, |scenario, leader| async move {
        let cluster = &scenario.cluster;
        let world = cluster.world();
        // No entry may be left to replicate, because its acknowledgment would renew openraft's lease.
        send(&scenario, leader).await?;
        world.sleep(Duration::from_millis(250)).await;
        scenario.others(leader).into_iter().for_each(|node| cluster.stop(node));
        world.sleep(4 * SECOND).await;

        // The clock of a frozen node runs on, and its days cost nothing to simulate.
        world.freeze(leader);
        world.sleep(OUTAGE).await;
        world.thaw(leader);
        world.sleep(3 * SECOND).await;

        scenario.others(leader).into_iter().for_each(|node| cluster.resume(node));
        scenario.expect_progress(&cluster.nodes()).await
    });
    assert_eq!(failure, None);
}

#[test]
fn nodes_on_old_copies_do_not_lead_a_term_again() {
    scripted(|scenario, _| async move {
        let cluster = &scenario.cluster;
        let copies: Vec<_> = cluster.nodes().into_iter().map(|node| (node, cluster.copy_disk(node))).collect();

        let mut terms = Vec::new();
        for _ in 0..2 {
            cluster.nodes().into_iter().for_each(|node| cluster.stop(node));
            for (node, copy) in &copies {
                cluster.replace_disk(*node, copy.copy());
                cluster.resume(*node);
            }
            scenario.expect_progress(&cluster.nodes()).await?;
            terms.push(scenario.term());
        }

        assert_ne!(terms[0], terms[1]);
        Ok(())
    });
}
