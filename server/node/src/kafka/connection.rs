//! What a connection remembers about its batches, also when its client logs in again.

use std::sync::Arc;

use kubemq_broker::State;
use parking_lot::Mutex;

use super::unconfirmed::{Arrival, BatchKey, Unconfirmed};
use crate::session::Gateway;

/// The unconfirmed batches of one Kafka connection. Clones belong to the same connection.
#[derive(Clone, Default)]
pub struct KafkaConnection(Arc<Mutex<Unconfirmed>>);

impl KafkaConnection {
    /// See [`Unconfirmed::add`].
    pub(super) fn add_batch(&self, gateway: &Gateway, key: BatchKey) -> Arrival {
        self.0.lock().add(key, gateway.runtime().clock.now())
    }

    /// Call this before the client is asked to retry a batch.
    pub(super) fn expect_retry(&self, gateway: &Gateway, key: BatchKey) {
        let applied = gateway.replica().shared_state().read(State::entry);

        self.0.lock().reject(key, applied);
    }

    /// See [`Unconfirmed::follows_rejected`].
    pub(super) fn follows_rejected(&self, gateway: &Gateway, key: BatchKey) -> bool {
        self.0.lock().follows_rejected(key, gateway.runtime().clock.now())
    }

    /// See [`Unconfirmed::confirm`].
    pub(super) fn confirm(&self, key: BatchKey) {
        self.0.lock().confirm(key);
    }
}
