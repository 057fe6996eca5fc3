//! Logs each health problem once, when it begins, and the progress of resyncs.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_raft::Status;
use kubemq_replica::links::Links;
use kubemq_replica::{NodeStatus, Replica};
use kubemq_runtime::{Clock, Instant};
use kubemq_status::health::{ClusterHealth, HealthProblem};
use kubemq_storage::log::Log;

/// The interval between log lines about the progress of a resync.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// What has been logged.
pub(super) struct Warnings {
    clock: Clock,
    log: Log,
    links: Links,
    node_status: NodeStatus,
    problems: BTreeMap<u64, HealthProblem>,
    has_clock_skew: bool,
    certificates: Vec<String>,
    next_progress: Instant,
}

impl Warnings {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            clock: replica.runtime().clock.clone(),
            log: replica.log().clone(),
            links: replica.links().clone(),
            node_status: replica.status(),
            problems: BTreeMap::new(),
            has_clock_skew: false,
            certificates: Vec::new(),
            next_progress: Instant::default(),
        }
    }

    pub(super) fn log_changes(&mut self, health: &ClusterHealth, status: &Status) {
        self.log_problems(health, status);
        self.log_clock_skew(health);
        self.log_certificates();
        self.log_resyncs(health, status);
    }

    /// Logs this node's resync, and on the leader those of all members.
    fn log_resyncs(&mut self, health: &ClusterHealth, status: &Status) {
        let now = self.clock.now();
        if now < self.next_progress {
            return;
        }

        for (member, _) in status.members().filter(|(id, _)| *id == status.node || status.is_leader()) {
            let Some(resync) = health.resync_of(member) else { continue };
            tracing::info!(
                node = self.links.name_of(member),
                messages = resync.messages,
                total_messages = resync.total_messages,
                "a node is resyncing"
            );
            self.next_progress = now + PROGRESS_INTERVAL;
        }
    }

    /// Logs this node's problems, and on the leader those of all members that respond.
    fn log_problems(&mut self, health: &ClusterHealth, status: &Status) {
        let before = std::mem::take(&mut self.problems);
        let is_write_stalled = health.reports.get(&status.node).is_some_and(|own| own.is_disk_stalled);

        for member in health.reports.keys().copied().filter(|id| *id == status.node || status.is_leader()) {
            let problem = health.problem_of(member);
            self.problems.extend(problem.map(|problem| (member, problem)));
            if problem == before.get(&member).copied() {
                continue;
            }
            match problem {
                None => tracing::info!(node = self.links.name_of(member), "a node is healthy again"),
                Some(HealthProblem::DiskStalled) if member == status.node && !is_write_stalled => tracing::error!(
                    seconds = self.log.read_stalled_for().as_secs(),
                    "a read of the log does not return. Check the disk"
                ),
                Some(HealthProblem::DiskStalled) if member == status.node => tracing::error!(
                    seconds = self.log.stalled_for().as_secs(),
                    "a write to the log does not return; this node is not ready until it does. Check the disk"
                ),
                Some(problem) => {
                    tracing::warn!(node = self.links.name_of(member), "a node is not healthy: {problem}")
                }
            }
        }
    }

    fn log_clock_skew(&mut self, health: &ClusterHealth) {
        let skew = health.clock_skew();
        if skew.is_excessive() && !self.has_clock_skew {
            tracing::warn!(
                ahead = self.links.name_of(skew.ahead),
                behind = self.links.name_of(skew.behind),
                seconds = skew.amount.as_secs_f64(),
                "the clocks of two nodes differ, so timestamps and schedules depend on which one leads; synchronize them"
            );
        }
        self.has_clock_skew = skew.is_excessive();
    }

    fn log_certificates(&mut self) {
        let now = self.clock.wall();
        let before = std::mem::take(&mut self.certificates);
        for expiry in self.node_status.certificates().all().iter().filter(|expiry| expiry.needs_renewal(now)) {
            let description = expiry.describe(now);
            if !before.contains(&description) {
                tracing::warn!("{description}; renew it, because new connections fail with an expired certificate");
            }
            self.certificates.push(description);
        }
    }
}
