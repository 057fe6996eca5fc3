//! What an authenticated caller can do, independent of any wire protocol. Every client reaches the broker through here.
//!
//! A [`Session`] is one caller, and the [`Gateway`] holds the state that the sessions of a node share. Their operations
//! are grouped in small handles, which only borrow them: `session.sender().send(message)`. A session's operations take
//! the protocol-neutral [messages](crate::types::message), fail with an [`Error`], and check permissions themselves. A
//! gateway's operations check none.
//!
//! | Folder | Subject | For a caller | For the node |
//! |---|---|---|---|
//! | [`send`] | From a message to the outbox | [`Sender`] | [`Arrivals`] |
//! | `receive` | From a request to queue messages | [`Receiver`] | `QueueReader` |
//! | [`settle`] | Messages that a consumer holds | [`Settler`], [`Held`] | [`Settlements`] |
//! | [`events`] | Live and stored events | [`Events`], [`StoredEvents`] | `Cursors` |
//! | `sockets` | Counting and closing the connections of clients | [`Socket`] | [`OpenSocket`] |
//! | [`inspect`] | Queries of operators | | [`Inspector`] |
//! | [`bindings`] | What the broker keeps for bindings | | [`bindings::BindingStore`] |
//! | [`traces`] | Spans | | [`traces::Traces`] |
//!
//! Start reading in `caller.rs`, then `receive/take.rs` and `settle/held.rs`.

mod audit;
pub mod bindings;
mod caller;
mod channels;
pub(crate) mod client_limits;
mod counters;
mod deadline;
mod error;
pub mod events;
pub mod inspect;
mod kafka;
pub(crate) mod notices;
pub(crate) mod permit;
pub(crate) mod receive;
mod requests;
pub mod send;
pub mod settle;
pub(crate) mod sockets;
pub mod stream;
#[cfg(test)]
mod tests;
pub mod traces;
pub mod validate;

use std::sync::{Arc, OnceLock};

use kubemq_broker::Kind;
use kubemq_proto::subscribe::CompatibilityMode;
pub use kubemq_proto::subscribe::Position;
use kubemq_proto::validate::QueueLimits;
use kubemq_runtime::Runtime;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Semaphore, SyncArc};

use crate::catalog::Catalog;
use crate::coordinator::GroupCoordinator;
use crate::maintenance::retention::shared::SharedRetention;
use crate::ownership::BucketOwner;
use crate::policy::routing::Routing;
use crate::pubsub::PubSub;
use crate::replication::interface::{BackupSource, ClusterClock, NodeStatus, Proposer, StateReader};
pub(crate) use crate::replication::leadership::LEADER_RETRY_BACKOFF;
use crate::replication::leadership::Leadership;
pub use crate::replication::outbox::Submitted;
use crate::replication::replica::Replica;
pub use crate::replication::replica::Unavailable;
use crate::status::clients::Clients;
pub use crate::status::report::Holder;
use crate::status::traffic::Traffic;
pub use crate::types::as_of::AsOf;
use crate::types::bucket::BucketHandle;
pub use crate::types::codec::Encoded;
use crate::types::log_limiter::LogLimiter;
pub use crate::types::message::{
    DeliveredEvent, Dequeued, Enqueue, Message, Partition, Policy, Request, RequestKind, Response, Subscriber,
};

use crate::types::response_budget::ResponseBudget;
pub use crate::types::response_budget::{MemoryReservation, Transfer};
pub use audit::{AuditEvent, AuditRecord};
pub use caller::{Caller, Identity, Role, SETTLEMENT_GRACE_PERIOD, Session};
pub use channels::ChannelAdmin;
pub(crate) use channels::Obstacles;
pub use channels::{ChannelView, Channels, PubSubChannel};
pub use client_limits::Sent;
pub use client_limits::streams::RequestSummary;
pub use counters::GatewayCounters;
pub use deadline::Deadline;
pub use error::Error;
pub use events::Events;
pub use events::Subscription;
pub use events::subscription::StoredEvents;
pub use inspect::Inspector;
use notices::Notices;
pub use receive::Receiver;
pub use receive::consumer::{Consumer, Fetch};
pub use receive::deferred_ack::DeferredAck;
pub use receive::delivery::Delivery;
pub use receive::direct::{DeliveryBatch, Received, StoredMessages};
pub use receive::response_limit::{ObservedSizes, OversizeWatch, ResponseLimit};
pub use receive::take::{Peeked, Take};
pub use requests::Requests;
pub use send::Sender;
pub use send::arrival::Arrivals;
pub use send::arrival::{DeadLetter, Origin, Original, WorkQueue};
pub use send::idempotency::IdempotencyKey;
pub use send::prepare::PendingSend;
pub use send::producer::{Producer, Published, Receipt};
pub use send::relay::Relay;
pub use settle::Settlements;
pub use settle::Settler;
pub use settle::held::{Destination, Held};
pub use settle::timeouts::TimeoutCounts;
use settle::transaction_table::Transactions;
pub use sockets::revocation::Disconnected;
pub use sockets::{OpenSocket, Socket};

