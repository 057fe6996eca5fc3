//! What an authenticated caller can do, independent of any wire protocol. This is the only entry point to the broker.
//!
//! Every operation is a method of a [`Session`] or of a value that a session returns. Operations take the
//! protocol-neutral [messages](crate::types::message), fail with an [`Error`], and check permissions themselves. The
//! [`Gateway`] holds the state that the sessions of a node share.
//!
//! Start reading in [`caller`], then [`take`] and [`held`].

mod arrival;
mod audit;
pub(crate) mod batching;
pub mod bindings;
mod caller;
mod channels;
pub(crate) mod closes;
mod consumer;
mod counters;
mod deadline;
mod delayed;
mod delivery;
mod entry_reader;
mod error;
mod events;
mod held;
mod holders;
mod idempotency;
mod incidents;
mod inspect;
pub(crate) mod kafka;
mod key_backlog;
pub mod lag;
pub(crate) mod named_streams;
mod notices;
mod overdue;
mod permit;
mod prefetch;
mod prepare;
pub(crate) mod processing_timeout;
pub(crate) mod producer;
pub mod publishing;
mod receive;
mod redelivery;
mod relay;
pub(crate) mod remote_events;
mod remote_settlement;
mod replace;
mod report;
mod requests;
pub(crate) mod response_limit;
mod send;
mod stalls;
mod start_recorder;
pub mod stream;
pub mod subscription;
pub(crate) mod take;
#[cfg(test)]
mod tests;
pub mod traces;
mod transaction_table;
pub mod transactions;
mod unsettled;
pub mod validate;

use std::sync::{Arc, OnceLock};

use kubemq_proto::subscribe::CompatibilityMode;
pub use kubemq_proto::subscribe::Position;
use kubemq_proto::validate::QueueLimits;
use kubemq_runtime::Runtime;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Semaphore, SyncArc};

use crate::coordinator::GroupCoordinator;
use crate::maintenance::shared_retention::SharedRetention;
use crate::pubsub::PubSub;
pub(crate) use crate::replication::leadership::LEADER_RETRY_BACKOFF;
pub use crate::replication::outbox::Submitted;
use crate::replication::replica::Replica;
pub use crate::replication::replica::Unavailable;
use crate::types::clients::Clients;
pub use crate::types::codec::Encoded;
use crate::types::log_limiter::LogLimiter;
pub use crate::types::message::{
    DeliveredEvent, Dequeued, Enqueue, Message, Partition, Policy, Request, RequestKind, Response, Subscriber,
};
pub use crate::types::report::Holder;
use crate::types::routing::Routing;
use crate::types::traffic::Traffic;

use crate::types::response_budget::ResponseBudget;
pub use crate::types::response_budget::{MemoryReservation, Transfer};
pub use arrival::{DeadLetter, Origin, WorkQueue};
pub use audit::{AuditEvent, AuditRecord};
pub use caller::{Caller, Identity, Role, Session};
pub(crate) use channels::Obstacles;
pub use channels::{ChannelView, Channels, PubSubChannel};
pub use consumer::{Consumer, Fetch};
pub use counters::GatewayCounters;
pub use deadline::Deadline;
pub use delivery::Delivery;
pub use error::Error;
pub use events::Subscription;
pub use held::{Destination, Held};
pub use idempotency::IdempotencyKey;
pub use kafka::{Fetched, KafkaConnection, KafkaSession, PendingProduce};
use notices::Notices;
pub use prepare::PendingSend;
pub use processing_timeout::TimeoutCounts;
pub use producer::{Producer, Published, Receipt};
pub use receive::{DeliveryBatch, Received, StoredMessages};
pub use relay::Relay;
pub use response_limit::{DeferredAck, ObservedSizes, OversizeWatch, ResponseLimit};
pub use take::{Peeked, Take};
use transaction_table::Transactions;

/// The state that all sessions of this node share. Clones refer to the same gateway.
#[derive(Clone)]
pub struct Gateway(SyncArc<GatewayInner>);

struct GatewayInner {
    replica: Replica,
    coordinator: GroupCoordinator,
    counters: GatewayCounters,
    notices: Notices,
    denials: LogLimiter,
    clients: Clients,
    pubsub: PubSub,
    limits: QueueLimits,
    response_budget: ResponseBudget,
    size_rejections: response_limit::SizeRejections,
    transactions: Transactions,
    closes: parking_lot::Mutex<closes::CloseCounts>,
    requeue_turns: arrival::RequeueTurns,
    holders: holders::Holders,
    named_streams: named_streams::NamedStreams,
    late_queues: batching::LateQueues,
    stalls: parking_lot::Mutex<stalls::StallDetector>,
    key_backlogs: key_backlog::RecentCounts,
    timeouts: processing_timeout::TimeoutStats,
    tracer: OnceLock<traces::Tracer>,
    routing: Routing,
    binding_sources: bindings::SourcesCache,
    kafka: kafka::Shared,
    /// Has a permit for each byte that copies of routed messages may use before they are submitted.
    copy_memory: Arc<Semaphore>,
    subscriptions: CompatibilityMode,
    compatibility: CompatibilityMode,
}

