//! The one rule for when a node sends its clients away.
//!
//! Load alone must never take all nodes out of service. So lag and slow reads count only while another node is healthy,
//! and time is counted in checks, of which a process that gets no CPU makes none.

use std::time::Duration;

use kubemq_status::health::ClusterHealth;
use kubemq_status::{Outage, ServiceState};

use super::CHECK_INTERVAL;

/// How long a node without a leader stays ready, and its receives may return empty. It outlasts a failover.
pub const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node keeps its clients while it has no leader or repairs its files.
pub const OUT_OF_SERVICE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node keeps its clients while it catches up with a new leader. At 10 Mbit/s, the largest message takes
/// four minutes to the leader and on to two followers.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(300);
/// The part of these timeouts that grows with the election timeout.
const ELECTION_TIME: Duration = Duration::from_secs(2);
/// How long the leader must keep reporting a follower's lag. The report is outdated when a node has just caught up.
const LAG_CONFIRMATION_TIME: Duration = Duration::from_secs(3);

/// What one health check has found.
pub(super) struct Observation<'a> {
    pub(super) node: u64,
    pub(super) health: &'a ClusterHealth,
    /// Whether the node works with a leader that has a quorum.
    pub(super) has_leader: bool,
    /// Whether it is connected to such a leader, even if it does not work with it yet.
    pub(super) reaches_leader: bool,
    /// Whether the node was removed from its cluster, so that waiting for a leader is futile.
    pub(super) is_removed: bool,
}

/// Tracks for how long each fault has lasted without interruption.
#[derive(Default)]
pub(super) struct ServiceRule {
    /// Whether this process stalled just before the check. It cannot have heard from a leader then.
    pub(super) has_stalled: bool,
    has_had_leader: bool,
    /// The time since the node last worked with a leader.
    failover_for: Duration,
    /// The part of that time in which it was not catching up with a new one.
    leaderless_for: Duration,
    /// Whether the failover has timed out. That holds even if the timeout grows later, as it does on a congested link.
    is_failover_overdue: bool,
    lagging_for: Duration,
    corrupt_for: Duration,
}

