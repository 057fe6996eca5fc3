//! Finds the later messages of the keys that a consumer holds.
//!
//! The leader delivers no message of a key while an earlier one is unsettled. The consumer that holds the earlier one
//! can therefore claim its successors, at any node, without competing with other consumers.

use std::collections::BTreeMap;

use kubemq_broker::{DeliveryOrder, Kind, Lookup, QueueKey};

use super::queue::MAX_SKIPPED_PER_TURN;
use super::{Core, Reserved};

impl Core {
    /// Returns up to `max` messages that continue the keys of the sequences in `held` without a gap.
    pub(super) fn successors(&mut self, queue: &str, held: &[u64], max: usize) -> Vec<Reserved> {
        let Some(channel) = self.state.channel(Kind::Queue, queue) else { return Vec::new() };
        let Some(dispatch) = self.dispatch.channels.get(&channel.id()) else { return Vec::new() };
        if !channel.has_ordered() || self.dispatch.controls.pauses.contains(channel.id()) {
            return Vec::new();
        }

        // Only a poll counts against the limits.
        let now = self.dispatch.wakeups.now(self.state.time());
        let conditions = self.dispatch.controls.of(channel, || now);
        if conditions.limits().is_any() || channel.jobs().queue_wait_end() > now {
            return Vec::new();
        }

        let keyed = channel.keyed();
        let mut last_held: BTreeMap<QueueKey, u64> = BTreeMap::new();
        for sequence in held.iter().copied().filter(|sequence| dispatch.in_flight.contains(*sequence)) {
            if let DeliveryOrder::Key(key) = channel.order(sequence) {
                let last = last_held.entry(keyed.comparable(key)).or_default();
                *last = sequence.max(*last);
            }
        }

        let Some(mut from) = last_held.values().copied().min() else { return Vec::new() };
        let max = max.min(self.dispatch.max_in_flight().saturating_sub(self.dispatch.in_flight()));
        let mut found = Vec::new();
        for _ in 0..MAX_SKIPPED_PER_TURN {
            if found.len() >= max {
                break;
            }
            let Some(sequence) = channel.next_unsettled(from) else { break };
            from = sequence + 1;

            let DeliveryOrder::Key(own_key) = channel.order(sequence) else { continue };
            let key = keyed.comparable(own_key);
            if last_held.get(&key).is_none_or(|last| sequence <= *last) {
                continue;
            }

            let ready_at = channel.not_before(sequence).max(channel.jobs().key_wait_end(own_key));
            if !dispatch.is_deliverable(sequence) || ready_at > now || conditions.is_paused(own_key) {
                // Later messages of this key must not overtake this one.
                last_held.remove(&key);
                continue;
            }

            match channel.locate(sequence) {
                Lookup::Found(location) => found.push(Reserved::new(channel.id(), sequence, &location)),
                Lookup::Evicted(block) => {
                    self.dispatch.evicted.request(channel.id(), Some(block));
                    break;
                }
                Lookup::Missing => {}
            }
        }
        found
    }
}
