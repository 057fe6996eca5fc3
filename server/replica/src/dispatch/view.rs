//! A consistent, read-only view of a node's replicated state and deliveries, for maintenance and monitoring.

use std::collections::BTreeSet;

use kubemq_broker::{Channel, ChannelId, DropReason, QueueKey, State, SubscriberKey};
use kubemq_policy::rules::DeliveryLimits;

use super::Core;

/// A read-only view of the dispatcher. No entry is applied while it exists, so use it briefly.
pub struct View<'a>(&'a Core);

impl<'a> View<'a> {
    pub(super) fn new(core: &'a Core) -> Self {
        Self(core)
    }

    /// Returns this node's copy of the replicated state.
    #[must_use]
    #[inline]
    pub fn state(&self) -> &State {
        &self.0.state
    }

    /// Returns how many subscribers of stored events a channel has.
    #[must_use]
    pub fn subscriber_count(&self, channel: &str) -> usize {
        self.0.dispatch.subscriptions.count(channel)
    }

    /// Returns whether a subscriber has a subscription to a channel. The leader knows that of every node's groups.
    pub fn is_subscribed(&self, channel: &str, subscriber: &SubscriberKey) -> bool {
        self.0.dispatch.subscriptions.contains(channel, subscriber)
    }

    /// Returns how many messages are in flight or being settled, and the limit.
    #[must_use]
    pub fn in_flight(&self) -> (usize, usize) {
        (self.0.dispatch.in_flight(), self.0.dispatch.max_in_flight())
    }

    /// Returns whether an operator has paused a queue.
    #[must_use]
    pub fn is_paused(&self, queue: ChannelId) -> bool {
        self.0.dispatch.controls.pauses.contains(queue)
    }

    /// Returns the keys of a queue that an operator has paused.
    #[must_use]
    pub fn paused_keys(&self, queue: ChannelId) -> &BTreeSet<QueueKey> {
        static NONE: BTreeSet<QueueKey> = BTreeSet::new();

        self.0.dispatch.controls.pauses.keys_of(queue).unwrap_or(&NONE)
    }

    /// Returns whether an operator has paused a key, or one that it stands for.
    #[must_use]
    pub fn is_key_paused(&self, queue: ChannelId, key: QueueKey) -> bool {
        self.paused_keys(queue).range(key.covered()).next().is_some()
    }

    /// Returns the limits that this node's rules put on the deliveries of a queue.
    #[must_use]
    pub fn delivery_limits(&self, queue: &Channel) -> DeliveryLimits {
        self.0.dispatch.controls.of(queue, || 0).limits()
    }

    /// Returns the cluster time at which the rate of a key allows its next delivery, or for `None` that of the queue. Only
    /// the leader knows the latest deliveries.
    #[must_use]
    pub fn next_delivery_due(&self, queue: &Channel, key: Option<QueueKey>) -> u64 {
        let rates = self.0.dispatch.controls.of(queue, || 0).rates;
        let pace = self.0.dispatch.channels.get(&queue.id()).and_then(|dispatch| dispatch.pace.as_deref());

        match key {
            Some(key) => rates.key_ready_at(pace, key),
            None => rates.queue_ready_at(pace),
        }
    }

    /// Returns the messages of a queue for which [`Self::is_in_flight`] is true.
    #[must_use]
    pub fn sequences_in_flight(&self, queue: ChannelId) -> Vec<u64> {
        self.0.dispatch.channels.get(&queue).map_or_else(Vec::new, |dispatch| dispatch.in_flight.iter().collect())
    }

    /// Returns how many messages of a queue are in flight or being settled, as far as this node knows.
    #[must_use]
    pub fn in_flight_count(&self, queue: ChannelId) -> u64 {
        self.0.dispatch.channels.get(&queue).map_or(0, |dispatch| dispatch.in_flight.len() as u64)
    }

    /// Returns whether a poll waits for a message of a queue. Only the leader has polls.
    #[must_use]
    pub fn has_waiting_poll(&self, queue: ChannelId) -> bool {
        self.0.dispatch.channels.get(&queue).is_some_and(|dispatch| !dispatch.queue.is_empty())
    }

    /// Returns whether a message is in flight or being settled. The leader knows that of every node's consumers, and a
    /// follower only of its own.
    pub fn is_in_flight(&self, queue: ChannelId, sequence: u64) -> bool {
        self.0.dispatch.channels.get(&queue).is_some_and(|dispatch| dispatch.in_flight.contains(sequence))
    }

    /// Returns whether a client polls the channel, holds one of its messages or subscribes to its stored events.
    pub fn is_used(&self, channel: ChannelId) -> bool {
        self.0.is_used(channel)
    }

    /// Returns how many consumers wait on each queue; at least one while a consumer holds or peeks at its messages.
    /// Only the leader knows those that wait.
    #[must_use]
    pub fn consumer_counts(&self, queues: &[ChannelId]) -> Vec<usize> {
        queues.iter().map(|queue| self.0.consumer_count(*queue)).collect()
    }

    /// Returns the sequence and size of the first message of a queue that was skipped and exceeds `max_bytes`.
    pub fn first_oversized(&self, channel: &str, max_bytes: u64) -> Option<(u64, u64)> {
        self.0.first_oversized(channel, max_bytes)
    }

    /// Returns how many polls are waiting.
    #[must_use]
    pub fn polls(&self) -> usize {
        self.0.dispatch.waiting_polls()
    }

    /// Returns how many messages were dropped without being processed, by queue and reason. Covers the time since this
    /// process started during which it was the leader.
    pub fn drops(&self) -> impl Iterator<Item = (&str, DropReason, u64)> {
        self.0.dispatch.drops.iter()
    }

    /// Returns how many stored events are prefetched and wait for their connections.
    #[must_use]
    pub fn waiting_events(&self) -> usize {
        self.0.dispatch.subscriptions.waiting_events()
    }
}
