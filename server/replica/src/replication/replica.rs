//! This node's replica: the state with its dispatcher, the log that holds the bodies, and Raft, which changes both.
//!
//! A [`Replica`] is only for assembly. A constructor takes the interfaces that its service needs from it.

use kubemq_policy::quotas::ClientQuotas;
use kubemq_policy::rules::Rules;
use kubemq_raft::Node;
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;
use kubemq_storage::log::Log;

use super::documents::CatalogParts;
use super::index_feed::IndexFeed;
use super::interface::{BackupSource, ClusterClock, MessageStore, NodeStatus, Proposer, Releases, StateReader};
use super::leader_service::LeaderService;
use super::leadership::Leadership;
use crate::bucket::BucketHandle;
use crate::dispatch::SharedState;
use crate::links::Links;

/// The interfaces of this node's state, log and Raft instance. Clones share the replica.
#[derive(Clone)]
pub struct Replica(pub(super) SyncArc<ReplicaParts>);

pub(super) struct ReplicaParts {
    pub(super) node: u64,
    pub(super) runtime: Runtime,
    pub(super) raft: Node,
    pub(super) log: Log,
    pub(super) bucket: Option<BucketHandle>,
    pub(super) shared_state: SharedState,
    pub(super) links: Links,
    pub(super) leadership: SyncArc<Leadership>,
    pub(super) rules: Rules,
    pub(super) client_quotas: ClientQuotas,
    pub(super) state: StateReader,
    pub(super) time: ClusterClock,
    pub(super) status: NodeStatus,
    pub(super) proposer: Proposer,
    pub(super) messages: MessageStore,
    pub(super) backup_source: BackupSource,
    pub(super) catalog: SyncArc<CatalogParts>,
    pub(super) leader_service: LeaderService,
    pub(super) feed: IndexFeed,
}

impl Replica {
    /// Returns this node's runtime: time, randomness and tasks.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    /// Returns this node's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<&BucketHandle> {
        self.0.bucket.as_ref()
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.0.node
    }

    /// Returns this node's copy of the state, with its deliveries.
    #[must_use]
    pub fn shared_state(&self) -> &SharedState {
        &self.0.shared_state
    }

    /// Returns this node's role and its connection to the leader.
    #[must_use]
    pub fn leadership(&self) -> &SyncArc<Leadership> {
        &self.0.leadership
    }

    /// Returns the channel rules that are in force on this node.
    #[must_use]
    pub fn rules(&self) -> &Rules {
        &self.0.rules
    }

    /// Returns the quotas on clients that are in force on this node.
    pub fn client_quotas(&self) -> &ClientQuotas {
        &self.0.client_quotas
    }

    /// Returns the links to the other nodes.
    pub fn links(&self) -> &Links {
        &self.0.links
    }

    /// Returns the log, which holds the message bodies.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.0.log
    }

    /// Returns the Raft node.
    #[must_use]
    pub fn raft(&self) -> &Node {
        &self.0.raft
    }

    /// Returns read-only access to the replicated state.
    #[must_use]
    pub fn state(&self) -> StateReader {
        self.0.state.clone()
    }

    /// Returns the cluster's clock.
    #[must_use]
    pub fn clock(&self) -> ClusterClock {
        self.0.time.clone()
    }

    /// Returns the status of this node.
    #[must_use]
    pub fn status(&self) -> NodeStatus {
        self.0.status.clone()
    }

    /// Returns write access to the log, without a permission check.
    #[must_use]
    pub fn proposer(&self) -> Proposer {
        self.0.proposer.clone()
    }

    /// Returns read access to stored messages.
    #[must_use]
    pub fn messages(&self) -> MessageStore {
        self.0.messages.clone()
    }

    /// Returns the data that a backup copies.
    #[must_use]
    pub fn backup_source(&self) -> BackupSource {
        self.0.backup_source.clone()
    }

    /// Returns the checks of whether the leader has got back the messages that a node held.
    #[must_use]
    pub fn releases(&self) -> Releases {
        Releases::new(
            self.node(),
            self.links().clone(),
            self.shared_state().clone(),
            self.leadership().clone(),
            self.runtime().clock.clone(),
        )
    }

    /// Returns what this node does for its followers while it leads.
    pub fn leader_service(&self) -> LeaderService {
        self.0.leader_service.clone()
    }

    pub(crate) fn catalog_parts(&self) -> &SyncArc<CatalogParts> {
        &self.0.catalog
    }
}
