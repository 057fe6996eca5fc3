//! What a gateway needs from the leader, which commits operations and delivers queue messages.
//!
//! A [`Leader`] is a connection to the current leader: [`Local`] within this process, or [`Remote`] over a link.
//! Arguments and results are plain data, the caller is identified by its node id, and nothing borrows the leader's
//! state. Calls on one connection arrive in order.
//!
//! Three conditions are distinct. A node *can submit* while its outbox knows a leader. A leader *may deliver* messages
//! while its lease is valid. A node is *ready* for clients once it knows a leader and is connected to it.

mod local;
mod remote;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::{ChannelId, Operation};
use kubemq_raft::Submit;
use parking_lot::RwLock;

pub(crate) use self::local::Local;
pub(crate) use self::remote::Remote;
use crate::dispatch::{LeaderPoll, PollRequest, Reserved};
use crate::replication::unavailable::Unavailable;

/// How long a call waits for a leader before it fails. The time starts again after a stall of this process.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff before leadership is checked again.
pub const LEADER_RETRY_BACKOFF: Duration = Duration::from_millis(2);

/// Sequences of one channel, ascending.
pub(crate) type Ascending<'a> = &'a mut dyn Iterator<Item = u64>;

/// A connection to the current leader, through which a gateway commits operations and polls queues.
pub trait Leader: Send + Sync + 'static {
    /// Returns where batches go: the batcher itself, or the link to it. Each node learns the outcomes of its batches by
    /// applying them.
    fn batcher(&self) -> &dyn Submit;

    /// Returns whether this is certainly still the leader, so that the messages it has reserved may be delivered.
    fn may_deliver(&self) -> bool;

    /// Opens a poll on a queue.
    fn open_poll(&self, request: PollRequest) -> Box<dyn LeaderPoll>;

    /// Releases messages that consumers at `gateway` received and did not settle. They become ready again in their old
    /// positions.
    fn release(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>);

    /// Like [`Leader::release`], for messages that no consumer has seen. They do not become redeliveries.
    fn release_undelivered(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>);

    /// Releases a message whose size, `bytes`, exceeds its consumer's limit. Other consumers that do not accept that
    /// size skip it too.
    fn skip_oversized(&self, channel: ChannelId, sequence: u64, bytes: u64);

    /// Reports that consumers at `gateway` are settling these messages. If the settlement is lost, they become ready
    /// again under the next leader.
    fn mark_settling(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>);

    /// Like [`Leader::mark_settling`], for reserved messages that are removed because they have expired. They do not count
    /// against their queue's rate.
    fn skip_expired(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>);

    /// Reports that consumers at `gateway` hold these messages.
    fn claim(&self, gateway: u64, channel: ChannelId, sequences: Ascending<'_>);

    /// Reports that the body of a message is unreadable. `is_held` is true if the message was reserved for the caller,
    /// and false if it was only peeked at. Returns whether it was newly marked.
    fn mark_corrupt(&self, message: &Reserved, is_held: bool) -> bool;

    /// Returns up to `max` ready messages from sequence `from` on, without reserving them. An empty result means that
    /// there are none.
    fn peek(&self, channel: &str, from: u64, max: usize) -> BoxFuture<'static, Vec<Reserved>>;

    /// Returns a future that completes when the next message after this call becomes ready in a queue.
    fn arrival(&self, channel: &str) -> BoxFuture<'static, ()>;

    /// Returns the operation that removes a queue's current messages, except those in flight at any node. Returns
    /// `None` if there is no such queue.
    ///
    /// # Errors
    ///
    /// [`Unavailable::NotLeader`] if the leader was lost before it responded.
    fn purge(&self, channel: &str) -> BoxFuture<'static, Result<Option<Operation>, Unavailable>>;
}

/// The switchable connection to the current leader. Without a leader it points to the local one, which then executes
/// nothing. Clones share it.
#[derive(Clone)]
pub struct LeaderConnection(Arc<RwLock<Arc<dyn Leader>>>);

impl LeaderConnection {
    pub fn new(leader: Arc<dyn Leader>) -> Self {
        Self(Arc::new(RwLock::new(leader)))
    }

    /// Returns the current leader. The result stays bound to that leader, and stops working after a leader change.
    #[inline]
    pub fn current(&self) -> Arc<dyn Leader> {
        Arc::clone(&self.0.read())
    }

    pub(crate) fn switch_to(&self, leader: Arc<dyn Leader>) {
        *self.0.write() = leader;
    }
}
