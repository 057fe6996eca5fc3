//! The messages of one queue that are not delivered in the order of their sequences, because they have a key, a priority
//! or a backoff.
//!
//! Nothing here is replicated. A new leader starts at the head of the queue and rebuilds it from the state.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, VecDeque};

use kubemq_broker::Channel;
use kubemq_broker::limits::MAX_PRIORITY;
use kubemq_runtime::FixedHashMap;

/// The delivery order of one queue's messages that have a key, a priority or a backoff.
#[derive(Default)]
pub(super) struct WaitingLists {
    /// For each key with an unsettled message below the cursor: the later ones below the cursor, oldest first.
    parked: FixedHashMap<u32, VecDeque<u64>>,
    /// The oldest unsettled message of each of those keys. Only it may be delivered.
    heads: FixedHashMap<u64, u32>,
    /// The ready messages of each priority, starting at priority 1.
    prioritized: [BTreeSet<u64>; MAX_PRIORITY as usize],
    /// The messages below this sequence have been checked for a priority.
    scanned: u64,
    /// The messages in backoff, by the time at which it ends.
    backoffs: BTreeSet<(u64, u64)>,
}

impl WaitingLists {
    /// Adds a message with a key that the cursor has reached. Returns whether it is the head of its key.
    pub(super) fn join_key(&mut self, key: u32, sequence: u64, channel: &Channel) -> bool {
        match self.parked.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(VecDeque::new());
                self.heads.insert(sequence, key);
                true
            }
            Entry::Occupied(entry) => {
                let parked = entry.into_mut();
                debug_assert!(parked.back().is_none_or(|last| *last < sequence), "a key's messages must stay in order");

                // Expiry and overflow remove parked messages. Forget those, or the list would grow behind a stuck head.
                while parked.pop_front_if(|oldest| !channel.is_unsettled(*oldest)).is_some() {}
                parked.push_back(sequence);
                false
            }
        }
    }

    /// Returns whether a message is the oldest unsettled one of its key.
    pub(super) fn is_head(&self, sequence: u64) -> bool {
        self.heads.contains_key(&sequence)
    }

    /// Handles a settled message. If it was the head of its key, returns the next one.
    pub(super) fn next_head(&mut self, settled: u64, channel: &Channel) -> Option<u64> {
        let key = self.heads.remove(&settled)?;
        let parked = self.parked.get_mut(&key)?;

        let next = std::iter::from_fn(|| parked.pop_front()).find(|sequence| channel.is_unsettled(*sequence));
        match next {
            Some(next) => drop(self.heads.insert(next, key)),
            None => drop(self.parked.remove(&key)),
        }
        debug_assert_eq!(self.heads.len(), self.parked.len(), "each key must have exactly one head");
        next
    }

    /// Checks up to `max` new messages for a priority. Returns whether that was all of them.
    pub(super) fn scan_priorities(&mut self, channel: &Channel, max: usize) -> bool {
        let mut copies = channel.copies_from(self.scanned);
        for copy in copies.by_ref().take(max) {
            self.scanned = copy.sequence + 1;
            self.add_prioritized(copy.order().priority(), copy.sequence, channel);
        }
        copies.next().is_none()
    }

    /// Makes a message ready if its priority is above 0. Returns whether it is.
    pub(super) fn add_prioritized(&mut self, priority: u8, sequence: u64, channel: &Channel) -> bool {
        let index = usize::from(priority).checked_sub(1);
        let Some(level) = index.and_then(|index| self.prioritized.get_mut(index)) else { return false };

        // Expiry and overflow remove listed messages. Forget those, or a starved priority would grow without bound.
        while level.first().is_some_and(|oldest| !channel.is_unsettled(*oldest)) {
            level.pop_first();
        }
        level.insert(sequence);
        true
    }

    /// Takes the oldest ready message of the highest priority above 0.
    pub(super) fn take_prioritized(&mut self) -> Option<u64> {
        self.prioritized.iter_mut().rev().find_map(BTreeSet::pop_first)
    }

    /// Keeps a message until its backoff ends at `time`.
    pub(super) fn back_off(&mut self, sequence: u64, time: u64) {
        self.backoffs.insert((time, sequence));
    }

    /// Returns when the first backoff ends.
    pub(super) fn next_backoff_end(&self) -> Option<u64> {
        self.backoffs.first().map(|(time, _)| *time)
    }

    /// Takes a message whose backoff has ended at `now`.
    pub(super) fn take_due(&mut self, now: u64) -> Option<u64> {
        if self.next_backoff_end()? > now {
            return None;
        }
        self.backoffs.pop_first().map(|(_, sequence)| sequence)
    }
}
