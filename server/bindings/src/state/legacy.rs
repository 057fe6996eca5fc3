//! Reads what only old releases stored: up to 0.3.0, a binding's value is the newest message of an ordinary queue. The
//! leader moves each into the catalog.

use std::time::Duration;

use kubemq_broker::{Channel, ChannelId, Kind, Operation, OperationError, Sequences, State};
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::CatalogError;

use super::BindingStore;
use super::value::{BindingState, MARKER, StateValue, escape};

/// The backoff after a value could not be migrated.
const RETRY_BACKOFF: Duration = Duration::from_secs(10);
/// The client id of a message is this prefix and the binding's name.
const CLIENT_PREFIX: &str = "bindings/";

/// The newest message of a queue.
pub(super) struct Queued {
    pub(super) channel: ChannelId,
    pub(super) sequence: u64,
    /// The binding that saved it; `None` if it is the message of an application.
    pub(super) binding: Option<String>,
    pub(super) value: StateValue,
}

impl BindingStore {
    /// Waits until this node leads, and then migrates all values, including those of paused
    /// and deleted bindings. Returns when none is left.
    pub(crate) async fn migrate_binding_state(self) {
        loop {
            self.leadership.wait_until_leader().await;
            let mut is_complete = true;
            for queue in self.state.read_local(candidates) {
                if let Err(error) = self.migrate_queue(&queue).await {
                    tracing::warn!(queue, %error, "could not move a binding's state out of its queue; will retry");
                    is_complete = false;
                }
            }
            if is_complete {
                return;
            }
            self.clock.sleep(RETRY_BACKOFF).await;
        }
    }

    /// Migrates a queue, unless it belongs to an application.
    async fn migrate_queue(&self, queue: &str) -> Result<(), CatalogError> {
        let Some(binding) = self.newest(queue).await?.and_then(|queued| queued.binding) else {
            return Ok(());
        };
        BindingState { store: self.clone(), binding, key: queue.to_owned() }.migrate().await
    }

    /// Returns a queue and the sequence of its newest message.
    fn locate(&self, queue: &str) -> Option<(ChannelId, u64)> {
        self.state.read_local(|state| {
            let channel = state.channel(Kind::Queue, queue)?;
            Some((channel.id(), channel.last_sequence()?))
        })
    }

    /// Reads the newest message without taking it, so also one that is in flight, paused or past its TTL.
    pub(super) async fn newest(&self, queue: &str) -> Result<Option<Queued>, Unavailable> {
        let Some((channel, sequence)) = self.locate(queue) else { return Ok(None) };
        let unreadable =
            || Unavailable::Unreadable(format!("the newest message of the queue {queue} is gone or corrupt"));
        let reserved = self.state.index().message(channel, sequence).await?.ok_or_else(unreadable)?;
        let delivery = self.gateway.inspector().read_delivery(&reserved).await?.ok_or_else(unreadable)?;
        let message = delivery.as_sent(Kind::Queue, queue).ok_or_else(unreadable)?.message;
        let is_owner = |binding: &&str| queue.split('.').next() == Some(escape(binding).as_str());
        let binding = message.client.strip_prefix(CLIENT_PREFIX).filter(is_owner).map(str::to_owned);
        let value =
            StateValue { body: String::from_utf8_lossy(&message.body).into_owned(), metadata: message.metadata };
        Ok(Some(Queued { channel, sequence, binding, value }))
    }
}

impl BindingState {
    /// Copies the value to its document and removes its queue. A document that exists is newer, and is kept.
    async fn migrate(&self) -> Result<(), CatalogError> {
        let store = &self.store;
        let Some(Queued { channel, sequence, value, .. }) = store.newest(&self.key).await? else {
            return Ok(());
        };
        if store.documents().get(&self.document_name()).is_none() {
            match store.commit(&self.write_operations(value, Some(0))?).await {
                // After a conflict, the binding has saved a newer value.
                Ok(()) | Err(CatalogError::Rejected(OperationError::Conflict)) => {}
                Err(error) => return Err(error),
            }
        }
        // Acknowledge the messages first, because the deletion of a queue counts them as lost.
        store.commit(&[Operation::Ack { channel, sequences: Sequences::range(1, sequence) }]).await?;
        let last_activity = store.state.read_local(|state| state.channel_by_id(channel).map(Channel::last_activity));
        if let Some(last_activity) = last_activity {
            store.commit(&[Operation::DeleteIfIdle { channel, last_activity }]).await?;
        }
        tracing::info!(binding = self.binding, queue = self.key, "moved a binding's state out of its queue");
        Ok(())
    }
}

/// Returns the queues whose names have the form of a value's key.
fn candidates(state: &State) -> Vec<String> {
    let has_form = |name: &str| name.split('.').nth(1) == Some(MARKER) && name.split('.').count() == 4;
    state.channels(Kind::Queue).filter(|queue| has_form(queue.name())).map(|queue| queue.name().to_string()).collect()
}
