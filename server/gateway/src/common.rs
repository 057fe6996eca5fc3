//! What several services of the gateway are built from.

use std::sync::Arc;

use kubemq_proto::subscribe::CompatibilityMode;
use kubemq_proto::validate::QueueLimits;
use kubemq_replica::Replica;
use kubemq_replica::response_budget::ResponseBudget;

use crate::notices::Notices;
use crate::pubsub::PubSub;
use crate::traces::Traces;
use crate::{GatewayCounters, Messaging};

/// The settings and the small parts of a gateway that several of its services use. Each keeps those that it needs.
pub(super) struct Common {
    pub(super) limits: QueueLimits,
    pub(super) is_strict: bool,
    pub(super) response_budget: ResponseBudget,
    pub(super) messaging: Messaging,
    pub(super) traces: Traces,
    pub(super) notices: Arc<Notices>,
    pub(super) counters: Arc<GatewayCounters>,
}

impl Common {
    pub(super) fn new(
        replica: &Replica,
        pubsub: PubSub,
        limits: QueueLimits,
        compatibility: CompatibilityMode,
    ) -> Self {
        let clock = &replica.runtime().clock;

        Self {
            response_budget: ResponseBudget::new(limits.response_budget_bytes),
            limits,
            is_strict: compatibility == CompatibilityMode::Strict,
            messaging: Messaging::new(pubsub, replica.links().clone()),
            traces: Traces::new(clock.clone()),
            notices: Arc::new(Notices::new(clock.clone())),
            counters: Arc::default(),
        }
    }
}
