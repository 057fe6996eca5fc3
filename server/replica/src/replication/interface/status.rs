//! Whether this node serves clients, and what it knows about the health of the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::Documents;
use kubemq_raft::{Node as Raft, ResyncProgress, Status};
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, watch};
use kubemq_status::health::{ClusterHealth, HealthReport};
use kubemq_status::report::SparedEvents;
use kubemq_status::{CertificateExpiries, Outage, PackingStatus, ProtectionStatus, Quarantines, ServiceState};
use parking_lot::Mutex;

use crate::links::Links;
use crate::replication::corruption::CorruptionTracker;
use crate::replication::index_memory::IndexMemory;
use crate::replication::leadership::Leadership;
use crate::replication::outbox::Outbox;
use crate::replication::reads::store::MessageStore;

/// A follower that has heard nothing from its leader for this long has none, even if their link is still open.
const LEADER_SILENCE: Duration = Duration::from_secs(1);

/// The status of this node.
#[derive(Clone)]
pub struct NodeStatus(SyncArc<StatusParts>);

pub(in crate::replication) struct StatusParts {
    pub(in crate::replication) node: u64,
    pub(in crate::replication) clock: Clock,
    pub(in crate::replication) raft: Raft,
    pub(in crate::replication) links: Links,
    pub(in crate::replication) leadership: SyncArc<Leadership>,
    pub(in crate::replication) outbox: Arc<Outbox>,
    pub(in crate::replication) documents: watch::Receiver<Documents>,
    pub(in crate::replication) messages: MessageStore,
    pub(in crate::replication) memory: IndexMemory,
    pub(in crate::replication) packing: PackingStatus,
    pub(in crate::replication) spared_events: Mutex<Vec<SparedEvents>>,
    pub(in crate::replication) health: Mutex<ClusterHealth>,
    pub(in crate::replication) certificates: CertificateExpiries,
    pub(in crate::replication) protections: ProtectionStatus,
    pub(in crate::replication) quarantines: Quarantines,
}

impl NodeStatus {
    pub(in crate::replication) fn new(parts: StatusParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Returns whether clients may be routed here. It stays true during a failover.
    #[must_use]
    #[inline]
    pub fn accepts_clients(&self) -> bool {
        match self.service() {
            ServiceState::Starting => self.is_ready(),
            ServiceState::Serving => !self.corruption().repairs().is_corrupt && !self.is_disk_stalled(),
            ServiceState::Leaderless | ServiceState::CatchingUp | ServiceState::OutOfService(_) => false,
        }
    }

    /// Returns why this node is out of service, if it is. It then rejects calls and closes its client connections.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        if let ServiceState::OutOfService(outage) = self.service() { Some(self.cause_of(outage)) } else { None }
    }

    /// Like [`Self::outage`], but also while a node that has had no leader for longer than a failover still keeps its
    /// connections.
    #[must_use]
    pub fn why_not_serving(&self) -> Option<Outage> {
        let outage = match self.service() {
            ServiceState::Starting | ServiceState::Serving => return None,
            ServiceState::Leaderless if self.reaches_leader() => Outage::CatchingUp,
            ServiceState::Leaderless => Outage::NoLeader,
            ServiceState::CatchingUp => Outage::CatchingUp,
            ServiceState::OutOfService(outage) => outage,
        };
        Some(self.cause_of(outage))
    }

