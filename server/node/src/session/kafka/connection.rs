//! Tells the requests of a transactional producer from delayed ones.
//!
//! A client that gives up on a connection repeats its request on another one, or aborts. The first copy may still arrive,
//! even during the next transaction. So each request names a log entry that was applied before it was sent, and the state
//! machine rejects it if that is too old. A live client retries, which proves a newer entry. An abandoned connection
//! does not.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use kubemq_broker::{BatchId, ChannelId, RequestOrigin, State};
use kubemq_runtime::Instant;
use parking_lot::Mutex;

use super::first_batches::FirstBatches;
use crate::session::Gateway;

/// A rejected batch that has not been retried for this long gives way to another one.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);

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
    rejected: Mutex<Option<RejectedBatch>>,
    first_batches: Mutex<FirstBatches>,
}

/// A batch of an idempotent producer, and where it goes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchKey {
    pub(super) topic: ChannelId,
    pub(super) partition: u16,
    pub(super) id: BatchId,
}

struct RejectedBatch {
    key: BatchKey,
    /// The last log entry that was applied before the response.
    applied: u64,
    time: Instant,
}

impl Gateway {
    /// Registers a Kafka connection.
    #[must_use]
    pub fn kafka_connection(&self) -> KafkaConnection {
        KafkaConnection(Arc::new(ConnectionState {
            id: OnceLock::new(),
            accepted: last_applied(self),
            applied: AtomicU64::new(0),
            rejected: Mutex::default(),
            first_batches: Mutex::default(),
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

    /// See [`FirstBatches::admit`].
    pub(super) fn admit_first_batch(&self, gateway: &Gateway, key: BatchKey) -> bool {
        self.0.first_batches.lock().admit(key, gateway.runtime().clock.now())
    }

    /// Call this before a response that the client waits for before it sends more.
    pub fn renew(&self, gateway: &Gateway) {
        self.0.applied.fetch_max(last_applied(gateway), Ordering::Relaxed);
    }

    /// Call this before a batch is rejected as too old. Clients pipeline batches, so only the retry of this batch is known
    /// to be newer than the response.
    pub(super) fn expect_retry(&self, gateway: &Gateway, key: BatchKey) {
        let applied = last_applied(gateway);
        let time = gateway.runtime().clock.now();

        let mut rejected = self.0.rejected.lock();
        if rejected.as_ref().is_none_or(|earlier| time.since(earlier.time) >= RETRY_TIMEOUT) {
            *rejected = Some(RejectedBatch { key, applied, time });
        }
    }

    /// Returns a log entry that was applied before the client sent a batch, which may be the expected retry.
    pub(super) fn applied_before(&self, key: BatchKey) -> u64 {
        if let Some(retried) = self.0.rejected.lock().take_if(|rejected| rejected.key == key) {
            self.0.applied.fetch_max(retried.applied, Ordering::Relaxed);
        }

        self.0.applied.load(Ordering::Relaxed)
    }
}

fn last_applied(gateway: &Gateway) -> u64 {
    gateway.replica().dispatcher().read(State::entry)
}
