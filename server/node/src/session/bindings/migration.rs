//! Moves the values of bindings from their queues into the catalog, once every member looks for them there.

use std::time::Duration;

use kubemq_broker::{Channel, Feature, Operation, OperationError, Sequences};

use super::state::{BindingState, commit};
use super::state_queue::{self, Queued};
use crate::catalog::{Catalog, CatalogError};
use crate::session::Gateway;

/// The backoff after a value could not be migrated.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);

impl Gateway {
    /// Waits until the cluster is upgraded and this node leads, and then migrates all values, including those of paused
    /// and deleted bindings. Returns when none is left.
    pub async fn migrate_binding_state(self) {
        let replica = self.replica();
        Catalog::new(replica).wait_for(|documents| documents.supports(Feature::BindingState)).await;
        loop {
            replica.leadership().wait_until_leader().await;
            let mut is_complete = true;
            for queue in replica.shared_state().read(state_queue::candidates) {
                if let Err(error) = self.migrate_queue(&queue).await {
                    tracing::warn!(queue, %error, "could not move a binding's state out of its queue; will retry");
                    is_complete = false;
                }
            }
            if is_complete {
                return;
            }
            self.runtime().clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Migrates a queue, unless it belongs to an application.
    async fn migrate_queue(&self, queue: &str) -> Result<(), CatalogError> {
        let Some(binding) = state_queue::newest(self, queue).await?.and_then(|queued| queued.binding) else {
            return Ok(());
        };
        BindingState { gateway: self.clone(), binding, queue: queue.to_owned() }.migrate().await
    }
}

impl BindingState {
    /// Copies the value to its document and removes its queue. A document that exists is newer, and is kept.
    pub(super) async fn migrate(&self) -> Result<(), CatalogError> {
        let gateway = &self.gateway;
        let Some(Queued { channel, sequence, value, .. }) = state_queue::newest(gateway, &self.queue).await? else {
            return Ok(());
        };
        if self.documents().get(&self.document_name()).is_none() {
            match commit(gateway, &self.write_operations(value, Some(0))?).await {
                // After a conflict, the binding has saved a newer value.
                Ok(()) | Err(CatalogError::Rejected(OperationError::Conflict)) => {}
                Err(error) => return Err(error),
            }
        }
        // Acknowledge the messages first, because the deletion of a queue counts them as lost.
        commit(gateway, &[Operation::Ack { channel, sequences: Sequences::range(1, sequence) }]).await?;
        let last_activity =
            gateway.replica().shared_state().read(|state| state.channel_by_id(channel).map(Channel::last_activity));
        if let Some(last_activity) = last_activity {
            commit(gateway, &[Operation::DeleteIfIdle { channel, last_activity }]).await?;
        }
        tracing::info!(binding = self.binding, queue = self.queue, "moved a binding's state out of its queue");
        Ok(())
    }
}
