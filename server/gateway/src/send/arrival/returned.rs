//! Messages that are returned to work: requeued, moved, redriven or corrected. The queue's rule gives each its keys or
//! priority and its TTL, and nothing else of the rule can keep it out.

use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{
    Arrival, DeliveryOrder, Feature, KeyHash, Kind, MoveItem, MoveMode, PublishOptions, Stored, Unique,
};
use kubemq_formats::{Enqueue, Message, Policy};
use kubemq_policy::rules::Settings;
use kubemq_proto::amqp::PRIORITY_TAG;

use super::{Arrivals, PublishPlan, millis, sent};
use crate::Delivery;

/// A queue that messages are returned to, with its rules as they were when this value was made.
pub struct WorkQueue {
    settings: Option<Arc<Settings>>,
    /// The cluster time from which TTLs count.
    now: u64,
    has_full_keys: bool,
    /// Whether all members know unique keys.
    has_unique_keys: bool,
}

impl Arrivals {
    /// Looks up the rules of a queue that messages are returned to.
    #[must_use]
    pub fn work_queue(&self, name: &str) -> WorkQueue {
        WorkQueue {
            settings: self.0.rules.resolve(Kind::Queue, name),
            now: self.0.time.now().0,
            has_full_keys: self.0.state.supports(Feature::Jobs),
            has_unique_keys: self.0.state.supports(Feature::UniqueKeys),
        }
    }
}

impl WorkQueue {
    /// Returns how a redrive moves a message that was sent with this policy.
    #[must_use]
    pub fn redrive(&self, delivery: &Delivery, policy: &Policy, message: &Message) -> (MoveMode, MoveItem) {
        (MoveMode::Redrive, self.item(delivery.sequence, delivery.stored, policy.expiration_seconds, message))
    }

    /// Returns how a `move` job moves a message that is not a dead letter. Without a rule, it keeps its receive count
    /// and its expiration.
    #[must_use]
    pub fn transfer(&self, delivery: &Delivery, policy: &Policy, message: &Message) -> (MoveMode, MoveItem) {
        if self.has_rule() {
            return self.redrive(delivery, policy, message);
        }
        (MoveMode::Transfer, MoveItem { arrival: Some(Arrival::Work(self.order(message))), ..delivery.unchanged() })
    }

    /// Returns whether a rule applies. Without one, a requeued dead letter stays without a policy, as in KubeMQ.
    pub(super) fn has_rule(&self) -> bool {
        self.settings.is_some()
    }

    /// Returns whether a dead letter would stay here until a consumer takes it, like any other message.
    pub(super) fn keeps_messages(&self) -> bool {
        self.settings.as_ref().is_none_or(|settings| settings.has_no_ttl_bound_or_forwarding())
    }

    /// Returns whether the tags or the metadata of a message decide how it is moved here.
    pub(super) fn needs_tags(&self) -> bool {
        self.settings.as_ref().is_some_and(|it| {
            it.order.is_some() || it.priorities.is_some() || it.fair_by.is_some() || it.unique_by.is_some()
        })
    }

    /// Returns the item that makes a message new work. `ttl_seconds` is the TTL that its sender asked for.
    pub(super) fn item(&self, sequence: u64, stored: Stored, ttl_seconds: u32, message: &Message) -> MoveItem {
        let ttl = self.ttl(Duration::from_secs(ttl_seconds.into()));
        let expires_at = if ttl.is_zero() { 0 } else { self.now.saturating_add(millis(ttl) * 1_000_000) };
        MoveItem {
            sequence,
            receive_count: 0,
            expires_at,
            stored: Some(stored),
            arrival: Some(Arrival::Work(self.order(message))),
            unique_key: self.unique_key(message),
        }
    }

    /// A malformed priority counts as the default, because a return is never rejected.
    fn order(&self, message: &Message) -> DeliveryOrder {
        let Some(settings) = &self.settings else { return DeliveryOrder::Arrival };
        let stated = message.tags.get(PRIORITY_TAG).and_then(|priority| priority.parse().ok());

        sent::order(settings, message, sent::priority(settings, message, stated).unwrap_or(0), self.has_full_keys)
    }

    fn unique_key(&self, message: &Message) -> Option<KeyHash> {
        sent::unique_key(self.settings.as_ref()?, message).filter(|_| self.has_unique_keys)
    }

    fn ttl(&self, own: Duration) -> Duration {
        self.settings.as_ref().map_or(own, |settings| settings.cap_expiration(own))
    }

    pub(in crate::send) fn plan(&self, Enqueue { message, policy, .. }: &Enqueue) -> PublishPlan {
        let ttl_seconds = policy.as_ref().map_or(0, |policy| policy.expiration_seconds);

        self.plan_with(message, Duration::from_secs(ttl_seconds.into()))
    }

    /// Returns the plan of a message whose sender states this TTL.
    pub(super) fn plan_with(&self, message: &Message, ttl: Duration) -> PublishPlan {
        let unique = self.unique_key(message).map(|key| Unique { key, is_checked: false });
        let options = PublishOptions { order: self.order(message), unique, ..Default::default() };

        PublishPlan {
            expiration: self.ttl(ttl),
            options: options.adds_keys().then_some(options),
            is_queue_checked: true,
            ..PublishPlan::default()
        }
    }
}
