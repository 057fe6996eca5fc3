//! Whether this node serves clients, and what it knows about the health of the members.

use std::collections::BTreeMap;

use kubemq_raft::{ResyncProgress, Status};

use crate::replication::corruption::CorruptionTracker;
use crate::replication::index_memory::IndexMemory;
use crate::replication::replica::Replica;
use crate::status::certificates::CertificateExpiries;
use crate::status::health::ClusterHealth;
use crate::status::protections::ProtectionStatus;
use crate::status::quarantine::Quarantines;
use crate::status::service::Outage;

/// The status of this node.
#[derive(Clone, Copy)]
pub struct NodeStatus<'a>(pub(crate) &'a Replica);

impl<'a> NodeStatus<'a> {
    /// Returns whether clients may be routed here. It stays true during a failover.
    #[must_use]
    pub fn accepts_clients(self) -> bool {
        self.0.accepts_clients()
    }

    /// Returns why this node is out of service, if it is. It then rejects calls and closes its client connections.
    #[must_use]
    pub fn outage(self) -> Option<Outage> {
        self.0.outage()
    }

    /// Like [`Self::outage`], but also while a node that has had no leader for longer than a failover still keeps its
    /// connections.
    #[must_use]
    pub fn why_not_serving(self) -> Option<Outage> {
        self.0.why_not_serving()
    }

    /// Returns whether a write to the log has not returned for the stall timeout.
    #[must_use]
    pub fn is_disk_stalled(self) -> bool {
        self.0.is_disk_stalled()
    }

    /// Returns the health of the members as of this node's last check.
    #[must_use]
    pub fn health(self) -> ClusterHealth {
        self.0.health()
    }

    /// Describes a member's problem for the cluster's status, if this node knows of one.
    #[must_use]
    pub fn describe_problem_of(self, member: u64) -> Option<String> {
        self.0.describe_problem_of(member)
    }

    /// Returns how many more voters may fail, counting as available the healthy ones that this node is connected to.
    #[must_use]
    pub fn tolerated_failures(self) -> u64 {
        self.0.tolerated_failures()
    }

    /// Returns the memory limit of the index and its statistics.
    #[must_use]
    pub fn index_memory(self) -> &'a IndexMemory {
        self.0.index_memory()
    }

    /// Returns the memory that holds downloads of offloaded events, and its limit.
    #[must_use]
    pub fn bucket_cache_usage(self) -> (u64, u64) {
        self.0.chunks().usage()
    }

    /// Returns the corruption that was found and repaired on this node.
    #[must_use]
    pub fn corruption(self) -> &'a CorruptionTracker {
        self.0.corruption()
    }

    /// Returns when the certificates that this node uses expire.
    #[must_use]
    pub fn certificates(self) -> &'a CertificateExpiries {
        self.0.certificates()
    }

    /// Returns whether this node's keys and policy are in force.
    #[must_use]
    pub fn protections(self) -> &'a ProtectionStatus {
        self.0.protections()
    }

    /// Returns the directories with files that a resync has replaced.
    #[must_use]
    pub fn quarantines(self) -> &'a Quarantines {
        self.0.quarantines()
    }

    /// Returns this node's term, its leader and the members.
    #[must_use]
    pub fn raft(self) -> Status {
        self.0.raft().status()
    }

    /// Returns the progress of the resyncs that this node knows of, by member.
    #[must_use]
    pub fn resyncs(self) -> BTreeMap<u64, ResyncProgress> {
        self.0.raft().resyncs()
    }
}
