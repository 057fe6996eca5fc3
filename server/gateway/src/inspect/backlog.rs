//! Counts the messages of a queue by what they wait for.
//!
//! A message is *limited* if no number of consumers could get it now. A rate counts as allowing the deliveries of one of
//! its periods, so the counts do not change with each tick of the rate, and an autoscaler can follow them.

use kubemq_broker::{Channel, ChannelId, Kind};
use kubemq_policy::rules::DeliveryLimits;
use kubemq_replica::dispatch::View;

use super::Inspector;
use super::key_backlog::KeyCounts;
use super::restrictions::has_key_restrictions;

/// What one node knows about the stored messages of a channel.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backlog {
    /// The messages that wait for their next delivery, after a failed one or because they were postponed.
    pub backing_off: u64,
    /// The messages in flight that have a lease.
    pub leases: u64,
    /// The number of paused keys.
    pub paused_keys: u64,
    /// The cluster time until which the whole queue waits.
    pub wait_end: Option<u64>,
    messages: u64,
    postponed: u64,
    without_key: u64,
    limits: DeliveryLimits,
    has_key_restrictions: bool,
    /// The queue, if it has messages with a key.
    keyed_queue: Option<ChannelId>,
    keys: KeyCounts,
}

/// The messages of a queue that are not in backoff.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BacklogCounts {
    /// Those that consumers could get.
    pub ready: u64,
    /// Those that were delivered and are not settled.
    pub in_flight: u64,
    /// Those that wait for an earlier one of their key.
    pub behind_key: u64,
    /// Those beyond a limit, those of a key that is paused or waits, and those of a queue that waits.
    pub limited: u64,
}

impl Backlog {
    /// Reads what takes no scan, at the cluster time `now`. [`Self::count_keys`] adds the rest.
    #[must_use]
    pub fn of(view: &View<'_>, channel: &Channel, now: u64) -> Self {
        let plain = Self { messages: channel.waiting(), ..Self::default() };
        if channel.kind() != Kind::Queue {
            return plain;
        }

        let jobs = channel.jobs();
        let paused_keys = view.paused_keys(channel.id()).len() as u64;
        let wait_end = Some(jobs.queue_wait_end()).filter(|end| *end > now);
        if channel.waiting() == 0 {
            return Self { paused_keys, wait_end, ..plain };
        }

        let with_key = channel.keyed().all;
        Self {
            backing_off: channel.backing_off(now),
            leases: jobs.lease_count(),
            paused_keys,
            wait_end,
            postponed: jobs.message_waits().filter(|(_, end)| *end > now).count() as u64,
            without_key: channel.waiting() - with_key,
            limits: view.delivery_limits(channel),
            has_key_restrictions: has_key_restrictions(view, channel, now),
            keyed_queue: (with_key > 0).then(|| channel.id()),
            ..plain
        }
    }

    /// Returns whether any message has a key.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        self.keyed_queue.is_some()
    }

    /// Returns whether a limit, a wait or the pause of a key may hold back a message.
    #[must_use]
    pub fn is_restricted(&self) -> bool {
        self.limits.is_any() || self.has_key_restrictions || self.wait_end.is_some() || self.postponed > 0
    }

    /// Adds the counts that take too long for one turn under the dispatcher's lock.
    pub async fn count_keys(&mut self, inspector: &Inspector) {
        if let Some(queue) = self.keyed_queue {
            self.keys = inspector.count_keys(queue).await;
        }
    }

    /// Divides the messages, given how many of them consumers hold. The figures are not from the same instant, so each
    /// counts only up to what the earlier ones leave.
    #[must_use]
    pub fn counts(&self, held: u64) -> BacklogCounts {
        let active = self.messages.saturating_sub(self.backing_off);
        // A leased message that a stream holds is in both numbers.
        let in_flight = held.max(self.leases).min(active);
        let waiting = active - in_flight;
        if self.wait_end.is_some() {
            return BacklogCounts { ready: 0, in_flight, behind_key: 0, limited: waiting };
        }

        let behind_key = self.keys.behind.min(waiting);
        let ready = (waiting - behind_key).min(self.max_ready(in_flight));
        BacklogCounts { ready, in_flight, behind_key, limited: waiting - behind_key - ready }
    }

    fn max_ready(&self, in_flight: u64) -> u64 {
        let of_keys = self.keys.allowed.map(|allowed| {
            let without_key = self.without_key.saturating_sub(self.backing_off.saturating_sub(allowed.backing_off));
            (allowed.at_once + without_key).saturating_sub(in_flight).min(allowed.in_period + without_key)
        });
        let free_slots = self.limits.max_in_flight.map(|max| max.saturating_sub(in_flight));
        let in_period = self.limits.rate.map(|rate| rate.count);

        [of_keys, free_slots, in_period].into_iter().flatten().min().unwrap_or(u64::MAX)
    }

    /// Returns the number by which an autoscaler sizes the consumers. Without a limit, messages in backoff or behind
    /// their key count too, as they do in any other queue.
    #[must_use]
    pub fn workload(&self, held: u64) -> u64 {
        let counts = self.counts(held);

        if self.limits.is_any() {
            counts.in_flight + counts.ready
        } else {
            self.messages.saturating_sub(counts.limited + self.postponed)
        }
    }

    /// Returns whether messages wait because of a limit, a wait or the pause of a key, and none for lack of consumers.
    #[must_use]
    pub fn is_only_limited(&self, held: u64, has_idle_consumer: bool) -> bool {
        let counts = self.counts(held);

        if counts.ready == 0 { counts.limited + self.postponed > 0 } else { has_idle_consumer && self.limits.is_any() }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kubemq_policy::rules::Rate;

    use super::super::key_backlog::Allowed;
    use super::*;

    fn limited(limits: DeliveryLimits) -> Backlog {
        Backlog { messages: 100, without_key: 100, limits, ..Backlog::default() }
    }

    #[test]
    fn leases_count_once_whether_or_not_a_stream_holds_them() {
        let backlog = Backlog { leases: 3, ..limited(DeliveryLimits::default()) };

        assert_eq!([0, 2, 3].map(|held| backlog.counts(held).in_flight), [3; 3]);
        assert_eq!(backlog.workload(0), 100);
    }

    #[test]
    fn an_in_flight_limit_is_the_cause_only_once_it_is_reached() {
        let backlog = limited(DeliveryLimits { max_in_flight: Some(5), ..DeliveryLimits::default() });

        assert_eq!(backlog.counts(2), BacklogCounts { ready: 3, in_flight: 2, behind_key: 0, limited: 95 });
        assert_eq!([0, 2, 5].map(|held| backlog.workload(held)), [5; 3]);
        assert_eq!([0, 2, 5].map(|held| backlog.is_only_limited(held, false)), [false, false, true]);
    }

    #[test]
    fn a_rate_allows_one_period_and_is_the_cause_only_while_a_consumer_is_idle() {
        let rate = Some(Rate { count: 20, period: Duration::from_secs(1) });
        let backlog = limited(DeliveryLimits { rate, ..DeliveryLimits::default() });

        assert_eq!(backlog.workload(7), 27);
        assert_eq!([false, true].map(|is_idle| backlog.is_only_limited(7, is_idle)), [false, true]);
    }

    #[test]
    fn an_old_count_of_the_keys_holds_while_the_backlog_changes() {
        let keys = KeyCounts { behind: 0, allowed: Some(Allowed { at_once: 6, in_period: 6, backing_off: 0 }) };

        for messages in [10, 1_000_000] {
            assert_eq!(Backlog { messages, keys, ..Backlog::default() }.counts(4).ready, 2);
        }
    }
}
