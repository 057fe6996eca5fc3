//! Raises the protocol level to the highest that all members support, and gives the cluster its id the first time.
//!
//! No node serves below [`MIN_LEVEL`]. A leader raises a new or an old cluster that far without waiting for the other
//! members, because the handshake rejects any that support less.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Documents, MIN_LEVEL, Operation};
use kubemq_raft::Peers;
use kubemq_raft::network::Peer;
use kubemq_runtime::chain;

use super::identity::{ClusterId, Identity};
use crate::catalog::{self, CLUSTER_ID, Catalog};
use crate::replication::replica::Replica;

/// How often the leader checks whether all members are upgraded.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a standalone node waits for the level to be raised before it reports that it has started.
pub(crate) const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether the level is at least `level`, and the cluster has an id.
pub(crate) fn is_raised_to(documents: &Documents, level: u32) -> bool {
    documents.level() >= level && documents.get(CLUSTER_ID).is_some()
}

/// While this node leads, raises the level as the members are upgraded, up to `protocol`, which is the highest version
/// that this node may use.
pub(crate) async fn raise_level(replica: Replica, peers: Arc<dyn Peers>, protocol: u32) {
    let catalog = Catalog::new(&replica);
    loop {
        replica.leadership().wait_until_elected().await;
        if is_raised_to(&catalog.documents(), protocol) {
            return;
        }

        let status = replica.raft().status();
        let others = status.members().filter(|(id, _)| *id != status.node);
        let supported =
            others.map(|(id, member)| peers.protocol(&Peer { id, address: member.address.as_str().into() }));
        let level = supported.fold(protocol, u32::min).max(MIN_LEVEL);

        if !is_raised_to(&catalog.documents(), level) {
            // The write is rejected if the cluster already has an id.
            let create_id = catalog::put_operation(CLUSTER_ID, Some(0), Some(&ClusterId::random(replica.runtime())));
            let operations = [Operation::Raise { level }].into_iter().chain(create_id);
            if replica.propose(operations.map(|operation| operation.to_bytes()).collect()).await.is_ok() {
                continue;
            }
        }
        replica.runtime().clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Copies the level and the cluster id from the log to the node's identity, until the node stops.
pub(crate) async fn track_identity(replica: Replica, identity: Identity) {
    let catalog = Catalog::new(&replica);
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
        replica.leadership().wait_until_serving().await;
        let Ok(id) = catalog::decode(&catalog.documents(), CLUSTER_ID) else { return };
        if let Err(error) = identity.set_cluster_id(id).await {
            tracing::warn!(error = %chain(&error), "could not record the cluster id; will retry at the next start");
        }
    };
    tokio::join!(track_level, record_id);
}
