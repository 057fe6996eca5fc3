//! Everything between a consumer's request and its queue messages: waiting for them, reading their bodies, and fitting
//! them into a response. What happens to them afterwards is in [`settle`](super::settle).
//!
//! A request is a [`Fetch`], which says how much to take and how long to wait. With the name of its queue, that is a
//! [`Take`]. The caller's [`Receiver`] checks the permission. The node's [`QueueReader`] then opens a `Poll` on the
//! leader, which is the consumer's position among those that wait.

pub(crate) mod batching;
pub(crate) mod bodies;
pub(crate) mod consumer;
pub(crate) mod named_streams;
pub(crate) mod peek;
mod purge;
pub(crate) mod receipts;
mod stalls;
pub(crate) mod take;

use kubemq_policy::rules::Rules;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::Links;
use kubemq_replica::response_budget::ResponseBudget;
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Replica, StateReader, Unavailable};
use kubemq_runtime::sync::SyncArc;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use self::batching::{DEFAULT_MAX_LATENESS, LateQueues};
pub use self::consumer::{Consumer, DeliveryBatch, RESPONSE_OVERHEAD_BYTES, Received, Receiver, StoredMessages};
pub use self::named_streams::{NamedStream, NamedStreams, Replacement};
pub use self::peek::Peeked;
pub use self::receipts::LeaseAction;
use self::stalls::StallDetector;
use self::take::FAILOVER_GRACE_PERIOD;
pub use self::take::{Fetch, Take};
use super::Caller;
use super::common::Common;
use super::deadline::DELIVERY_MARGIN;
use super::settle::Settlements;

/// The service that takes messages from queues, or peeks at them, for all consumers of this node. It checks no
/// permissions.
pub struct QueueReader {
    node: u64,
    clock: Clock,
    time: ClusterClock,
    status: NodeStatus,
    leadership: SyncArc<Leadership>,
    shared_state: SharedState,
    state: StateReader,
    messages: MessageStore,
    links: Links,
    rules: Rules,
    settlements: Settlements,
    /// Shared with the readers of stored events.
    budget: ResponseBudget,
    is_clustered: bool,
    is_strict: bool,
    late_queues: LateQueues,
    stalls: Mutex<StallDetector>,
}

impl QueueReader {
    pub(super) fn new(replica: &Replica, common: &Common, settlements: Settlements) -> Self {
        Self {
            node: replica.node(),
            clock: replica.runtime().clock.clone(),
            time: replica.clock(),
            status: replica.status(),
            leadership: replica.leadership().clone(),
            shared_state: replica.shared_state().clone(),
            state: replica.state(),
            messages: replica.messages(),
            links: replica.links().clone(),
            rules: replica.rules().clone(),
            is_strict: common.is_strict,
            settlements,
            budget: common.response_budget.clone(),
            is_clustered: common.messaging.pubsub.is_clustered(),
            late_queues: LateQueues::default(),
            stalls: Mutex::default(),
        }
    }

    /// Fails if this node cannot serve, and so does not know whether a queue is empty.
    fn check_serving(&self) -> Result<(), Unavailable> {
        self.status.why_not_serving().map_or(Ok(()), |outage| Err(outage.into()))
    }

    /// Checks, without the leader, that an empty result would be true.
    fn check_nothing_ready(&self, channel: &str) -> Result<(), Unavailable> {
        self.check_serving()?;

        if self.shared_state.queues().may_have_ready(channel, self.time.now().0) {
            return Err(Unavailable::Undelivered);
        }
        Ok(())
    }

    /// Returns until when a poll with this deadline waits for a leader.
    fn leader_deadline(&self, caller: &Caller, deadline: Instant) -> Instant {
        let max_lateness = caller.max_lateness.unwrap_or(DEFAULT_MAX_LATENESS).min(DEFAULT_MAX_LATENESS);

        // An outage that outlasts a failover is reported early, so that the client can try another node.
        let grace_period = match self.check_serving() {
            Ok(()) => max_lateness.saturating_sub(DELIVERY_MARGIN).max(FAILOVER_GRACE_PERIOD),
            Err(_) => FAILOVER_GRACE_PERIOD,
        };
        caller.deadline.limit_wait(deadline + grace_period, DELIVERY_MARGIN).max(deadline)
    }

    /// Waits for a leader connection. Returns whether there is one before `deadline`. Cancel safe.
    async fn wait_for_leader(&self, deadline: Instant) -> bool {
        self.leadership.is_serving()
            || self.clock.timeout_at(deadline, self.leadership.wait_until_serving()).await.is_ok()
    }
}
