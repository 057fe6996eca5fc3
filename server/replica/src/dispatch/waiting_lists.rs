//! The messages of one queue that are not delivered in the order of their sequences, because they have a key or a
//! priority.
//!
//! Nothing here is replicated. A new leader starts at the head of the queue and rebuilds it from the state.

use std::collections::BTreeSet;

use kubemq_broker::{Channel, DeliveryOrder};

use super::lanes::{LaneMode, Lanes};

/// The delivery order of one queue's messages that have a key or a priority.
#[derive(Default)]
pub(super) struct WaitingLists {
    /// In a fair queue, all messages with a key. Otherwise those that the cursor has reached.
    pub(super) lanes: Lanes,
    /// The ready messages without a key, for each priority from 1 to the highest that a message has had.
    prioritized: Vec<BTreeSet<u64>>,
    /// The messages below this sequence have been sorted into the lists.
    scanned: u64,
    /// The position in line of the messages without a key, if the queue is fair.
    keyless_turn: u64,
}

impl WaitingLists {
    pub(super) fn new(mode: LaneMode) -> Self {
        Self { lanes: Lanes::new(mode), ..Self::default() }
    }

    /// Sorts up to `max` new messages into the lists. Returns whether that was all of them.
    pub(super) fn scan(&mut self, channel: &Channel, max: usize) -> bool {
        let mut copies = channel.copies_from(self.scanned);
        for copy in copies.by_ref().take(max) {
            self.scanned = copy.sequence + 1;

            match copy.order() {
                DeliveryOrder::Priority(priority) => self.add_prioritized(priority, copy.sequence, channel),
                order if self.lanes.mode().is_fair => self.lanes.join(copy.sequence, order, channel),
                _ => {}
            }
        }
        copies.next().is_none()
    }

    /// Returns whether a lane is next. If not, the messages without a key use their turn. `released` is the first of them
    /// that was delivered before.
    pub(super) fn is_turn_of_lanes(&mut self, released: Option<u64>) -> bool {
        let Some(position) = self.lanes.first_position() else { return false };

        if !self.lanes.mode().is_fair {
            return self.prioritized.iter().all(BTreeSet::is_empty) && released.is_none_or(|first| position < first);
        }
        if position < self.keyless_turn {
            return true;
        }

        self.keyless_turn = self.lanes.next_turn();
        false
    }

    /// Makes a message ready that has a priority and no key.
    pub(super) fn add_prioritized(&mut self, priority: u8, sequence: u64, channel: &Channel) {
        let Some(index) = usize::from(priority).checked_sub(1) else { return };
        if index >= self.prioritized.len() {
            self.prioritized.resize_with(index + 1, BTreeSet::new);
        }
        let level = &mut self.prioritized[index];

        // Expiry and overflow remove listed messages. Forget those, or a starved priority would grow without bound.
        while level.first().is_some_and(|oldest| !channel.is_unsettled(*oldest)) {
            level.pop_first();
        }
        level.insert(sequence);
    }

    /// Takes the oldest ready message of the highest priority, among those without a key.
    pub(super) fn take_prioritized(&mut self) -> Option<u64> {
        self.prioritized.iter_mut().rev().find_map(BTreeSet::pop_first)
    }
}
