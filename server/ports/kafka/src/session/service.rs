//! Kafka on one node: what its sessions share, and what it adds to the node.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use kubemq_broker::{Documents, Feature};
use kubemq_formats::document::{UnreadableDocument, check};
use kubemq_formats::topics::LEADER_CHANGES;
use kubemq_gateway::Gateway;
use kubemq_node::OpenedNode;
use kubemq_policy::rules::Rules;
use kubemq_raft::Node as Raft;
use kubemq_replica::catalog::{Catalog, KAFKA_BROKERS, REJECTED_TOPICS};
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::{Links, Route};
use kubemq_replica::{ClusterClock, Leadership, MessageStore, Proposer, StateReader};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::LogLimiter;
use parking_lot::Mutex;

use super::broker_ids::BrokerIds;
use super::coordinator::{GroupCoordinator, GroupUsage, max_offset_bytes};
use super::leader_changes::count_leader_changes;
use super::signed;
use super::types::epochs::LeaderChanges;

/// How many warnings are remembered as logged. Beyond it, all are forgotten and may be logged again.
const MAX_REMEMBERED_WARNINGS: usize = 4096;

/// Kafka's topics, groups and transactions on one node. Clones share it.
#[derive(Clone)]
pub struct Kafka(pub(super) SyncArc<Service>);

/// The state that the Kafka sessions of a node share, and the node's interfaces that they use.
pub(super) struct Service {
    pub(super) node: u64,
    pub(super) is_standalone: bool,
    pub(super) has_bucket: bool,
    pub(super) gateway: Gateway,
    pub(super) runtime: Runtime,
    pub(super) shared_state: SharedState,
    pub(super) state: StateReader,
    pub(super) messages: MessageStore,
    pub(super) proposer: Proposer,
    pub(super) catalog: Catalog,
    pub(super) rules: Rules,
    pub(super) time: ClusterClock,
    pub(super) leadership: SyncArc<Leadership>,
    pub(super) raft: Raft,
    links: Links,
    pub(super) coordinator: GroupCoordinator,
    max_offset_bytes: u64,
    /// Limits the log lines about rejected requests.
    pub(super) rejections: LogLimiter,
    /// The warnings that were logged, each as a setting and what it was about.
    warned: Mutex<BTreeSet<(&'static str, String)>>,
}

impl Kafka {
    /// Adds Kafka's tasks and link requests to a node. Every member of a cluster needs them, even without a Kafka port,
    /// because the leader coordinates the groups.
    #[must_use]
    pub fn attach(node: &mut OpenedNode) -> Self {
        let replica = node.replica();
        let (coordinator, coordinating) = GroupCoordinator::new(replica);
        let service = SyncArc::new(Service {
            node: replica.node(),
            is_standalone: node.is_standalone(),
            has_bucket: replica.bucket().is_some(),
            gateway: node.gateway().clone(),
            runtime: replica.runtime().clone(),
            shared_state: replica.shared_state().clone(),
            state: replica.state(),
            messages: replica.messages(),
            proposer: replica.proposer(),
            catalog: Catalog::new(replica),
            rules: replica.rules().clone(),
            time: replica.clock(),
            leadership: replica.leadership().clone(),
            raft: replica.raft().clone(),
            links: replica.links().clone(),
            coordinator: coordinator.clone(),
            max_offset_bytes: max_offset_bytes(replica.status().index_memory().max_bytes()),
            rejections: LogLimiter::default(),
            warned: Mutex::default(),
        });

        node.serve_requests(Route::GROUPS, Box::new(move |request| coordinator.serve(&request)));
        node.add_task("kafka-groups", coordinating);
        if !node.is_standalone() {
            node.add_task("leader-changes", count_leader_changes(service.clone()).boxed());
        }

        Self(service)
    }

    /// Returns the node's gateway, which opens the sessions that [`Self::session`] takes.
    #[must_use]
    pub fn gateway(&self) -> &Gateway {
        &self.0.gateway
    }

    /// Returns how close the groups are to their limits, according to this node's replica.
    #[must_use]
    pub fn usage(&self) -> GroupUsage {
        self.0.shared_state.read(|state| GroupUsage::of(state, self.0.max_offset_bytes))
    }

    /// Returns whether every member can serve Kafka's transaction version 2.
    #[must_use]
    pub fn supports_transaction_epochs(&self) -> bool {
        self.0.supports_transaction_epochs()
    }

    /// Reads a document as Kafka's calls would. One that they do not write passes.
    ///
    /// # Errors
    ///
    /// If the document is unreadable.
    pub fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
        match name {
            REJECTED_TOPICS => check::<Vec<String>>(documents, name),
            LEADER_CHANGES => check::<LeaderChanges>(documents, name),
            _ if name.starts_with(KAFKA_BROKERS) => check::<BrokerIds>(documents, name),
            _ => Ok(()),
        }
    }
}

impl Service {
    pub(super) fn supports_transaction_epochs(&self) -> bool {
        self.catalog.read(|documents| documents.supports(Feature::TransactionEpochs))
    }

    /// Returns whether a member is this node, or has an open link from it.
    pub(super) fn is_reachable(&self, member: u64) -> bool {
        member == self.node || self.links.is_open(member)
    }

    /// Converts cluster time to a Kafka timestamp.
    pub(super) fn timestamp_of(&self, time: u64) -> i64 {
        signed(self.time.past_wall_time(time) / 1_000_000)
    }

    /// Returns true only the first time that this node warns about a setting for a subject.
    pub(super) fn is_new_warning(&self, setting: &'static str, subject: &str) -> bool {
        let mut warned = self.warned.lock();
        if warned.len() >= MAX_REMEMBERED_WARNINGS {
            warned.clear();
        }
        warned.insert((setting, subject.to_owned()))
    }
}
