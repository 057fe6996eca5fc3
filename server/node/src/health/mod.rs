//! Detects a node that runs but does not do its work, and moves leadership and clients away from it.
//!
//! Each node watches its own disk and its connections, the leader also its followers' progress, and all exchange what
//! they see. The conclusions are in [`ClusterHealth`]. Only a fault that lasts for the whole stall timeout counts, so a
//! slow disk or network keeps its leader.
//!
//! The status, the metrics and a leader's decision to hand over all come from those conclusions.

mod lag;
mod peers;
pub(crate) mod service;
mod warnings;

use std::time::Duration;

use kubemq_raft::{Node as Raft, Status};
use kubemq_replica::links::Links;
use kubemq_replica::{Leadership, NodeStatus, Proposer, Replica, STALL_THRESHOLD};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{Clock, Instant, OnFailure, Tasks};
use kubemq_status::health::{ClusterHealth, HealthReport};
use kubemq_status::{Outage, ServiceState};
use kubemq_storage::log::Log;

use self::lag::FollowerLag;
use self::peers::PeerChecks;
use self::service::{Observation, ServiceRule};
use self::warnings::Warnings;
use crate::membership::Membership;

/// The default time for which a disk, a follower or a connection must be stalled before that is reported.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// In how many consecutive checks the disk must be found stalled. One is not enough, because a process that was frozen
/// finds its own write overdue.
const DISK_CHECKS: u32 = 2;
/// In how many consecutive checks another node must be the better leader. Reports lag behind a network that has healed.
const HANDOVER_CHECKS: u32 = 4;
/// How long after a handover a node that still leads tries again.
const HANDOVER_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Checks the health of this node and the other members.
pub(crate) struct Monitor {
    clock: Clock,
    tasks: Tasks,
    raft: Raft,
    log: Log,
    links: Links,
    leadership: SyncArc<Leadership>,
    proposer: Proposer,
    node_status: NodeStatus,
    stall_timeout: Duration,
    peers: PeerChecks,
    lag: FollowerLag,
    warnings: Warnings,
    service: ServiceRule,
    membership: Option<Membership>,
    /// The consecutive checks in which a write was overdue.
    overdue_writes: u32,
    /// The same for a read.
    overdue_reads: u32,
    /// The consecutive checks in which another node would have been the better leader.
    handover_checks: u32,
    handover: Option<Handover>,
}

/// The last attempt to hand over leadership.
struct Handover {
    term: u64,
    started: Instant,
    _task: AbortOnDrop<()>,
}

impl Monitor {
    pub(crate) fn new(replica: &Replica, membership: Option<Membership>, stall_timeout: Duration) -> Self {
        Self {
            peers: PeerChecks::new(replica, membership.clone(), stall_timeout),
            lag: FollowerLag::new(stall_timeout),
            warnings: Warnings::new(replica),
            service: ServiceRule::default(),
            membership,
            clock: replica.runtime().clock.clone(),
            tasks: replica.runtime().tasks.clone(),
            raft: replica.raft().clone(),
            log: replica.log().clone(),
            links: replica.links().clone(),
            leadership: replica.leadership().clone(),
            proposer: replica.proposer(),
            node_status: replica.status(),
            stall_timeout,
            overdue_writes: 0,
            overdue_reads: 0,
            handover_checks: 0,
            handover: None,
        }
    }

    /// Keeps [`NodeStatus::health`] up to date and acts on it, until the node stops.
    pub(crate) async fn run(mut self) {
        loop {
            let started_at = self.clock.now();
            self.peers.run_for(CHECK_INTERVAL).await;
            self.service.has_stalled = self.clock.now().since(started_at) >= STALL_THRESHOLD;
            self.check();
        }
    }

    fn check(&mut self) {
        let status = self.raft.status();
        let mut health = ClusterHealth { leader: status.leader, ..ClusterHealth::default() };
        health.reports.insert(status.node, self.own_report(&status));
        health.clock_offsets.insert(status.node, 0);
        self.peers.add_reports_to(&mut health);

        self.warnings.log_changes(&health, &status);
        self.node_status.set_health(health.clone());

        // The only voter has no node to leave its work to.
        let must_withdraw = self.node_status.is_disk_stalled() && status.voters.len() > 1;
        self.raft.suspend(must_withdraw);
        self.update_service(&health, &status);
        self.consider_handover(&health, &status, must_withdraw);
    }

