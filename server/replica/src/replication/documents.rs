//! What the [`Catalog`](crate::catalog::Catalog) is made of.

use kubemq_broker::Documents;
use kubemq_raft::Node as Raft;
use kubemq_runtime::Clock;
use kubemq_runtime::sync::{SyncArc, watch};

use super::interface::Proposer;
use super::leadership::Leadership;
use crate::dispatch::SharedState;
use crate::links::Links;

/// The document that holds the cluster's id.
pub const CLUSTER_ID: &str = "cluster/id";

/// The documents, and the handles with which the catalog writes them.
pub(crate) struct CatalogParts {
    pub node: u64,
    pub clock: Clock,
    pub raft: Raft,
    pub links: Links,
    pub leadership: SyncArc<Leadership>,
    pub shared_state: SharedState,
    pub proposer: Proposer,
    pub documents: watch::Receiver<Documents>,
    /// Whether this node is on hold although the documents do not say so yet.
    pub(crate) local_hold: watch::Sender<bool>,
}