/// The settings of a gateway.
pub(crate) struct Settings {
    pub(crate) limits: QueueLimits,
    pub(crate) routing: Routing,
    /// The compatibility mode of subscriptions to stored events.
    pub(crate) subscriptions: CompatibilityMode,
    /// The compatibility mode of everything else.
    pub(crate) compatibility: CompatibilityMode,
    pub(crate) retention: SharedRetention,
}

impl Gateway {
    pub(crate) fn new(replica: Replica, pubsub: PubSub, settings: Settings) -> Self {
        let Settings { limits, routing, subscriptions, compatibility, retention } = settings;
        let response_budget = ResponseBudget::new(limits.response_budget_bytes);
        Self(SyncArc::new(GatewayInner {
            notices: Notices::new(replica.runtime().clock.clone()),
            coordinator: GroupCoordinator::new(replica.clone()),
            replica,
            counters: GatewayCounters::default(),
            denials: LogLimiter::default(),
            clients: Clients::default(),
            pubsub,
            limits,
            response_budget,
            size_rejections: response_limit::SizeRejections::default(),
            transactions: Transactions::default(),
            closes: parking_lot::Mutex::default(),
            requeue_turns: arrival::RequeueTurns::default(),
            holders: holders::Holders::default(),
            named_streams: named_streams::NamedStreams::default(),
            late_queues: batching::LateQueues::default(),
            stalls: parking_lot::Mutex::default(),
            key_backlogs: key_backlog::RecentCounts::default(),
            timeouts: processing_timeout::TimeoutStats::default(),
            tracer: OnceLock::new(),
            routing,
            binding_sources: bindings::SourcesCache::default(),
            kafka: kafka::Shared::new(retention),
            copy_memory: Arc::new(Semaphore::new(producer::fan_out::MAX_STAGED_COPY_BYTES)),
            subscriptions,
            compatibility,
        }))
    }

    /// Returns this node's replica of the cluster state.
    #[must_use]
    pub fn replica(&self) -> &Replica {
        &self.0.replica
    }

    /// Returns the coordinator of Kafka groups.
    #[must_use]
    pub fn coordinator(&self) -> &GroupCoordinator {
        &self.0.coordinator
    }

    /// Returns the node's clock, randomness and task spawner.
    #[must_use]
    pub fn runtime(&self) -> &Runtime {
        self.0.replica.runtime()
    }

    /// Returns the limits that requests are checked against.
    #[must_use]
    pub fn limits(&self) -> &QueueLimits {
        &self.0.limits
    }

    /// Returns the pub/sub layer, which carries events, commands and queries without storing them.
    #[must_use]
    pub fn pubsub(&self) -> &PubSub {
        &self.0.pubsub
    }

    /// Returns whether the node is in strict compatibility mode, in which it behaves like KubeMQ 2.4 where it would
    /// otherwise differ.
    #[must_use]
    pub fn is_strict(&self) -> bool {
        self.0.compatibility == CompatibilityMode::Strict
    }

    /// Waits until the outbox has capacity for more publishes. Cancel safe.
    pub async fn wait_for_capacity(&self) {
        self.0.replica.outbox().wait_for_capacity().await;
    }

    /// Returns the latency of batches, from their creation on this node until they are committed and applied.
    #[must_use]
    pub fn commit_latency(&self) -> Arc<Latency> {
        Arc::clone(self.0.replica.outbox().latency())
    }

    /// Returns how many operations were committed and applied here on behalf of this gateway.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.replica.outbox().confirmed()
    }

    /// Returns the number and the size of the operations in the outbox, each with its limit.
    #[must_use]
    pub fn outbox_usage(&self) -> [(usize, usize); 2] {
        self.0.replica.outbox().queue_usage()
    }

    /// Returns the bytes reserved for responses to consumers, and their limit.
    #[must_use]
    pub fn response_budget_usage(&self) -> (u64, u64) {
        self.0.response_budget.usage()
    }

    /// Returns the counters of messages that clients sent and received.
    #[must_use]
    pub fn traffic(&self) -> &Traffic {
        self.0.pubsub.traffic()
    }

    /// Returns the counters of rejections and pending requests.
    #[must_use]
    pub fn counters(&self) -> &GatewayCounters {
        &self.0.counters
    }
}
