//! What a queue of jobs keeps beside its messages: how many each key has, what waits until when, and the leases.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::options::QueueKey;

/// Memory used per key, wait and lease.
const KEY_BYTES: u64 = 48;
const WAIT_BYTES: u64 = 32;
const LEASE_BYTES: u64 = 112;

/// A delivery that outlives its consumer's connection. Its message is in flight until an operation ends the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The random number by which its holder names it.
    pub token: u64,
    /// When it began, in nanoseconds.
    pub began: u64,
    /// When it becomes overdue, in nanoseconds.
    pub until: u64,
    /// The duration that it began with, in milliseconds.
    pub duration_ms: u64,
}

/// The state of a key that has messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// The number of its messages, including delayed ones and those in flight.
    pub messages: u64,
    /// The time before which none of them is delivered, in nanoseconds; 0 if it never waited.
    pub wait_end: u64,
}

/// The keys, waits and leases of one queue. A channel that has none needs only the pointer.
#[derive(Clone, Debug, Default)]
pub struct Jobs(Option<Box<Tables>>);

#[derive(Clone, Debug, Default)]
struct Tables {
    /// Short keys are not listed.
    keys: BTreeMap<QueueKey, KeyState>,
    /// By sequence. An entry stays until its message is settled.
    message_waits: BTreeMap<u64, u64>,
    queue_wait_end: u64,
    latest_key_wait_end: u64,
    leases: BTreeMap<u64, Lease>,
    /// The same leases, as their ends and sequences.
    lease_ends: BTreeSet<(u64, u64)>,
}

impl Jobs {
    /// Returns whether there is no key, wait or lease.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the state of a key.
    #[must_use]
    pub fn key(&self, key: QueueKey) -> KeyState {
        self.0.as_ref().and_then(|tables| tables.keys.get(&key)).copied().unwrap_or_default()
    }

