//! What the gateway offers to the layers above it without a caller. None of this checks a permission.

use std::sync::Arc;

use kubemq_maintenance::ownership::BucketOwner;
use kubemq_policy::access::Access;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::bucket::BucketHandle;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::response_budget::ResponseBudget;
use kubemq_replica::{BackupSource, ClusterClock, Leadership, NodeStatus, Proposer, StateReader};
use kubemq_runtime::Runtime;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::{Notify, SyncArc};
use kubemq_status::traffic::Traffic;

use crate::events::Departures;
use crate::inspect::Inspector;
use crate::notices::Notices;
use crate::pubsub::PubSub;
use crate::receive::{NamedStreams, QueueReader};
use crate::send::Arrivals;
use crate::settle::Settlements;
use crate::sockets::{Sockets, revocation};
use crate::topics::{TopicConsumers, TopicSettings};
use crate::traces::Traces;
use crate::{Gateway, GatewayCounters, Messaging};

impl Gateway {
    /// Returns read-only access to the replicated state.
    #[must_use]
    #[inline]
    pub fn state(&self) -> &StateReader {
        &self.0.state
    }

    /// Returns the cluster's clock.
    #[must_use]
    #[inline]
    pub fn time(&self) -> &ClusterClock {
        &self.0.time
    }

    /// Returns the status of this node.
    #[must_use]
    #[inline]
    pub fn status(&self) -> &NodeStatus {
        &self.0.status
    }

    /// Returns write access to the log, without a permission check.
    #[must_use]
    #[inline]
    pub fn proposer(&self) -> &Proposer {
        &self.0.proposer
    }

    /// Returns the data that a backup copies.
    #[must_use]
    pub fn backup_source(&self) -> &BackupSource {
        &self.0.backup_source
    }

    /// Returns this node's role and its connection to the leader.
    #[must_use]
    #[inline]
    pub fn leadership(&self) -> &Leadership {
        &self.0.leadership
    }

    /// Returns the replicated documents.
    #[must_use]
    pub fn catalog(&self) -> Catalog {
        self.0.catalog.clone()
    }

    /// Returns this node's bucket, if it has one.
    #[must_use]
    pub fn bucket(&self) -> Option<&BucketHandle> {
        self.0.bucket.as_ref()
    }

    /// Returns the handle that decides whether this cluster owns the bucket.
    #[must_use]
    pub fn bucket_owner(&self) -> BucketOwner {
        self.0.bucket_owner.clone()
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn node_id(&self) -> u64 {
        self.0.node
    }

    /// Returns the service that takes messages from queues.
    #[inline]
    #[must_use]
    pub fn queue_reader(&self) -> &SyncArc<QueueReader> {
        &self.0.queue_reader
    }

    /// Returns the queue streams that name their consumer.
    #[must_use]
    pub fn named_streams(&self) -> &NamedStreams {
        &self.0.named_streams
    }

    /// Returns the service that knows which messages this node's consumers hold, and settles them.
    #[inline]
    #[must_use]
    pub fn settlements(&self) -> &Settlements {
        &self.0.settlements
    }

    /// Returns the memory budget of responses to consumers.
    #[inline]
    #[must_use]
    pub fn response_budget(&self) -> &ResponseBudget {
        &self.0.common.response_budget
    }

    /// Returns the log of what clients are likely to miss.
    #[must_use]
    pub fn notices(&self) -> &Notices {
        &self.0.common.notices
    }

    /// Returns the settings that are in force for topics.
    #[must_use]
    pub fn topic_settings(&self) -> &TopicSettings {
        &self.0.topic_settings
    }

    /// Returns the counts of the consumers that fetch records from partitions.
    #[must_use]
    pub fn topic_consumers(&self) -> &TopicConsumers {
        &self.0.topic_consumers
    }

    /// Returns the node's clock, randomness and task spawner.
    #[must_use]
    #[inline]
    pub fn runtime(&self) -> &Runtime {
        &self.0.runtime
    }

    /// Returns the limits that requests are checked against.
    #[must_use]
    #[inline]
    pub fn limits(&self) -> &QueueLimits {
        &self.0.common.limits
    }

    /// Returns the pub/sub layer, which carries events, commands and queries without storing them.
    #[must_use]
    #[inline]
    pub fn pubsub(&self) -> &PubSub {
        &self.0.common.messaging.pubsub
    }

    /// Returns whether the node is in strict compatibility mode, in which it behaves like KubeMQ 2.4 where it would
    /// otherwise differ.
    #[must_use]
    #[inline]
    pub fn is_strict(&self) -> bool {
        self.0.common.is_strict
    }

    /// Waits until the outbox has capacity for more publishes. Cancel safe.
    pub async fn wait_for_capacity(&self) {
        self.0.proposer.outbox().wait_for_capacity().await;
    }

    /// Returns the latency of batches, from their creation on this node until they are committed and applied.
    #[must_use]
    pub fn commit_latency(&self) -> Arc<Latency> {
        Arc::clone(self.0.proposer.outbox().latency())
    }

    /// Returns how many operations were committed and applied here on behalf of this gateway.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.0.proposer.outbox().confirmed()
    }

    /// Returns the number and the size of the operations in the outbox, each with its limit.
    #[must_use]
    pub fn outbox_usage(&self) -> [(usize, usize); 2] {
        self.0.proposer.outbox().queue_usage()
    }

    /// Returns the bytes reserved for responses to consumers, and their limit.
    #[must_use]
    pub fn response_budget_usage(&self) -> (u64, u64) {
        self.0.common.response_budget.usage()
    }

    /// Returns the counters of messages that clients sent and received.
    #[must_use]
    #[inline]
    pub fn traffic(&self) -> &Traffic {
        self.0.common.messaging.pubsub.traffic()
    }

    /// Returns the counters of rejections and duplicates.
    #[must_use]
    #[inline]
    pub fn counters(&self) -> &GatewayCounters {
        &self.0.common.counters
    }

    /// Returns the number and the size of the requests that wait for a response, over all publish streams.
    #[must_use]
    pub fn pending_requests(&self) -> (usize, usize) {
        self.0.sending.pending.get()
    }

    /// Returns the service that applies a queue's rules to the messages that enter it.
    #[must_use]
    pub fn arrivals(&self) -> &Arrivals {
        &self.0.sending.arrivals
    }

    /// Returns the service that answers the queries of operators.
    #[must_use]
    pub fn inspector(&self) -> &Inspector {
        &self.0.inspector
    }

    /// Returns the service that carries events, commands and queries across the cluster.
    #[must_use]
    #[inline]
    pub fn messaging(&self) -> &Messaging {
        &self.0.common.messaging
    }

    /// Returns the service that starts spans.
    #[inline]
    #[must_use]
    pub fn traces(&self) -> &Traces {
        &self.0.common.traces
    }

    /// Returns the connections of the client ports.
    #[must_use]
    pub fn sockets(&self) -> &Sockets {
        &self.0.sockets
    }

    /// Returns the record of where subscriptions to stored events have recently ended.
    #[must_use]
    pub fn departures(&self) -> &Departures {
        &self.0.event_store.departures
    }

    /// Returns the task that applies each change of the users, the policy or the token keys to the open connections.
    pub fn enforce_revocations(&self, access: Access, key_removed: Arc<Notify>) -> impl Future<Output = ()> + use<> {
        let transactions = self.0.settlements.transactions().clone();
        let release_denied = move || transactions.release_denied();

        revocation::enforce_revocations(self.0.sockets.clone(), release_denied, access, key_removed)
    }
}
