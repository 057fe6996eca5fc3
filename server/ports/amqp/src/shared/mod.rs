//! What the parts of one connection share. They are members of one group, and so never run in parallel.

mod backlog;
mod output;
mod publisher;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use kubemq_broker::ChannelId;
use kubemq_runtime::group::GroupHandle;
use kubemq_runtime::sync::watch;
use kubemq_status::LogLimiter;
use parking_lot::Mutex;

pub use self::backlog::MAX_BACKLOG_BYTES;
pub(crate) use self::backlog::{Backlog, Charge, PortBacklog};
pub(crate) use self::output::{Frames, Output};
pub(crate) use self::publisher::{Progress, Publish, Publisher};
use crate::exception::Exception;
use crate::service::{Amqp, Claim};
use crate::topology::Client;

/// A connection checks which of its exclusive queues still exist whenever their number reaches a multiple of this.
const EXCLUSIVE_QUEUES_PER_CHECK: usize = 256;

/// What a client has said about itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Capabilities {
    /// It understands `basic.cancel` from the broker.
    pub cancel_notifications: bool,
    /// It understands `connection.blocked`.
    pub blocked_notifications: bool,
    /// It expects every prefetch to apply to the whole channel, at once.
    pub global_prefetch: bool,
}

/// An open connection.
pub(crate) struct Connection {
    pub amqp: Amqp,
    pub capabilities: Capabilities,
    pub group: GroupHandle,
    pub output: Output,
    pub publisher: Publisher,
    /// The number of its deliveries that the client has not settled.
    pub unsettled: AtomicUsize,
    /// The size of the messages in its open transactions.
    pub transaction_bytes: AtomicUsize,
    /// Limits the warnings that the clients of this port can cause.
    pub warnings: Arc<LogLimiter>,
    /// It is replaced when the client renews its credentials.
    client: Mutex<Arc<Client>>,
    failure: watch::Sender<Option<Exception>>,
    exclusive_queues: Mutex<BTreeMap<ChannelId, Claim>>,
}

impl Connection {
    pub(crate) fn new(
        client: Client,
        capabilities: Capabilities,
        group: GroupHandle,
        output: Output,
        warnings: Arc<LogLimiter>,
    ) -> Self {
        Self {
            amqp: client.amqp.clone(),
            capabilities,
            group,
            output,
            publisher: Publisher::default(),
            unsettled: AtomicUsize::new(0),
            transaction_bytes: AtomicUsize::new(0),
            warnings,
            client: Mutex::new(Arc::new(client)),
            failure: watch::channel(None).0,
            exclusive_queues: Mutex::default(),
        }
    }

    pub(crate) fn client(&self) -> Arc<Client> {
        Arc::clone(&self.client.lock())
    }

    pub(crate) fn replace_client(&self, client: Client) {
        *self.client.lock() = Arc::new(client);
    }

    /// Asks for the connection to be closed. The first reason counts.
    pub(crate) fn fail(&self, reason: Exception) {
        self.failure.send_if_modified(|failure| failure.is_none() && failure.replace(reason).is_none());
    }

    /// Returns why the connection must be closed, if it must.
    pub(crate) fn failure(&self) -> Option<Exception> {
        self.failure.borrow().clone()
    }

    /// Waits until the connection must be closed. Cancel safe.
    pub(crate) async fn failed(&self) -> Exception {
        let mut changes = self.failure.subscribe();
        loop {
            if let Some(failure) = self.failure() {
                return failure;
            }
            changes.changed().await.ok();
        }
    }

    /// Keeps an exclusive queue until the connection ends.
    pub(crate) fn keep_exclusive(&self, queue: ChannelId, claim: Claim) {
        let mut queues = self.exclusive_queues.lock();
        queues.insert(queue, claim);

        if queues.len().is_multiple_of(EXCLUSIVE_QUEUES_PER_CHECK) {
            let is_deleted = |id: &ChannelId, _: &mut Claim| self.amqp.read(|state| state.channel_by_id(*id).is_none());
            queues.extract_if(.., is_deleted).for_each(|(_, claim)| claim.forget());
        }
    }

    pub(crate) async fn delete_exclusive_queues(&self) {
        let queues = std::mem::take(&mut *self.exclusive_queues.lock());

        Claim::release_all(queues.into_values()).await;
    }
}