impl ServiceRule {
    /// Records one check and returns its conclusion. `stretch` adapts a timeout to the cluster's network.
    pub(super) fn update(&mut self, seen: &Observation<'_>, stretch: impl Fn(Duration) -> Duration) -> ServiceState {
        let Observation { node, health, has_leader, reaches_leader, is_removed } = *seen;
        let own = health.reports.get(&node).cloned().unwrap_or_default();
        let extend = |time: Duration, lasts: bool| if lasts { time + CHECK_INTERVAL } else { Duration::ZERO };

        // A node that lags would make its clients wait for what the other nodes already have.
        let lags = health.leader_report().is_some_and(|leader| leader.lagging.contains(&node));
        let is_catching_up = self.has_had_leader && reaches_leader && !has_leader && !lags;
        if !is_catching_up && (has_leader || !self.has_stalled) {
            self.leaderless_for = extend(self.leaderless_for, !has_leader);
        }

        self.has_had_leader |= has_leader;
        self.failover_for = extend(self.failover_for, !has_leader);
        self.corrupt_for = extend(self.corrupt_for, own.is_corrupt);
        // On a congested link some of the leader's reports time out, which says nothing about the lag.
        if health.leader_report().is_some() {
            let counts = has_leader || !self.lagging_for.is_zero();
            self.lagging_for = extend(self.lagging_for, counts && lags);
        }

        let extra_time = stretch(ELECTION_TIME).saturating_sub(ELECTION_TIME);
        self.is_failover_overdue =
            !has_leader && (self.is_failover_overdue || self.failover_for > FAILOVER_TIMEOUT + extra_time);

        let has_substitute = health.has_healthy_member_besides(node);
        if own.is_disk_stalled || (own.are_reads_stalled && has_substitute) {
            ServiceState::OutOfService(Outage::DiskStalled)
        } else if own.is_disk_full && has_substitute && health.leader != Some(node) {
            ServiceState::OutOfService(Outage::DiskFull)
        } else if self.leaderless_for > OUT_OF_SERVICE_TIMEOUT + extra_time || (is_removed && !has_leader) {
            let is_first_catch_up = !self.has_had_leader && reaches_leader && !is_removed;
            ServiceState::OutOfService(if is_first_catch_up { Outage::CatchingUp } else { Outage::NoLeader })
        } else if self.failover_for > CATCH_UP_TIMEOUT + extra_time {
            ServiceState::OutOfService(Outage::CatchingUp)
        } else if own.lacks_keys_or_policy && has_substitute {
            ServiceState::OutOfService(Outage::NoKeysOrPolicy)
        } else if self.lagging_for > LAG_CONFIRMATION_TIME && has_substitute {
            ServiceState::OutOfService(Outage::Lagging)
        } else if self.corrupt_for > OUT_OF_SERVICE_TIMEOUT && has_substitute {
            ServiceState::OutOfService(Outage::Corrupt)
        } else if has_leader && health.lacks_peer_connection(node) && has_substitute {
            ServiceState::OutOfService(Outage::NoPeerConnection)
        } else if self.leaderless_for > FAILOVER_TIMEOUT + extra_time && !is_catching_up {
            ServiceState::Leaderless
        } else if self.is_failover_overdue {
            ServiceState::CatchingUp
        } else if self.has_had_leader {
            ServiceState::Serving
        } else {
            ServiceState::Starting
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_status::health::HealthReport;

    use super::*;

    /// Returns the health of three nodes, of which node 1 leads.
    fn cluster(report: impl Fn(u64) -> HealthReport) -> ClusterHealth {
        let reports = [1, 2, 3].map(|node| (node, report(node))).into();
        ClusterHealth { leader: Some(1), reports, ..ClusterHealth::default() }
    }

    fn observe(rule: &mut ServiceRule, seen: &Observation<'_>, time: Duration) -> ServiceState {
        for _ in 1..time.as_millis() / CHECK_INTERVAL.as_millis() {
            rule.update(seen, |timeout| timeout);
        }
        rule.update(seen, |timeout| timeout)
    }

    fn after_a_minute(health: &ClusterHealth) -> [ServiceState; 3] {
        let minute = Duration::from_secs(60);
        [1, 2, 3].map(|node| {
            observe(
                &mut ServiceRule::default(),
                &Observation { node, health, has_leader: true, reaches_leader: true, is_removed: false },
                minute,
            )
        })
    }

    #[test]
    fn a_node_without_a_leader_becomes_unready_and_then_goes_out_of_service() {
        let health = &cluster(|_| HealthReport::default());
        let mut rule = ServiceRule::default();
        let mut after = |has_leader, time| {
            observe(
                &mut rule,
                &Observation { node: 2, health, has_leader, reaches_leader: has_leader, is_removed: false },
                time,
            )
        };

        assert_eq!(after(false, CHECK_INTERVAL), ServiceState::Starting);
        for _failover in 0..5 {
            assert_eq!(after(true, CHECK_INTERVAL), ServiceState::Serving);
            assert_eq!(after(false, FAILOVER_TIMEOUT), ServiceState::Serving);
        }

        assert_eq!(after(false, CHECK_INTERVAL), ServiceState::Leaderless);
        assert_eq!(after(false, OUT_OF_SERVICE_TIMEOUT - FAILOVER_TIMEOUT - CHECK_INTERVAL), ServiceState::Leaderless);
        assert_eq!(after(false, CHECK_INTERVAL), ServiceState::OutOfService(Outage::NoLeader));
        assert_eq!(after(true, CHECK_INTERVAL), ServiceState::Serving);
    }

    #[test]
    fn checks_that_follow_a_stall_do_not_take_a_node_out_of_service() {
        let health = &cluster(|_| HealthReport::default());
        let seen =
            |has_leader| Observation { node: 2, health, has_leader, reaches_leader: has_leader, is_removed: false };
        let mut rule = ServiceRule { has_stalled: true, ..ServiceRule::default() };

        observe(&mut rule, &seen(true), CHECK_INTERVAL);
        assert_eq!(observe(&mut rule, &seen(false), 2 * OUT_OF_SERVICE_TIMEOUT), ServiceState::CatchingUp);
    }

    fn after_a_failover(health: &ClusterHealth, election: Duration, catch_up: Duration) -> ServiceState {
        let seen =
            |has_leader, reaches_leader| Observation { node: 2, health, has_leader, reaches_leader, is_removed: false };
        let mut rule = ServiceRule::default();

        observe(&mut rule, &seen(true, true), CHECK_INTERVAL);
        observe(&mut rule, &seen(false, false), election);
        observe(&mut rule, &seen(false, true), catch_up)
    }

    #[test]
    fn a_node_keeps_its_clients_while_it_catches_up_with_a_new_leader() {
        let health = &cluster(|_| HealthReport::default());
        let after = |time| after_a_failover(health, ELECTION_TIME, time - ELECTION_TIME);

        assert_eq!(after(FAILOVER_TIMEOUT), ServiceState::Serving);
        assert_eq!(after(FAILOVER_TIMEOUT + CHECK_INTERVAL), ServiceState::CatchingUp);
        assert_eq!(after(CATCH_UP_TIMEOUT), ServiceState::CatchingUp);
        assert_eq!(after(CATCH_UP_TIMEOUT + CHECK_INTERVAL), ServiceState::OutOfService(Outage::CatchingUp));
    }

    #[test]
    fn a_node_that_lags_or_is_out_of_service_gets_no_time_to_catch_up() {
        let healthy = &cluster(|_| HealthReport::default());
        let lagging = &cluster(|_| HealthReport { lagging: vec![2], ..HealthReport::default() });
        let out = ServiceState::OutOfService(Outage::NoLeader);

        assert_eq!(after_a_failover(lagging, CHECK_INTERVAL, OUT_OF_SERVICE_TIMEOUT), out);
        assert_eq!(after_a_failover(healthy, OUT_OF_SERVICE_TIMEOUT + CHECK_INTERVAL, CHECK_INTERVAL), out);
    }

    #[test]
    fn a_node_that_catches_up_after_its_start_does_not_report_a_missing_leader() {
        let health = &cluster(|_| HealthReport::default());
        let seen = Observation { node: 2, health, has_leader: false, reaches_leader: true, is_removed: false };

        let state = observe(&mut ServiceRule::default(), &seen, OUT_OF_SERVICE_TIMEOUT + CHECK_INTERVAL);
        assert_eq!(state, ServiceState::OutOfService(Outage::CatchingUp));
    }

    #[test]
    fn a_node_does_not_become_ready_again_because_its_timeouts_grow() {
        let health = &cluster(|_| HealthReport::default());
        let seen = |has_leader| Observation { node: 2, health, has_leader, reaches_leader: true, is_removed: false };
        let mut rule = ServiceRule::default();

        observe(&mut rule, &seen(true), CHECK_INTERVAL);
        observe(&mut rule, &seen(false), FAILOVER_TIMEOUT + CHECK_INTERVAL);

        assert_eq!(rule.update(&seen(false), |timeout| timeout * 4), ServiceState::CatchingUp);
    }

    #[test]
    fn a_removed_node_is_out_of_service_from_the_first_check_until_it_has_a_leader() {
        let health = &cluster(|_| HealthReport::default());
        let seen =
            |has_leader| Observation { node: 2, health, has_leader, reaches_leader: has_leader, is_removed: true };
        let mut rule = ServiceRule::default();

        assert_eq!(observe(&mut rule, &seen(false), CHECK_INTERVAL), ServiceState::OutOfService(Outage::NoLeader));
        assert_eq!(observe(&mut rule, &seen(true), CHECK_INTERVAL), ServiceState::Serving);
    }

    #[test]
    fn a_long_election_timeout_adds_only_the_time_of_an_election() {
        let health = &cluster(|_| HealthReport::default());
        let seen = Observation { node: 2, health, has_leader: false, reaches_leader: false, is_removed: false };
        let mut rule = ServiceRule::default();

        let is_out = |_: &u32| matches!(rule.update(&seen, |timeout| timeout * 20), ServiceState::OutOfService(_));

        assert_eq!((0..1000).find(is_out).map(|checks| CHECK_INTERVAL * checks), Some(Duration::from_secs(48)));
    }

    #[test]
    fn no_combination_of_lag_and_slow_reads_takes_all_nodes_out_of_service() {
        for lagging in [vec![], vec![2], vec![3], vec![2, 3]] {
            for slow_nodes in 0..8 {
                let health = cluster(|node| HealthReport {
                    are_reads_stalled: slow_nodes >> (node - 1) & 1 == 1,
                    lagging: if node == 1 { lagging.clone() } else { Vec::new() },
                    ..HealthReport::default()
                });
                assert!(after_a_minute(&health).contains(&ServiceState::Serving), "{health:?}");
            }
        }
    }

    #[test]
    fn only_the_nodes_with_a_fault_go_out_of_service() {
        let health = cluster(|node| HealthReport {
            lagging: if node == 1 { vec![2] } else { Vec::new() },
            is_corrupt: node == 3,
            ..HealthReport::default()
        });

        let expected = [
            ServiceState::Serving,
            ServiceState::OutOfService(Outage::Lagging),
            ServiceState::OutOfService(Outage::Corrupt),
        ];
        assert_eq!(after_a_minute(&health), expected);
    }

    #[test]
    fn a_full_follower_sends_its_clients_away_while_another_node_is_healthy() {
        let with_full = |full: &[u64]| {
            cluster(|node| HealthReport { is_disk_full: full.contains(&node), ..HealthReport::default() })
        };
        let out = ServiceState::OutOfService(Outage::DiskFull);

        assert_eq!(after_a_minute(&with_full(&[1, 2])), [ServiceState::Serving, out, ServiceState::Serving]);
        assert_eq!(after_a_minute(&with_full(&[1, 2, 3])), [ServiceState::Serving; 3]);
    }

    #[test]
    fn a_node_that_has_just_caught_up_ignores_an_outdated_report_of_its_lag() {
        let health = &cluster(|_| HealthReport { lagging: vec![2], ..HealthReport::default() });
        let mut rule = ServiceRule::default();
        observe(
            &mut rule,
            &Observation { node: 2, health, has_leader: false, reaches_leader: false, is_removed: false },
            Duration::from_secs(60),
        );

        let caught_up = Observation { node: 2, health, has_leader: true, reaches_leader: true, is_removed: false };
        assert_eq!(observe(&mut rule, &caught_up, LAG_CONFIRMATION_TIME), ServiceState::Serving);
    }
}
