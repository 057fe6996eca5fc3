//! What a node says about itself in a handshake. The JSON is part of the peer protocol.

use kubemq_status::health::HealthProblem;
use serde::{Deserialize, Serialize};

use super::{ClusterId, Contents, Membership};

/// The health problem reported by a node with corrupt files.
pub const HEALTH_CORRUPT: &str = HealthProblem::Corrupt.description();
/// The health problem reported by a node that lost power before everything was fsynced.
pub const HEALTH_MAY_HAVE_LOST_WRITES: &str = "it may have lost recently acknowledged writes";

/// How far a node has got with checking that its data directory fits its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The check is in progress.
    Checking,
    /// The node ran standalone until now, and is finding out which node founds the cluster.
    Founding(Contents),
    /// The check has passed.
    #[default]
    Cleared,
}

/// A node's response to a handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The negotiated protocol version. Set by the transport.
    pub version: u32,
    /// Why the connection is rejected; empty if it is accepted. Set by the transport.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub refused: String,
    /// Its wall clock, in nanoseconds since the Unix epoch. Set by the transport.
    pub wall_time: u64,
    /// The node's id, or 0 if it cannot read its log.
    pub node: u64,
    /// Whether it has a log.
    pub is_member: bool,
    /// Whether it has found a cluster, and has asked to join it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_joining: bool,
    /// Whether it is configured as a non-voting replica.
    pub is_replica: bool,
    /// Whether it is the leader.
    pub leads: bool,
    /// Whether it leads, has committed an entry in its term, and has just been confirmed by a quorum.
    pub is_confirmed: bool,
    /// Its last log entry as term, node and index.
    #[serde(rename = "compares", skip_serializing_if = "Option::is_none")]
    pub last_entry: Option<(u64, u64, u64)>,
    /// The problem that keeps it from voting and leading. Empty if it is healthy.
    #[serde(rename = "ails", skip_serializing_if = "String::is_empty")]
    pub health_problem: String,
    /// The leader's address. Empty if no leader is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub leader: String,
    /// The id of its cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<ClusterId>,
    /// Its configured name.
    pub name: String,
    /// A random number that identifies its process.
    pub process: u64,
    /// The id and address of each member, according to its log.
    pub members: Vec<(u64, String)>,
    /// Whether it has checked its data directory.
    pub stage: Stage,
}

impl Report {
    /// Returns whether its log lists this node as a member.
    #[must_use]
    pub fn lists(&self, node: u64) -> bool {
        self.members.iter().any(|(id, _)| *id == node)
    }

    /// Returns whether its log lists a member at this address.
    pub(super) fn lists_address(&self, address: &str) -> bool {
        self.members.iter().any(|(_, listed)| listed == address)
    }

    /// Returns whether it belongs to a cluster that has been founded.
    pub(super) fn is_established(&self) -> bool {
        self.is_member && !matches!(self.stage, Stage::Founding(_)) && !self.is_reading_standalone_log()
    }

    /// Returns whether it ran standalone, and is still reading its log to find out whether it holds messages.
    pub(super) fn is_reading_standalone_log(&self) -> bool {
        self.stage == Stage::Checking && matches!(&self.members[..], [(_, address)] if address.is_empty())
    }

    /// Returns whether it is a leader that has a quorum.
    #[must_use]
    pub fn is_confirmed_leader(&self) -> bool {
        self.leads && self.is_confirmed
    }
}

/// A node's request to become a member, or to have its address or role changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The node's id.
    pub node: u64,
    /// The node's peer address.
    pub address: String,
    /// Whether it is a non-voting replica.
    #[serde(default)]
    pub is_replica: bool,
}

impl Membership {
    /// Returns this node's response to a handshake.
    #[must_use]
    pub fn report(&self) -> Report {
        let status = self.status();
        let standing = self.0.standing.borrow().clone();
        let last = self.0.log.state().last;
        let leads = status.is_leader() && standing.stage == Stage::Cleared;
        let leader = status.leader.and_then(|leader| status.voters.get(&leader));
        let health_problem = match self.0.raft.mismatches().into_values().next() {
            _ if self.0.node_status.corruption().repairs().is_corrupt => HEALTH_CORRUPT.to_owned(),
            _ if self.0.node_status.health().problem_of(status.node) == Some(HealthProblem::DiskStalled) => {
                HealthProblem::DiskStalled.to_string()
            }
            // A node that works with the current leader is healthy, even if it rejected another one.
            Some(mismatch) if !self.0.leadership.is_serving() => mismatch.to_string(),
            _ => String::new(),
        };
        Report {
            node: status.node,
            is_member: last.is_some() || !status.voters.is_empty(),
            is_joining: standing.is_joining,
            is_replica: self.0.topology.is_replica,
            leads,
            is_confirmed: leads && status.quorum_contact && status.committed.is_some_and(|id| id.term == status.term),
            last_entry: Some(last.map_or((0, 0, 0), |last| (last.term, last.node, last.index))),
            health_problem,
            leader: leader.map(|leader| leader.address.clone()).unwrap_or_default(),
            cluster_id: self.0.identity.cluster_id(),
            name: self.0.topology.name.clone(),
            process: self.0.identity.process(),
            members: status.members().map(|(id, member)| (id, member.address.clone())).collect(),
            stage: standing.stage,
            ..Report::default()
        }
    }
}
