//! Everything between a caller's message and the outbox: checks, rules, routes and encoding.
//!
//! Queue messages are validated, encoded once and submitted together, and each gets its own result.
//!
//! A rejected message does not affect the others. A send waits only for outbox capacity and for its commit.

pub(crate) mod arrival;
pub(crate) mod corrected;
mod delayed;
pub(crate) mod events;
pub(crate) mod producer;
pub mod publishing;
mod routed;

use std::sync::Arc;

use kubemq_broker::{Kind, Operation, Outcome};
use kubemq_formats::{Enqueue, Message};
use kubemq_policy::access::Action;
use kubemq_policy::routing::Routing;
use kubemq_policy::rules::Rules;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::{ClusterClock, Leadership, NodeStatus, Outbox, Proposer, Replica, Unavailable};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::{Semaphore, SyncArc};
use kubemq_status::traffic::Traffic;

use self::arrival::PublishPlan;
pub use self::arrival::{Arrivals, DeadLetter, Origin, WorkQueue};
pub use self::corrected::Original;
pub use self::events::Events;
use self::producer::PendingResults;
use self::producer::fan_out::MAX_STAGED_COPY_BYTES;
pub use self::producer::{Producer, Published, Receipt};
use self::publishing::PendingRequests;
pub use self::routed::{PreparedRoute, RouteReceipt, Routed};
use super::common::Common;
use super::notices::Notices;
use super::traces::Traces;
use super::{Error, Gateway, GatewayCounters, Messaging, Session, validate};

/// What the producers of one node share.
pub(super) struct Sending {
    pub(super) arrivals: Arrivals,
    /// The requests of all publish streams that wait for a response.
    pub(super) pending: PendingRequests,
    routing: Routing,
    /// Has a permit for each byte that copies of routed messages may use before they are submitted.
    copy_memory: Arc<Semaphore>,
    limits: QueueLimits,
    rules: Rules,
    proposer: Proposer,
    outbox: Arc<Outbox>,
    leadership: SyncArc<Leadership>,
    status: NodeStatus,
    time: ClusterClock,
    runtime: Runtime,
    messaging: Messaging,
    traffic: Traffic,
    traces: Traces,
    notices: Arc<Notices>,
    counters: Arc<GatewayCounters>,
}

impl Sending {
    pub(super) fn new(replica: &Replica, common: &Common, routing: Routing) -> Self {
        Self {
            arrivals: Arrivals::new(replica, common),
            pending: PendingRequests::default(),
            routing,
            copy_memory: Arc::new(Semaphore::new(MAX_STAGED_COPY_BYTES)),
            limits: common.limits.clone(),
            rules: replica.rules().clone(),
            proposer: replica.proposer(),
            outbox: Arc::clone(replica.proposer().outbox()),
            leadership: replica.leadership().clone(),
            status: replica.status(),
            time: replica.clock(),
            runtime: replica.runtime().clone(),
            messaging: common.messaging.clone(),
            traffic: common.messaging.pubsub.traffic().clone(),
            traces: common.traces.clone(),
            notices: Arc::clone(&common.notices),
            counters: Arc::clone(&common.counters),
        }
    }
}

/// The caller's operations that send messages to queues and routes.
#[derive(Clone, Copy)]
pub struct Sender<'a> {
    pub(super) session: &'a Session,
    sending: &'a Sending,
}

impl Session {
    /// Returns the caller's operations that send messages to queues and routes.
    #[must_use]
    #[inline]
    pub fn sender(&self) -> Sender<'_> {
        Sender { session: self, sending: &self.gateway.0.sending }
    }
}

