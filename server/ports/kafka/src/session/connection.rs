//! What a connection remembers about its batches, also when its client logs in again.

use std::sync::Arc;

use kubemq_broker::State;
use parking_lot::Mutex;

use super::service::Service;
use super::unconfirmed::{Arrival, BatchKey, Unconfirmed};

/// The unconfirmed batches of one Kafka connection. Clones belong to the same connection.
#[derive(Clone, Default)]
pub struct KafkaConnection(Arc<Mutex<Unconfirmed>>);

impl KafkaConnection {
    /// See [`Unconfirmed::add`].
    pub(super) fn add_batch(&self, service: &Service, key: BatchKey) -> Arrival {
        self.0.lock().add(key, service.runtime.clock.now())
    }

    /// Call this before the client is asked to retry a batch.
    pub(super) fn expect_retry(&self, service: &Service, key: BatchKey) {
        let applied = service.shared_state.read(State::entry);

        self.0.lock().reject(key, applied);
    }

    /// See [`Unconfirmed::follows_rejected`].
    pub(super) fn follows_rejected(&self, service: &Service, key: BatchKey) -> bool {
        self.0.lock().follows_rejected(key, service.runtime.clock.now())
    }

    /// See [`Unconfirmed::confirm`].
    pub(super) fn confirm(&self, key: BatchKey) {
        self.0.lock().confirm(key);
    }
}
