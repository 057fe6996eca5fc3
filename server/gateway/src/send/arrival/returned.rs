//! Messages that are returned to work: requeued, moved, redriven or corrected. The queue's rule gives each its key or
//! priority and its TTL, and nothing else of the rule can keep it out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_broker::{Arrival, DeliveryOrder, Kind, MoveItem, MoveMode, PublishOptions, Stored};
use kubemq_formats::{Enqueue, Policy};
use kubemq_policy::rules::Settings;

use super::{Arrivals, PublishPlan, millis, sent};
use crate::Delivery;

/// A queue that messages are returned to, with its rules as they were when this value was made.
pub struct WorkQueue {
    settings: Option<Arc<Settings>>,
    /// The cluster time from which TTLs count.
    now: u64,
}

impl Arrivals {
    /// Looks up the rules of a queue that messages are returned to.
    #[must_use]
    pub fn work_queue(&self, name: &str) -> WorkQueue {
        WorkQueue { settings: self.0.rules.resolve(Kind::Queue, name), now: self.0.time.now().0 }
    }
}

impl WorkQueue {
    /// Returns how a redrive moves a message that was sent with this policy and these tags.
    #[must_use]
    pub fn redrive(
        &self,
        delivery: &Delivery,
        policy: &Policy,
        tags: &BTreeMap<String, String>,
    ) -> (MoveMode, MoveItem) {
        (MoveMode::Redrive, self.item(delivery.sequence, delivery.stored, policy.expiration_seconds, tags))
    }

    /// Returns how a `move` job moves a message that is not a dead letter. Without a rule, it keeps its receive count
    /// and its expiration.
    #[must_use]
    pub fn transfer(
        &self,
        delivery: &Delivery,
        policy: &Policy,
        tags: &BTreeMap<String, String>,
    ) -> (MoveMode, MoveItem) {
        if self.has_rule() {
            return self.redrive(delivery, policy, tags);
        }
        (MoveMode::Transfer, MoveItem { arrival: Some(Arrival::Work(self.order(tags))), ..delivery.unchanged() })
    }

    /// Returns whether a rule applies. Without one, a requeued dead letter stays without a policy, as in KubeMQ.
    pub(super) fn has_rule(&self) -> bool {
        self.settings.is_some()
    }

    /// Returns whether the tags of a message decide how it is moved here.
    pub(super) fn needs_tags(&self) -> bool {
        self.settings.as_ref().is_some_and(|settings| settings.order.is_some())
    }

    /// Returns the item that makes a message new work. `ttl_seconds` is the TTL that its sender asked for.
    pub(super) fn item(
        &self,
        sequence: u64,
        stored: Stored,
        ttl_seconds: u32,
        tags: &BTreeMap<String, String>,
    ) -> MoveItem {
        let ttl = self.ttl(ttl_seconds);
        let expires_at = if ttl.is_zero() { 0 } else { self.now.saturating_add(millis(ttl) * 1_000_000) };
        MoveItem {
            sequence,
            receive_count: 0,
            expires_at,
            stored: Some(stored),
            arrival: Some(Arrival::Work(self.order(tags))),
        }
    }

    /// A malformed priority counts as the default, because a return is never rejected.
    fn order(&self, tags: &BTreeMap<String, String>) -> DeliveryOrder {
        self.settings.as_ref().and_then(|settings| sent::order(settings, tags).ok()).unwrap_or_default()
    }

    fn ttl(&self, own_seconds: u32) -> Duration {
        let own = Duration::from_secs(own_seconds.into());
        self.settings.as_ref().map_or(own, |settings| settings.cap_expiration(own))
    }

    pub(in crate::send) fn plan(&self, Enqueue { message, policy, .. }: &Enqueue) -> PublishPlan {
        let order = self.order(&message.tags);
        let is_ordered = order != DeliveryOrder::Arrival;

        PublishPlan {
            expiration: self.ttl(policy.as_ref().map_or(0, |policy| policy.expiration_seconds)),
            options: if is_ordered { Some(PublishOptions { order, ..Default::default() }) } else { None },
            is_queue_checked: true,
            ..PublishPlan::default()
        }
    }
}
