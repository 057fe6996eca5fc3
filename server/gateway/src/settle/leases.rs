//! The leases of the messages that this node's streams hold. The node renews them for as long as a stream is open.
//!
//! Once a lease has begun, the replicated state says that its message is in flight. The holder then tells the dispatcher
//! nothing, and releases the message by ending the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, JobOperation, Kind, LeaseGuard, Operation, Sequences};
use kubemq_runtime::Instant;
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

use super::Settlements;
use crate::send::arrival::millis;

/// How often a node renews the leases that are due, and the leader looks for overdue ones.
pub(crate) const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node looks for transactions whose leases have ended.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How many times a lease is renewed within its duration. All but one may be lost.
const RENEWALS_PER_LEASE: u32 = 4;

/// The lease of the messages of one take.
pub(super) struct HeldLease {
    pub(super) token: u64,
    pub(super) duration: Duration,
    /// Exists once the lease is known to have begun.
    pub(super) renewal: Option<Renewal>,
}

impl HeldLease {
    /// Returns the operation that ends those of these leases that have not ended.
    pub(super) fn end(&self, queue: ChannelId, sequences: Sequences) -> Operation {
        JobOperation::EndLeases { sequences, token: self.token, guard: LeaseGuard::None }.on(queue)
    }
}

/// The leases that this node renews, by token. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Renewals(Arc<Shared>);

#[derive(Default)]
struct Shared {
    by_token: Mutex<BTreeMap<u64, Renewed>>,
    added: Notify,
}

struct Renewed {
    queue: ChannelId,
    name: Arc<str>,
    /// The messages as they were delivered. Some may have been settled since.
    sequences: Sequences,
    duration: Duration,
    due: Instant,
}

/// Keeps a lease in [`Renewals`].
pub(super) struct Renewal {
    renewals: Renewals,
    token: u64,
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.renewals.0.by_token.lock().remove(&self.token);
    }
}

impl Settlements {
    /// Starts to renew a lease that has just begun.
    pub(super) fn renew(&self, queue: ChannelId, name: Arc<str>, sequences: Sequences, lease: &HeldLease) -> Renewal {
        let HeldLease { token, duration, .. } = *lease;
        let due = self.0.runtime.clock.now() + duration / RENEWALS_PER_LEASE;
        let renewals = self.0.renewals.clone();

        renewals.0.by_token.lock().insert(token, Renewed { queue, name, sequences, duration, due });
        renewals.0.added.notify_one();
        Renewal { renewals, token }
    }

    /// Returns the operation that extends leases of the queue `name` by `duration`, up to its `processingTimeout`.
    pub(crate) fn extension(&self, name: &str, sequences: Sequences, token: u64, duration: Duration) -> JobOperation {
        let timeout = self.0.rules.resolve(Kind::Queue, name).and_then(|settings| settings.processing_timeout);

        JobOperation::ExtendLeases { sequences, token, duration_ms: millis(duration), max_ms: timeout.map(millis) }
    }

    /// Renews the leases of this node's streams, until the node stops.
    pub(crate) async fn renew_leases(&self) {
        let renewals = &self.0.renewals.0;
        let clock = &self.0.runtime.clock;
        let mut reviewed_at = clock.now();
        loop {
            if renewals.by_token.lock().is_empty() {
                renewals.added.notified().await;
            }
            clock.sleep(LEASE_CHECK_INTERVAL).await;

            let now = clock.now();
            if now.since(reviewed_at) >= REVIEW_INTERVAL {
                reviewed_at = now;
                self.close_ended_transactions();
            }

            // Waiting keeps renewals from piling up while there is no leader. The next one repairs a failure.
            self.0.proposer.submit(self.due_renewals(now)).await.ok();
        }
    }

    fn due_renewals(&self, now: Instant) -> Vec<Bytes> {
        let mut operations = Vec::new();
        for (token, lease) in self.0.renewals.0.by_token.lock().iter_mut().filter(|(_, lease)| lease.due <= now) {
            lease.due = now + lease.duration / RENEWALS_PER_LEASE;

            let extension = self.extension(&lease.name, lease.sequences.clone(), *token, lease.duration);
            operations.push(extension.on(lease.queue).to_bytes());
        }
        operations
    }

    fn close_ended_transactions(&self) {
        let queues: BTreeSet<Arc<str>> =
            self.0.renewals.0.by_token.lock().values().map(|it| Arc::clone(&it.name)).collect();

        queues.iter().for_each(|queue| self.0.transactions.close_those_without_leases(queue));
    }
}