/// The state that all sessions of this node share. Clones refer to the same gateway.
#[derive(Clone)]
pub struct Gateway(SyncArc<GatewayInner>);

struct GatewayInner {
    replica: Replica,
    coordinator: GroupCoordinator,
    counters: GatewayCounters,
    notices: Notices,
    denials: LogLimiter,
    previous_passwords: LogLimiter,
    limited_clients: LogLimiter,
    throttled: client_limits::throttled::ThrottledClients,
    meters: parking_lot::Mutex<client_limits::rates::Meters>,
    clients: Clients,
    sockets: sockets::Sockets,
    pubsub: PubSub,
    limits: QueueLimits,
    response_budget: ResponseBudget,
    size_rejections: receive::response_limit::SizeRejections,
    transactions: Transactions,
    closes: parking_lot::Mutex<settle::closes::CloseCounts>,
    requeue_turns: send::arrival::RequeueTurns,
    holders: inspect::holders::Holders,
    departures: parking_lot::Mutex<events::departures::Departures>,
    named_streams: receive::named_streams::NamedStreams,
    late_queues: receive::batching::LateQueues,
    stalls: parking_lot::Mutex<receive::stalls::StallDetector>,
    key_backlogs: inspect::key_backlog::RecentCounts,
    timeouts: settle::timeouts::TimeoutStats,
    tracer: OnceLock<traces::Tracer>,
    routing: Routing,
    binding_sources: bindings::SourcesCache,
    kafka: kafka::KafkaState,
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
            previous_passwords: LogLimiter::default(),
            limited_clients: LogLimiter::default(),
            throttled: client_limits::throttled::ThrottledClients::default(),
            meters: parking_lot::Mutex::default(),
            clients: Clients::default(),
            sockets: sockets::Sockets::default(),
            pubsub,
            limits,
            response_budget,
            size_rejections: receive::response_limit::SizeRejections::default(),
            transactions: Transactions::default(),
            closes: parking_lot::Mutex::default(),
            requeue_turns: send::arrival::RequeueTurns::default(),
            holders: inspect::holders::Holders::default(),
            departures: parking_lot::Mutex::default(),
            named_streams: receive::named_streams::NamedStreams::default(),
            late_queues: receive::batching::LateQueues::default(),
            stalls: parking_lot::Mutex::default(),
            key_backlogs: inspect::key_backlog::RecentCounts::default(),
            timeouts: settle::timeouts::TimeoutStats::default(),
            tracer: OnceLock::new(),
            routing,
            binding_sources: bindings::SourcesCache::default(),
            kafka: kafka::KafkaState::new(retention),
            copy_memory: Arc::new(Semaphore::new(send::producer::fan_out::MAX_STAGED_COPY_BYTES)),
            subscriptions,
            compatibility,
        }))
    }

    /// Returns this node's replica of the cluster state.
    pub(crate) fn replica(&self) -> &Replica {
        &self.0.replica
    }

    /// Returns read-only access to the replicated state.
    #[must_use]
    pub fn state(&self) -> StateReader<'_> {
        StateReader(&self.0.replica)
    }

    /// Returns the cluster's clock.
    #[must_use]
    pub fn time(&self) -> ClusterClock<'_> {
        ClusterClock(&self.0.replica)
    }

    /// Returns the status of this node.
    #[must_use]
    pub fn status(&self) -> NodeStatus<'_> {
        NodeStatus(&self.0.replica)
    }

    /// Returns write access to the log, without a permission check.
    #[must_use]
    pub fn proposer(&self) -> Proposer<'_> {
        Proposer(&self.0.replica)
    }

    /// Returns the data that a backup copies.
    #[must_use]
    pub fn backup_source(&self) -> BackupSource<'_> {
        BackupSource(&self.0.replica)
    }

    /// Returns this node's role and its connection to the leader.
    #[must_use]
    pub fn leadership(&self) -> &Leadership {
        self.0.replica.leadership()
    }

    /// Returns the replicated documents.
    #[must_use]
    pub fn catalog(&self) -> Catalog {
        Catalog::new(&self.0.replica)
    }

    /// Returns this node's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<&BucketHandle> {
        self.0.replica.bucket()
    }

    /// Returns the handle that decides whether this cluster owns the bucket.
    #[must_use]
    pub fn bucket_owner(&self) -> BucketOwner {
        BucketOwner::new(&self.0.replica)
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.0.replica.node()
    }

    pub(crate) fn response_budget(&self) -> &ResponseBudget {
        &self.0.response_budget
    }

    /// Fails if a stored rule for this channel is unreadable.
    #[inline]
    fn check_rules(&self, kind: Kind, channel: &str) -> Result<(), Error> {
        self.replica().rules().check(kind, channel).map_err(|error| Unavailable::from(error).into())
    }

    pub(crate) fn notices(&self) -> &Notices {
        &self.0.notices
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

    /// Fails if this node cannot serve, and so does not know whether a queue is empty.
    fn check_serving(&self) -> Result<(), Unavailable> {
        self.replica().why_not_serving().map_or(Ok(()), |outage| Err(outage.into()))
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
