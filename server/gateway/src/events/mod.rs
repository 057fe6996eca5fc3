//! Subscribing to events. Live ones pass through [`pubsub`](crate::pubsub), and stored ones are read from the log by a
//! [`StoredSubscription`].

mod cursors;
pub(crate) mod departures;
pub(crate) mod live;
pub(crate) mod remote_events;
pub(crate) mod subscription;

use std::sync::Arc;

use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_replica::dispatch::SharedState;
use kubemq_replica::response_budget::ResponseBudget;
use kubemq_replica::{ClusterClock, Leadership, MessageStore, NodeStatus, Proposer, Replica, StateReader};
use kubemq_runtime::Runtime;
use kubemq_runtime::sync::SyncArc;

pub use self::departures::Departures;
pub use self::live::Subscription;
pub use self::subscription::{StoredEvents, StoredSubscription, WriteProgress};
use super::common::Common;
use super::notices::Notices;
use super::traces::Traces;
use crate::pubsub::PubSub;

/// What the subscriptions to stored events of one node share.
pub(super) struct EventStore {
    pub(super) departures: Departures,
    /// The compatibility mode of these subscriptions.
    mode: CompatibilityMode,
    /// Whether the node as a whole is in strict compatibility mode.
    is_strict: bool,
    shared_state: SharedState,
    state: StateReader,
    messages: MessageStore,
    proposer: Proposer,
    leadership: SyncArc<Leadership>,
    status: NodeStatus,
    time: ClusterClock,
    runtime: Runtime,
    response_budget: ResponseBudget,
    pubsub: PubSub,
    traces: Traces,
    notices: Arc<Notices>,
}

impl EventStore {
    pub(super) fn new(replica: &Replica, common: &Common, mode: CompatibilityMode) -> Self {
        Self {
            departures: Departures::new(replica, common.is_strict),
            mode,
            is_strict: common.is_strict,
            shared_state: replica.shared_state().clone(),
            state: replica.state(),
            messages: replica.messages(),
            proposer: replica.proposer(),
            leadership: replica.leadership().clone(),
            status: replica.status(),
            time: replica.clock(),
            runtime: replica.runtime().clone(),
            response_budget: common.response_budget.clone(),
            pubsub: common.messaging.pubsub.clone(),
            traces: common.traces.clone(),
            notices: Arc::clone(&common.notices),
        }
    }

    pub(super) fn mode(&self) -> CompatibilityMode {
        self.mode
    }
}
