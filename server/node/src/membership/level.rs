//! Raises the protocol level to the highest that all members support, and gives the cluster its id the first time.
//!
//! No node serves below [`MIN_LEVEL`]. A leader raises a new or an old cluster that far without waiting for the other
//! members, because the handshake rejects any that support less.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Documents, MIN_LEVEL, Operation};
use kubemq_raft::network::Peer;
use kubemq_raft::{Node as Raft, Peers};
use kubemq_replica::catalog::{CLUSTER_ID, Catalog};
use kubemq_replica::{Leadership, Proposer, Replica, catalog};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::{Runtime, chain};

use super::identity::{ClusterId, Identity};

/// How often the leader checks whether all members are upgraded.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a standalone node waits for the level to be raised before it reports that it has started.
pub(crate) const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the level is at least `level`, and the cluster has an id.
pub(crate) fn is_raised_to(documents: &Documents, level: u32) -> bool {
    documents.level() >= level && documents.get(CLUSTER_ID).is_some()
}

/// Raises the protocol level.
pub(crate) struct LevelRaiser {
    runtime: Runtime,
    raft: Raft,
    leadership: SyncArc<Leadership>,
    catalog: Catalog,
    proposer: Proposer,
}

impl LevelRaiser {
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            runtime: replica.runtime().clone(),
            raft: replica.raft().clone(),
            leadership: replica.leadership().clone(),
            catalog: Catalog::new(replica),
            proposer: replica.proposer(),
        }
    }

    /// While this node leads, raises the level as the members are upgraded, up to `protocol`, which is the highest version
    /// that this node may use.
    pub(crate) async fn run(self, peers: Arc<dyn Peers>, protocol: u32) {
        let catalog = &self.catalog;
        loop {
            self.leadership.wait_until_elected().await;
            if is_raised_to(&catalog.documents(), protocol) {
                return;
            }

            let status = self.raft.status();
            let others = status.members().filter(|(id, _)| *id != status.node);
            let supported =
                others.map(|(id, member)| peers.protocol(&Peer { id, address: member.address.as_str().into() }));
            let level = supported.fold(protocol, u32::min).max(MIN_LEVEL);

            if !is_raised_to(&catalog.documents(), level) {
                // The write is rejected if the cluster already has an id.
                let create_id = catalog::put_operation(CLUSTER_ID, Some(0), Some(&ClusterId::random(&self.runtime)));
                let operations = [Operation::Raise { level }].into_iter().chain(create_id);
                if self.proposer.propose(operations.map(|operation| operation.to_bytes()).collect()).await.is_ok() {
                    continue;
                }
            }
            self.runtime.clock.sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Copies the level and the cluster id from the log to the node's identity, until the node stops.
pub(crate) async fn track_identity(catalog: Catalog, leadership: SyncArc<Leadership>, identity: Identity) {
    let track_level = async {
        let mut changes = catalog.watch();
        loop {
            identity.set_level(changes.borrow_and_update().level());
            if changes.changed().await.is_err() {
                return;
            }
        }
    };
    let record_id = async {
        catalog.wait_for(|documents| documents.get(CLUSTER_ID).is_some()).await;
        // The log of a recovered cluster starts with its former id, so wait until this node has caught up.
        leadership.wait_until_serving().await;
        let Ok(id) = kubemq_formats::document::decode(&catalog.documents(), CLUSTER_ID) else { return };
        if let Err(error) = identity.set_cluster_id(id).await {
            tracing::warn!(error = %chain(&error), "could not record the cluster id; will retry at the next start");
        }
    };
    tokio::join!(track_level, record_id);
}
