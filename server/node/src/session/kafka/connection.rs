//! Tells the requests of a transactional producer from delayed ones.
//!
//! A client that gives up on a connection repeats its request on another one, or aborts. The first copy may still arrive,
//! even during the next transaction. So each request names a log entry that was applied before it was sent, and the state
//! machine rejects it if that is too old. A live client retries, which proves a newer entry. An abandoned connection
//! does not.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use kubemq_broker::{RequestOrigin, State};
use parking_lot::Mutex;

use super::unconfirmed::{BatchKey, Unconfirmed};
use crate::session::Gateway;

/// What is known about the age of a connection's requests.
#[derive(Clone)]
pub struct KafkaConnection(Arc<ConnectionState>);

struct ConnectionState {
    /// Drawn when the connection first needs it.
    id: OnceLock<u64>,
    /// The last log entry that was applied when the connection was accepted. Its first request may be older, unless the
    /// client waits for a handshake.
    accepted: u64,
    /// A log entry that was applied before the client sent its next request.
    applied: AtomicU64,
    unconfirmed: Mutex<Unconfirmed>,
}

impl Gateway {
    /// Registers a Kafka connection.
    #[must_use]
    pub fn kafka_connection(&self) -> KafkaConnection {
        KafkaConnection(Arc::new(ConnectionState {
            id: OnceLock::new(),
            accepted: last_applied(self),
            applied: AtomicU64::new(0),
            unconfirmed: Mutex::default(),
        }))
    }
}

impl KafkaConnection {
    /// Returns the connection of a client that has just had a response.
    #[must_use]
    pub fn after_handshake(self, gateway: &Gateway) -> Self {
        self.renew(gateway);
        self
    }

    /// Returns the origin of the request that has just arrived.
    pub(super) fn origin(&self, gateway: &Gateway) -> RequestOrigin {
        let connection = *self.0.id.get_or_init(|| gateway.runtime().random.u64());

        RequestOrigin { connection, applied: self.0.applied.load(Ordering::Relaxed) }
    }

    /// Like [`Self::origin`], but takes every request to be newer than its connection. It is for those whose delayed copy
    /// changes no data. Sarama sends no handshake, and retries an initialization on a new connection.
    pub(super) fn likely_origin(&self, gateway: &Gateway) -> RequestOrigin {
        let origin = self.origin(gateway);

        RequestOrigin { applied: origin.applied.max(self.0.accepted), ..origin }
    }

    /// Call this before a response that the client waits for before it sends more.
    pub fn renew(&self, gateway: &Gateway) {
        self.0.applied.fetch_max(last_applied(gateway), Ordering::Relaxed);
    }

    /// Registers a batch that has arrived. Returns whether no earlier one is unconfirmed.
    pub(super) fn add_batch(&self, gateway: &Gateway, key: BatchKey) -> bool {
        let now = gateway.runtime().clock.now();
        let mut unconfirmed = self.0.unconfirmed.lock();

        if let Some(applied) = unconfirmed.add(key, now) {
            self.0.applied.fetch_max(applied, Ordering::Relaxed);
        }
        unconfirmed.is_first(key, now)
    }

    /// Call this before the client is asked to retry a batch. Clients pipeline batches, so only the retry of this batch is
    /// known to be newer than the response.
    pub(super) fn expect_retry(&self, gateway: &Gateway, key: BatchKey) {
        let applied = last_applied(gateway);

        self.0.unconfirmed.lock().reject(key, applied);
    }

    /// See [`Unconfirmed::follows_rejected`].
    pub(super) fn follows_rejected(&self, gateway: &Gateway, key: BatchKey) -> bool {
        self.0.unconfirmed.lock().follows_rejected(key, gateway.runtime().clock.now())
    }

    /// See [`Unconfirmed::confirm`].
    pub(super) fn confirm(&self, key: BatchKey) {
        self.0.unconfirmed.lock().confirm(key);
    }
}

fn last_applied(gateway: &Gateway) -> u64 {
    gateway.replica().dispatcher().read(State::entry)
}
