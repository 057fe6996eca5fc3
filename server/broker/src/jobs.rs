//! What a queue of jobs keeps beside its messages: how many each key has, what waits until when, and the leases.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::BuildHasherDefault;
use std::ops::{Range, RangeInclusive};

use crate::hash::WordHasher;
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

/// Every send and every settlement looks up a key. With many keys, each level of a tree would miss the processor's cache.
#[expect(clippy::disallowed_types, reason = "the hasher is fixed, and entries are sorted before they are listed")]
type KeyCounts = std::collections::HashMap<QueueKey, u64, BuildHasherDefault<WordHasher>>;

#[derive(Clone, Debug, Default)]
struct Tables {
    /// The number of messages of each key. Short keys are not listed.
    keys: KeyCounts,
    /// The ends of the waits of those keys. An entry stays until its key has no messages.
    key_waits: BTreeMap<QueueKey, u64>,
    /// By sequence. An entry stays until its message is settled.
    message_waits: BTreeMap<u64, u64>,
    queue_wait_end: u64,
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

    /// Returns the number of a key's messages, including delayed ones and those in flight.
    #[must_use]
    pub fn key_messages(&self, key: QueueKey) -> u64 {
        self.0.as_ref().and_then(|tables| tables.keys.get(&key)).copied().unwrap_or(0)
    }

    /// Returns the time before which a key delivers nothing, or 0.
    #[must_use]
    pub fn key_wait_end(&self, key: QueueKey) -> u64 {
        self.0.as_ref().and_then(|tables| tables.key_waits.get(&key)).copied().unwrap_or(0)
    }

    /// Returns the ends of the waits of these keys. Some may be in the past.
    pub fn key_wait_ends(&self, keys: RangeInclusive<QueueKey>) -> impl Iterator<Item = u64> + '_ {
        self.0.iter().flat_map(move |tables| tables.key_waits.range(keys.clone())).map(|(_, end)| *end)
    }

    /// Returns the keys that have messages in ascending order, except short ones.
    #[must_use]
    pub fn sorted_keys(&self) -> Vec<(QueueKey, KeyState)> {
        let describe = |(&key, &messages)| (key, KeyState { messages, wait_end: self.key_wait_end(key) });
        let mut keys: Vec<_> = self.0.iter().flat_map(|tables| &tables.keys).map(describe).collect();

        keys.sort_unstable_by_key(|(key, _)| *key);
        keys
    }

    /// Returns the time before which the queue delivers nothing, or 0.
    #[must_use]
    #[inline]
    pub fn queue_wait_end(&self) -> u64 {
        self.0.as_ref().map_or(0, |tables| tables.queue_wait_end)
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
        *self.tables().keys.entry(key).or_default() += 1;
    }

    /// A key is forgotten with its last message, and so is its wait.
    pub(crate) fn remove_message(&mut self, key: QueueKey) {
        let Some(tables) = &mut self.0 else { return };
        if let Entry::Occupied(mut entry) = tables.keys.entry(key) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
                tables.key_waits.remove(&key);
            }
        }

        if tables.keys.len() < tables.keys.capacity() / 4 {
            tables.keys.shrink_to(2 * tables.keys.len());
        }
        self.free_if_empty();
    }

    /// Restores a key from a snapshot. Returns `None` if it is there already.
    pub(crate) fn restore_key(&mut self, key: QueueKey, state: KeyState) -> Option<()> {
        let tables = self.tables();
        if state.wait_end > 0 {
            tables.key_waits.insert(key, state.wait_end);
        }
        tables.keys.insert(key, state.messages).is_none().then_some(())
    }

    /// Makes a message, which must be unsettled, wait at least until `time`.
    pub(crate) fn postpone_message(&mut self, sequence: u64, time: u64) {
        let end = self.tables().message_waits.entry(sequence).or_default();
        *end = time.max(*end);
    }

    /// Makes a key wait at least until `time`, if it has messages.
    pub(crate) fn postpone_key(&mut self, key: QueueKey, time: u64) {
        let Some(tables) = &mut self.0 else { return };
        if time > 0 && tables.keys.contains_key(&key) {
            let end = tables.key_waits.entry(key).or_default();
            *end = time.max(*end);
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
        tables.key_waits.clear();
        tables.message_waits.clear();

        self.free_if_empty();
    }

    /// Ends the wait of a key, and those of the messages for which `has_key` returns true.
    pub(crate) fn end_waits_of(&mut self, key: QueueKey, has_key: impl Fn(u64) -> bool) {
        let tables = self.tables();
        tables.key_waits.remove(&key);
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
            + (tables.key_waits.len() + tables.message_waits.len()) as u64 * WAIT_BYTES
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