impl<'a> Sender<'a> {
    /// Returns whether the node routes messages, and its routing table.
    #[must_use]
    pub fn routing(self) -> &'a Routing {
        &self.sending.routing
    }

    /// Stores one message in its queue.
    pub async fn send(self, message: Enqueue) -> Published {
        Published::only(self.send_all([message]).await)
    }

    /// Stores messages in their queues and returns one result for each, in order. They succeed or fail independently.
    pub async fn send_all(self, messages: impl IntoIterator<Item = Enqueue>) -> Vec<Published> {
        self.sending.arrivals.wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        producer.enqueue(messages);
        producer.commit().await
    }

    /// Stores a binding's dead letter in the queue that the message names. Its policy applies again after a redrive.
    pub async fn send_dead_letter(self, mut message: Enqueue, record: &DeadLetter) -> Published {
        let Message { id, client, channel, .. } = &message.message;
        let checked = self.session.check(client, Kind::Queue, channel, Action::Send);
        if let Err(error) = checked.and_then(|()| validate::queue_destination(channel)) {
            return Published { id: id.clone(), result: Err(error) };
        }

        self.session.record_send(client, Kind::Queue, channel);
        self.sending.arrivals.wait_for_rules().await;

        let plan = record.plan(&mut message);
        let mut producer = Producer::new(self.session);
        producer.enqueue_planned(message, &plan);
        Published::only(producer.commit().await)
    }

    /// Returns the operation that stores a dead letter like [`Self::send_dead_letter`], without a permission check. Returns
    /// `None` if the message is rejected.
    pub(crate) fn prepare_dead_letter(self, mut message: Enqueue, record: &DeadLetter) -> Option<Operation> {
        let plan = record.plan(&mut message);

        self.prepare_planned(message, &plan).ok().map(|(publish, _)| publish)
    }

    /// Checks that the node can store messages now.
    ///
    /// # Errors
    ///
    /// If there is no leader or no space, the disk hangs, or the node is out of service.
    pub fn can_store(self) -> Result<(), Error> {
        let status = &self.sending.status;
        if status.is_disk_stalled() {
            return Err(Unavailable::DiskStalled.into());
        }
        if let Some(outage) = status.why_not_serving() {
            return Err(Unavailable::from(outage).into());
        }
        if !status.is_ready() {
            return Err(Unavailable::NotLeader.into());
        }
        self.sending.arrivals.no_space_error().map_or(Ok(()), Err)
    }

    /// Checks a queue message or a stored event like any send, and returns the operation that stores it.
    ///
    /// # Errors
    ///
    /// The result of the send, if the message is rejected.
    pub fn prepare_send(self, kind: Kind, message: Enqueue) -> Result<(Operation, PendingSend), Published> {
        let mut producer = Producer::new(self.session);
        if kind == Kind::Queue {
            producer.enqueue([message]);
        } else {
            producer.store_event(message.message);
        }
        self.take_prepared(&mut producer)
    }

    /// Like [`Sender::prepare_send`], for a queue message whose arrival the caller has planned.
    fn prepare_planned(self, message: Enqueue, plan: &PublishPlan) -> Result<(Operation, PendingSend), Published> {
        let mut producer = Producer::new(self.session);
        producer.enqueue_planned(message, plan);
        self.take_prepared(&mut producer)
    }

    fn take_prepared(self, producer: &mut Producer<'_>) -> Result<(Operation, PendingSend), Published> {
        let (operations, batch) = producer.take_batch();
        match operations.first().and_then(|publish| Operation::decode(publish).ok()) {
            Some(publish) => Ok((publish, PendingSend(batch))),
            None => Err(Published::only(batch.finish(self.sending, Ok(Vec::new())))),
        }
    }
}

/// A send that the caller commits itself, as one step of a chain, and whose outcome is not known yet.
pub struct PendingSend(PendingResults);

impl PendingSend {
    /// Counts the send, and returns its result given the outcomes of its chain.
    #[must_use]
    pub fn finish(self, gateway: &Gateway, outcomes: Result<Vec<Outcome>, Unavailable>) -> Published {
        Published::only(self.0.finish(&gateway.0.sending, outcomes))
    }
}
