//! Remembers which receive limits have been the default.
//!
//! A message is stored with its node's default filled in. If the setting changes, or differs between the nodes, only
//! this record tells such a limit from one that a sender asked for.

use kubemq_broker::{Documents, Feature};
use kubemq_proto::validate::DEFAULT_MAX_RECEIVE_COUNT;

use crate::catalog::{Catalog, DEFAULT_RECEIVE_LIMITS, RETRY_BACKOFF};
use crate::replication::replica::Replica;

/// Returns whether any node has had this default. The built-in one needs no record.
pub(crate) fn was_default(documents: &Documents, limit: u32) -> bool {
    limit == DEFAULT_MAX_RECEIVE_COUNT.unsigned_abs() || documents.get(&document(limit)).is_some()
}

/// Records this node's default. Runs until the node stops.
pub(crate) async fn record_default_limit(replica: Replica, limit: u32) {
    let catalog = Catalog::new(&replica);
    loop {
        catalog
            .wait_for(|documents| documents.supports(Feature::DefaultLimits) && !was_default(documents, limit))
            .await;
        replica.leadership().wait_until_serving().await;

        if let Err(error) = catalog.put(&document(limit), Some(0), Some(&true)).await {
            tracing::debug!(%error, "could not record the default receive limit; will retry");
        }
        replica.runtime().clock.sleep(RETRY_BACKOFF).await;
    }
}

fn document(limit: u32) -> String {
    format!("{DEFAULT_RECEIVE_LIMITS}{limit}")
}