    fn own_report(&mut self, status: &Status) -> HealthReport {
        let log = &self.log;
        let count = |checks: u32, waited| if waited >= self.stall_timeout { checks.saturating_add(1) } else { 0 };
        self.overdue_writes = count(self.overdue_writes, log.stalled_for());
        self.overdue_reads = count(self.overdue_reads, log.read_stalled_for());

        HealthReport {
            wall_time: 0,
            is_disk_stalled: self.overdue_writes >= DISK_CHECKS,
            are_reads_stalled: self.overdue_reads >= DISK_CHECKS,
            is_corrupt: self.node_status.corruption().repairs().is_corrupt,
            is_disk_full: self.raft.is_disk_full(),
            lacks_keys_or_policy: self.node_status.protections().report().is_incomplete,
            lacks_quorum: status.is_leader() && !status.quorum_contact,
            is_catching_up: matches!(
                self.node_status.why_not_serving(),
                Some(Outage::CatchingUp | Outage::OldProtocol)
            ),
            unreachable: self.peers.unreachable(),
            connected: self.peers.connected(),
            lagging: self.lag.update(status, self.clock.now()),
            resyncs: self.raft.resyncs().into_iter().map(|(id, progress)| (id, progress.into())).collect(),
        }
    }

    fn update_service(&mut self, health: &ClusterHealth, status: &Status) {
        let is_removed = self.membership.as_ref().is_some_and(Membership::is_removed);
        let seen = Observation {
            node: status.node,
            health,
            has_leader: self.node_status.has_leader(),
            reaches_leader: self.node_status.reaches_leader(),
            is_removed,
        };
        let service = self.service.update(&seen, |timeout| self.raft.stretch(timeout));

        // The only voter keeps its clients, because no other node could serve them.
        let is_cleared = self.membership.as_ref().is_none_or(Membership::is_cleared);
        let is_only_voter = is_cleared && status.voters.keys().eq([&status.node]);
        let keeps_clients = is_only_voter && self.leadership.has_caught_up();
        let service = if keeps_clients { ServiceState::Serving } else { service };

        let has_changed = self.leadership.service() != service;
        self.leadership.set_service(service);
        match service {
            ServiceState::CatchingUp => self.proposer.outbox().restart_timeouts(),
            ServiceState::OutOfService(Outage::NoLeader | Outage::CatchingUp | Outage::DiskFull) if has_changed => {
                self.proposer.outbox().give_up()
            }
            _ => {}
        }
    }

    fn consider_handover(&mut self, health: &ClusterHealth, status: &Status, must_withdraw: bool) {
        let voters = || status.voters.keys().copied();
        let better = health.better_leader(status.node, voters()).filter(|_| status.quorum_contact);
        self.handover_checks = if better.is_some() { self.handover_checks.saturating_add(1) } else { 0 };
        if !self.may_hand_over(status) {
            return;
        }

        if must_withdraw {
            tracing::warn!("handing over leadership, because this node's disk hangs");
            self.hand_over(status.term, None);
        } else if self.overdue_reads >= DISK_CHECKS
            && let Some(successor) = voters().find(|voter| health.is_healthy(*voter))
        {
            tracing::warn!(
                to = self.links.name_of(successor),
                "handing over leadership, because this node cannot read its disk"
            );
            self.hand_over(status.term, Some(successor));
        } else if self.node_status.outage() == Some(Outage::NoKeysOrPolicy)
            && let Some(successor) = voters().find(|voter| health.is_healthy(*voter))
        {
            // Kafka clients connect to the leader.
            tracing::warn!(
                to = self.links.name_of(successor),
                "handing over leadership, because this node has not loaded its token keys or its policy"
            );
            self.hand_over(status.term, Some(successor));
        } else if self.raft.cannot_replicate(self.stall_timeout) {
            tracing::warn!(
                "handing over leadership, because the other nodes get this node's heartbeats but not its entries; check \
                 the MTU of the network between them"
            );
            self.hand_over(status.term, None);
        } else if let Some(successor) = better.filter(|_| self.handover_checks >= HANDOVER_CHECKS) {
            tracing::warn!(
                to = self.links.name_of(successor),
                "handing over leadership, because other nodes cannot connect to this one; check its peer address and \
                 firewall"
            );
            self.hand_over(status.term, Some(successor));
        }
    }

    fn may_hand_over(&self, status: &Status) -> bool {
        let now = self.clock.now();
        let is_over = |last: &Handover| last.term != status.term || now.since(last.started) >= HANDOVER_RETRY_INTERVAL;
        status.is_leader() && self.handover.as_ref().is_none_or(is_over)
    }

    /// Starts a handover in a task of its own, so that the checks continue.
    fn hand_over(&mut self, term: u64, successor: Option<u64>) {
        let raft = self.raft.clone();
        let transfer = async move {
            let result = match successor {
                Some(successor) => raft.transfer_to(successor).await,
                None => raft.step_down(None).await,
            };
            // This is expected: the fault that causes a handover also keeps this node from learning its outcome.
            if let Err(error) = result {
                tracing::debug!(%error, "the handover of leadership was not confirmed");
            }
        };
        let task = self.tasks.spawn("handover", OnFailure::Log, transfer).abort_on_drop();
        self.handover = Some(Handover { term, started: self.clock.now(), _task: task });
    }
}