    /// Returns whether a write to the log has not returned for the stall timeout.
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.0.health.lock().reports.get(&self.0.node).is_some_and(|report| report.is_disk_stalled)
    }

    /// Returns the health of the members as of this node's last check.
    #[must_use]
    pub fn health(&self) -> ClusterHealth {
        self.0.health.lock().clone()
    }

    /// Describes a member's problem for the cluster's status, if this node knows of one.
    #[must_use]
    pub fn describe_problem_of(&self, member: u64) -> Option<String> {
        let health = self.health();
        let outage = if member == self.0.node {
            self.why_not_serving()
        } else {
            health.reports.get(&member).filter(|report| report.is_catching_up).map(|_| Outage::CatchingUp)
        };

        health.problem_of(member).map(|problem| problem.to_string()).or_else(|| Some(outage?.to_string()))
    }

    /// Returns the name by which logs call a member.
    #[must_use]
    pub fn name_of(&self, member: u64) -> String {
        self.0.links.name_of(member)
    }

    /// Returns how many more voters may fail, counting as available the healthy ones that this node is connected to.
    #[must_use]
    pub fn tolerated_failures(&self) -> u64 {
        let own = self.0.node;
        let health = self.health();
        let is_connected = |node| node == own || (self.0.links.is_open(node) && !health.cannot_connect(own, node));
        self.0.raft.status().tolerated_failures(|node| is_connected(node) && health.problem_of(node).is_none())
    }

    /// Returns the memory limit of the index and its statistics.
    #[must_use]
    #[inline]
    pub fn index_memory(&self) -> &IndexMemory {
        &self.0.memory
    }

    /// Returns the memory that holds downloads of offloaded events, and its limit.
    #[must_use]
    pub fn bucket_cache_usage(&self) -> (u64, u64) {
        self.0.messages.chunks().usage()
    }

    /// Returns the corruption that was found and repaired on this node.
    #[must_use]
    pub fn corruption(&self) -> &CorruptionTracker {
        self.0.messages.corruption()
    }

    /// Returns when the certificates that this node uses expire.
    #[must_use]
    pub fn certificates(&self) -> &CertificateExpiries {
        &self.0.certificates
    }

    /// Returns whether this node's keys and policy are in force.
    #[must_use]
    pub fn protections(&self) -> &ProtectionStatus {
        &self.0.protections
    }

    /// Returns the directories with files that a resync has replaced.
    #[must_use]
    pub fn quarantines(&self) -> &Quarantines {
        &self.0.quarantines
    }

    /// Returns this node's term, its leader and the members.
    #[must_use]
    pub fn raft(&self) -> Status {
        self.0.raft.status()
    }

    /// Returns the progress of the resyncs that this node knows of, by member.
    #[must_use]
    pub fn resyncs(&self) -> BTreeMap<u64, ResyncProgress> {
        self.0.raft.resyncs()
    }

    /// Returns whether at this moment this node is the leader or is connected to it, its disk works, and no repair is in
    /// progress.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        if self.corruption().repairs().is_corrupt || self.is_disk_stalled() {
            return false;
        }
        let status = self.0.raft.status();
        if status.is_leader() { status.quorum_contact } else { self.0.leadership.is_serving() }
    }

    /// Returns what this node has yet to pack and compact while it leads.
    #[must_use]
    pub fn packing(&self) -> &PackingStatus {
        &self.0.packing
    }

    /// Returns the events that retention spared at this node's last check.
    pub fn spared_events(&self) -> &Mutex<Vec<SparedEvents>> {
        &self.0.spared_events
    }

    /// Records the result of a health check.
    pub fn set_health(&self, health: ClusterHealth) {
        *self.0.health.lock() = health;
    }

    /// Returns what this node tells the others about its health.
    pub fn health_report(&self) -> HealthReport {
        let report = self.0.health.lock().reports.get(&self.0.node).cloned().unwrap_or_default();
        HealthReport { wall_time: self.0.clock.wall().0, ..report }
    }

    /// Returns whether this node works with a leader that has a quorum, which may be itself.
    pub fn has_leader(&self) -> bool {
        self.0.leadership.is_serving() && self.hears_leader()
    }

    /// Returns whether this node is connected both ways to a leader that has a quorum, or is one. It may not serve yet.
    pub fn reaches_leader(&self) -> bool {
        let is_linked = |leader: u64| leader == self.0.node || self.0.links.is_open(leader);

        self.0.raft.status().leader.is_some_and(is_linked) && self.hears_leader()
    }

    fn hears_leader(&self) -> bool {
        let raft = &self.0.raft;
        let status = raft.status();
        if status.is_leader() {
            return status.quorum_contact;
        }

        let lacks_quorum = |leader| self.0.health.lock().reports.get(&leader).is_some_and(|report| report.lacks_quorum);
        // The leader's report may be outdated, and is not needed where these two nodes are a majority.
        let completes_quorum = status.voters.len() <= 3 && status.voters.contains_key(&status.node);
        let has_quorum = |leader| completes_quorum || !lacks_quorum(leader);
        raft.heard_from_leader_within(raft.stretch(LEADER_SILENCE)) && status.leader.is_some_and(has_quorum)
    }

    /// A node that is behind because of its disk, its files or the protocol level reports that fault instead.
    fn cause_of(&self, outage: Outage) -> Outage {
        let is_behind = matches!(outage, Outage::CatchingUp | Outage::Lagging);
        // The outbox opens once the node has applied all that the leader has.
        if is_behind && self.0.outbox.is_open() && self.0.documents.borrow().level() < kubemq_broker::MIN_LEVEL {
            return Outage::OldProtocol;
        }

        match self.0.health.lock().reports.get(&self.0.node) {
            Some(own) if is_behind && own.is_disk_full => Outage::DiskFull,
            Some(own) if is_behind && own.is_corrupt => Outage::Corrupt,
            _ => outage,
        }
    }

    fn service(&self) -> ServiceState {
        match self.0.leadership.service() {
            // A node serves as soon as it has a leader, without waiting for the next health check.
            ServiceState::Leaderless
            | ServiceState::CatchingUp
            | ServiceState::OutOfService(Outage::NoLeader | Outage::CatchingUp)
                if self.has_leader() =>
            {
                ServiceState::Serving
            }
            service => service,
        }
    }
}