    /// Returns the keys that have messages, from `first` on, except short ones.
    pub fn keys_from(&self, first: QueueKey) -> impl Iterator<Item = (QueueKey, KeyState)> + '_ {
        self.0.iter().flat_map(move |tables| tables.keys.range(first..)).map(|(key, state)| (*key, *state))
    }

    /// Returns the time before which the queue delivers nothing, or 0.
    #[must_use]
    #[inline]
    pub fn queue_wait_end(&self) -> u64 {
        self.0.as_ref().map_or(0, |tables| tables.queue_wait_end)
    }

    /// Returns a time after which no key waits. It is only an upper bound, which may differ between nodes.
    #[must_use]
    pub fn latest_key_wait_end(&self) -> u64 {
        self.0.as_ref().map_or(0, |tables| tables.latest_key_wait_end)
    }

    /// Returns the time until which one message was postponed by itself, or 0.
    #[must_use]
    #[inline]
    pub fn message_wait_end(&self, sequence: u64) -> u64 {
        self.0.as_ref().and_then(|tables| tables.message_waits.get(&sequence)).copied().unwrap_or(0)
    }

    /// Returns each message that was postponed by itself with the end of its wait, in ascending order.
    pub fn message_waits(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.0.iter().flat_map(|tables| &tables.message_waits).map(|(sequence, end)| (*sequence, *end))
    }

    /// Returns the lease of a message.
    #[must_use]
    pub fn lease(&self, sequence: u64) -> Option<Lease> {
        self.0.as_ref()?.leases.get(&sequence).copied()
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn lease_count(&self) -> u64 {
        self.0.as_ref().map_or(0, |tables| tables.leases.len() as u64)
    }

    /// Returns the leases of the messages from `first` to `last`, inclusive, in ascending order.
    pub fn leases(&self, first: u64, last: u64) -> impl Iterator<Item = (u64, Lease)> + '_ {
        let leases = self.0.iter().flat_map(move |tables| tables.leases.range(first..=last));
        leases.map(|(sequence, lease)| (*sequence, *lease))
    }

    /// Returns the leases that are overdue at `time`, the oldest first.
    pub fn overdue(&self, time: u64) -> impl Iterator<Item = (u64, Lease)> + '_ {
        let ends = self.0.iter().flat_map(move |tables| tables.lease_ends.range(..=(time, u64::MAX)));
        ends.filter_map(|(_, sequence)| Some((*sequence, self.lease(*sequence)?)))
    }

    pub(crate) fn add_message(&mut self, key: QueueKey) {
        self.tables().keys.entry(key).or_default().messages += 1;
    }

    /// A key is forgotten with its last message, and so is its wait.
    pub(crate) fn remove_message(&mut self, key: QueueKey) {
        let Some(tables) = &mut self.0 else { return };
        if let Entry::Occupied(mut entry) = tables.keys.entry(key) {
            entry.get_mut().messages -= 1;
            if entry.get().messages == 0 {
                entry.remove();
            }
        }
        self.free_if_empty();
    }

    /// Restores a key from a snapshot. Returns `None` if it is there already.
    pub(crate) fn restore_key(&mut self, key: QueueKey, state: KeyState) -> Option<()> {
        let tables = self.tables();
        tables.latest_key_wait_end = state.wait_end.max(tables.latest_key_wait_end);
        tables.keys.insert(key, state).is_none().then_some(())
    }

    /// Makes a message, which must be unsettled, wait at least until `time`.
    pub(crate) fn postpone_message(&mut self, sequence: u64, time: u64) {
        let end = self.tables().message_waits.entry(sequence).or_default();
        *end = time.max(*end);
    }

    /// Makes a key wait at least until `time`, if it has messages.
    pub(crate) fn postpone_key(&mut self, key: QueueKey, time: u64) {
        let Some(tables) = &mut self.0 else { return };
        if let Some(state) = tables.keys.get_mut(&key) {
            state.wait_end = time.max(state.wait_end);
            tables.latest_key_wait_end = time.max(tables.latest_key_wait_end);
        }
    }

    /// Makes the queue wait at least until `time`.
    pub(crate) fn postpone_queue(&mut self, time: u64) {
        let tables = self.tables();
        tables.queue_wait_end = time.max(tables.queue_wait_end);
    }

    /// Ends the waits of the queue, of its keys and of its messages.
    pub(crate) fn end_all_waits(&mut self) {
        let tables = self.tables();
        tables.queue_wait_end = 0;
        tables.latest_key_wait_end = 0;
        tables.keys.values_mut().for_each(|state| state.wait_end = 0);
        tables.message_waits.clear();

        self.free_if_empty();
    }

    /// Ends the wait of a key, and those of the messages for which `has_key` returns true.
    pub(crate) fn end_waits_of(&mut self, key: QueueKey, has_key: impl Fn(u64) -> bool) {
        let tables = self.tables();
        if let Some(state) = tables.keys.get_mut(&key) {
            state.wait_end = 0;
        }
        tables.message_waits.retain(|sequence, _| !has_key(*sequence));

        self.free_if_empty();
    }

    /// Adds or replaces the lease of a message, which must be unsettled.
    pub(crate) fn set_lease(&mut self, sequence: u64, lease: Lease) {
        let tables = self.tables();
        if let Some(replaced) = tables.leases.insert(sequence, lease) {
            tables.lease_ends.remove(&(replaced.until, sequence));
        }
        tables.lease_ends.insert((lease.until, sequence));
    }

    /// Ends the leases of these messages.
    pub(crate) fn end_leases(&mut self, sequences: Range<u64>) {
        let Some(tables) = &mut self.0 else { return };
        for (sequence, lease) in tables.leases.extract_if(sequences, |_, _| true) {
            tables.lease_ends.remove(&(lease.until, sequence));
        }
        debug_assert_eq!(tables.leases.len(), tables.lease_ends.len(), "each lease must be listed once by its end");

        self.free_if_empty();
    }

    /// Forgets the waits and the leases of messages that have been settled.
    #[inline]
    pub(crate) fn settle(&mut self, sequences: Range<u64>) {
        let Some(tables) = &mut self.0 else { return };
        tables.message_waits.extract_if(sequences.clone(), |_, _| true).for_each(drop);
        self.end_leases(sequences);
    }

    /// Returns the memory used.
    pub(crate) fn bytes(&self) -> u64 {
        let Some(tables) = &self.0 else { return 0 };

        tables.keys.len() as u64 * KEY_BYTES
            + tables.message_waits.len() as u64 * WAIT_BYTES
            + tables.leases.len() as u64 * LEASE_BYTES
    }

    fn tables(&mut self) -> &mut Tables {
        self.0.get_or_insert_default()
    }

    fn free_if_empty(&mut self) {
        if self.bytes() == 0 && self.queue_wait_end() == 0 {
            self.0 = None;
        }
    }
}
