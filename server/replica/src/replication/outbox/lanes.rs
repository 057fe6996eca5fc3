//! A fair queue of submissions with one lane for each sender, so that a sender at full speed cannot starve the others.
//!
//! Each lane keeps the order of submission. Lanes are served in round-robin order with a byte quota. An item that
//! exceeds the quota is taken whole.

use std::collections::{BTreeMap, VecDeque};

/// The lane shared by senders that wait for each response before they continue, or whose order does not matter.
pub(crate) const COMMON: u64 = 0;

/// The bytes taken from one lane before the next lane is served.
const TURN_BYTES: usize = 64 * 1024;

/// A queue that takes from its senders' lanes in turn.
#[derive(Debug)]
pub(super) struct Lanes<T> {
    /// The lanes that are not empty, with the size of each item.
    waiting: BTreeMap<u64, VecDeque<(usize, T)>>,
    /// The same lanes in round-robin order.
    turns: VecDeque<u64>,
    /// The bytes taken from the first lane in its current turn.
    turn_bytes: usize,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Self { waiting: BTreeMap::new(), turns: VecDeque::new(), turn_bytes: 0 }
    }
}

impl<T> Lanes<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// Appends an item to its lane.
    pub(super) fn push(&mut self, lane: u64, bytes: usize, item: T) {
        let waiting = self.waiting.entry(lane).or_insert_with(|| {
            self.turns.push_back(lane);
            VecDeque::new()
        });
        waiting.push_back((bytes, item));
    }

    /// Returns all queued items, regardless of turns.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.waiting.values().flatten().map(|(_, item)| item)
    }

    /// Like [`Self::iter`], for changing the items.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.waiting.values_mut().flatten().map(|(_, item)| item)
    }

    /// Removes and returns the items that satisfy the predicate, in order within each lane.
    pub(super) fn take(&mut self, mut predicate: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        for lane in self.waiting.values_mut() {
            for (bytes, mut item) in std::mem::take(lane) {
                if predicate(&mut item) {
                    taken.push(item);
                } else {
                    lane.push_back((bytes, item));
                }
            }
        }
        self.waiting.retain(|_, lane| !lane.is_empty());
        let turn = self.turns.front().copied();
        self.turns.retain(|lane| self.waiting.contains_key(lane));
        if self.turns.front().copied() != turn {
            self.turn_bytes = 0;
        }
        taken
    }

    /// Returns the item that [`Lanes::pop`] will take.
    pub(super) fn front(&self) -> Option<&T> {
        let (_, item) = self.waiting.get(self.turns.front()?)?.front()?;
        Some(item)
    }

    /// Takes the first item of the lane whose turn it is.
    pub(super) fn pop(&mut self) -> Option<T> {
        debug_assert_eq!(self.turns.len(), self.waiting.len(), "each lane with items must have exactly one turn");
        debug_assert!(self.turn_bytes < TURN_BYTES, "a lane has kept its turn beyond its quota");

        let lane = *self.turns.front()?;
        let waiting = self.waiting.get_mut(&lane)?;
        let (bytes, item) = waiting.pop_front()?;
        self.turn_bytes += bytes;
        if waiting.is_empty() {
            self.waiting.remove(&lane);
            self.turns.pop_front();
            self.turn_bytes = 0;
        } else if self.turn_bytes >= TURN_BYTES {
            self.turns.rotate_left(1);
            self.turn_bytes = 0;
        }
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(mut lanes: Lanes<&'static str>) -> Vec<&'static str> {
        let mut taken = Vec::new();
        while let Some(next) = lanes.front().copied() {
            assert_eq!(lanes.pop(), Some(next));
            taken.push(next);
        }
        assert!(lanes.is_empty() && lanes.pop().is_none());
        taken
    }

    #[test]
    fn a_flooding_lane_does_not_starve_the_others() {
        let mut lanes = Lanes::default();
        for item in ["a1", "a2", "a3", "a4"] {
            lanes.push(1, TURN_BYTES, item);
        }
        lanes.push(2, 10, "b1");
        lanes.push(COMMON, 10, "c1");
        lanes.push(2, 10, "b2");
        assert_eq!(all(lanes), ["a1", "b1", "b2", "c1", "a2", "a3", "a4"]);
    }

    #[test]
    fn removing_items_keeps_the_others_in_order() {
        let mut lanes = Lanes::default();
        for (lane, item) in [(1, "a1"), (2, "b1"), (1, "a2"), (3, "c1"), (1, "a3"), (3, "c2")] {
            lanes.push(lane, TURN_BYTES, item);
        }
        assert_eq!(lanes.take(|item| ["b1", "a2", "c2"].contains(item)), ["a2", "b1", "c2"]);
        assert_eq!(lanes.iter().count(), 3);
        assert_eq!(all(lanes), ["a1", "c1", "a3"]);
    }

    #[test]
    fn a_turn_is_limited_in_bytes() {
        let mut lanes = Lanes::default();
        for (item, bytes) in [("a1", TURN_BYTES / 2), ("a2", TURN_BYTES / 2), ("a3", 1)] {
            lanes.push(1, bytes, item);
        }
        for item in ["b1", "b2"] {
            lanes.push(2, 2 * TURN_BYTES, item);
        }
        assert_eq!(all(lanes), ["a1", "a2", "b1", "a3", "b2"]);
    }
}
