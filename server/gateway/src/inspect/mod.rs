//! What operators ask a node: its clients, what the messages of a queue wait for, the lag of subscribers, and the
//! contents of stored messages. Nothing here delivers or changes a message.

mod backlog;
mod holders;
mod key_backlog;
pub mod lag;
mod messages;
mod overdue;
mod report;
mod restrictions;

use std::sync::Arc;

use kubemq_maintenance::ownership::BucketOwner;
use kubemq_raft::Node as Raft;
use kubemq_replica::catalog::Catalog;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::links::Links;
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Replica};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;
use kubemq_status::clients::Clients;

pub use self::backlog::{Backlog, BacklogCounts};
pub use self::key_backlog::KeyBacklog;
use self::key_backlog::RecentCounts;
pub use self::restrictions::{KEYLESS, KeyStatus, KeyStatuses, Restriction};
use super::client_limits::ClientLimiter;
use super::common::Common;
use super::notices::Notices;
use super::receive::QueueReader;
use super::settle::Settlements;
use super::sockets::Sockets;
use crate::pubsub::PubSub;
use crate::topics::TopicConsumers;

/// Answers the queries that operators make of this node.
pub struct Inspector {
    key_counts: RecentCounts,
    observed: Observed,
    queue_reader: SyncArc<QueueReader>,
    node: u64,
    shared_state: SharedState,
    messages: MessageStore,
    leadership: SyncArc<Leadership>,
    links: Links,
    raft: Raft,
    status: NodeStatus,
    time: ClusterClock,
    runtime: Runtime,
    catalog: Catalog,
    bucket_owner: BucketOwner,
    pubsub: PubSub,
    notices: Arc<Notices>,
}

/// The state of the gateway's other services that operators ask about.
pub(super) struct Observed {
    pub(super) clients: Arc<Clients>,
    pub(super) sockets: Sockets,
    pub(super) limiter: SyncArc<ClientLimiter>,
    pub(super) settlements: Settlements,
    pub(super) topic_consumers: Arc<TopicConsumers>,
}

impl Inspector {
    pub(super) fn new(
        replica: &Replica,
        common: &Common,
        queue_reader: SyncArc<QueueReader>,
        observed: Observed,
    ) -> Self {
        Self {
            key_counts: RecentCounts::default(),
            observed,
            queue_reader,
            node: replica.node(),
            shared_state: replica.shared_state().clone(),
            messages: replica.messages(),
            leadership: replica.leadership().clone(),
            links: replica.links().clone(),
            raft: replica.raft().clone(),
            status: replica.status(),
            time: replica.clock(),
            runtime: replica.runtime().clone(),
            catalog: Catalog::new(replica),
            bucket_owner: BucketOwner::new(replica),
            pubsub: common.messaging.pubsub.clone(),
            notices: Arc::clone(&common.notices),
        }
    }
}
