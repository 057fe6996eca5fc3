//! The limit on messages in flight across all channels, and the channels that wait for capacity.
//!
//! At the limit nothing is delivered, as if all queues were empty. Settlements free capacity and are never blocked.

use std::collections::BTreeSet;
use std::ops::Bound;

use kubemq_broker::ChannelId;

/// The maximum number of messages that are in flight or being settled, across all channels.
pub const MAX_IN_FLIGHT: usize = 1_000_000;

/// Counts the messages in flight in all channels, and limits new deliveries.
pub(super) struct InFlightLimit {
    max: usize,
    count: usize,
    /// Set while this node is not the leader, and therefore delivers nothing.
    is_closed: bool,
    /// Channels whose polls were cut short by the limit. They are served in round-robin order.
    blocked: BTreeSet<ChannelId>,
    /// The channel that was served last.
    last_served: Option<ChannelId>,
}

impl Default for InFlightLimit {
    fn default() -> Self {
        Self { max: MAX_IN_FLIGHT, count: 0, is_closed: false, blocked: BTreeSet::new(), last_served: None }
    }
}

impl InFlightLimit {
    /// Returns the same limit with the given number of messages in flight and no blocked channels.
    pub(super) fn with_count(&self, count: usize) -> Self {
        Self { max: self.max, count, is_closed: false, blocked: BTreeSet::new(), last_served: None }
    }

    /// Stops all deliveries.
    pub(super) fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn max(&self) -> usize {
        self.max
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// Returns how many of `want` messages may be delivered.
    pub(super) fn allowance(&self, want: usize) -> usize {
        if self.is_closed { 0 } else { want.min(self.max.saturating_sub(self.count)) }
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_closed || self.count >= self.max
    }

    /// Counts messages that this node has just reserved within its [`Self::allowance`].
    pub(super) fn acquire_allowed(&mut self, messages: usize) {
        debug_assert!(messages == 0 || !self.is_closed, "only the leader may reserve messages");
        debug_assert_eq!(self.allowance(messages), messages, "a reservation exceeds the in-flight limit");
        self.acquire(messages);
    }

    /// Counts messages even beyond the limit. A claim cannot be rejected, because its consumer already has them.
    pub(super) fn acquire(&mut self, messages: usize) {
        self.count += messages;
    }

    pub(super) fn release(&mut self, messages: usize) {
        debug_assert!(messages <= self.count, "more messages were released than are in flight");
        self.count -= messages;
    }

    /// Records that the polls of `channel` must be served when there is capacity.
    pub(super) fn mark_blocked(&mut self, channel: ChannelId) {
        self.blocked.insert(channel);
    }

    /// Forgets a deleted channel.
    pub(super) fn forget(&mut self, channel: ChannelId) {
        self.blocked.remove(&channel);
    }

    /// Takes the next channel to serve. Returns `None` if there is no capacity.
    pub(super) fn next_blocked(&mut self) -> Option<ChannelId> {
        if self.is_full() {
            return None;
        }

        let after = self.last_served.map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.blocked.range((after, Bound::Unbounded)).next().or_else(|| self.blocked.first()).copied()?;
        self.blocked.remove(&next);
        self.last_served = Some(next);
        Some(next)
    }

    pub(super) fn with_max(max: usize) -> Self {
        Self { max, ..Self::default() }
    }
}

impl super::SharedState {
    /// Replaces the limit on messages in flight, while there are none.
    #[doc(hidden)]
    pub fn set_max_in_flight(&self, max: usize) {
        self.core.lock().dispatch.in_flight = InFlightLimit::with_max(max);
    }
}

#[cfg(test)]
mod tests;
