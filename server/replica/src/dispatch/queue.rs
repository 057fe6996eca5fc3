//! The dispatch state of one queue, which decides what a poll gets next.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kubemq_broker::{
    Arrival, Cause, Channel, ChannelId, Death, Delayed, DeliveryOrder, Location, Lookup, MoveItem, Stored,
};

use super::evicted;
use super::in_flight_set::InFlightSet;
use super::signals::Signals;
use super::waiting_lists::WaitingLists;

/// The max number of messages that one turn under the lock looks at without delivering them.
pub const MAX_SKIPPED_PER_TURN: usize = 16_384;

/// The dispatch state of a queue that has consumers. In a queue without one, every unsettled message is ready.
#[derive(Default)]
pub(super) struct ChannelDispatch {
    /// Below this sequence, only messages in `released` and `lists` can be ready.
    pub(super) cursor: u64,
    /// Released messages. They are delivered again before the message at the cursor.
    pub(super) released: BTreeSet<u64>,
    /// Messages that are in flight or being settled, and therefore not ready.
    pub(super) in_flight: InFlightSet,
    /// Messages whose body is unreadable on this node. It neither delivers nor settles them.
    pub(super) corrupt: BTreeSet<u64>,
    /// Messages that were too large for a consumer, with their sizes. They are ready only for consumers that accept
    /// that size.
    pub(super) oversized: BTreeMap<u64, u64>,
    /// Waiting polls, longest wait first. While a poll waits, the only ready messages are those too large for it.
    pub(super) queue: VecDeque<u64>,
    /// Peeks that wait for the channel to change.
    pub(super) watchers: Signals,
    /// Exists from the first message with a key, a priority or a backoff until the last one is settled.
    pub(super) lists: Option<Box<WaitingLists>>,
    /// Whether a turn ended at [`MAX_SKIPPED_PER_TURN`], so that more messages may be ready.
    pub(super) is_interrupted: bool,
    /// When this queue is listed in the dispatcher's wake-ups.
    pub(super) wake_at: Option<u64>,
}

/// What one reservation may take.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// The node that the consumer is connected to.
    pub(super) gateway: u64,
    /// The maximum number of messages.
    pub(super) want: usize,
    /// The maximum size of one message, in bytes.
    pub(super) max_bytes: u64,
    /// A cluster time that has been reached.
    pub(super) now: u64,
}

/// A message that is reserved for one consumer or was looked up: the location of its body, and its metadata.
#[derive(Clone, Debug)]
pub struct Reserved {
    /// The message's queue.
    pub channel: ChannelId,
    /// The position in the channel.
    pub sequence: u64,
    /// The log entry that holds its body.
    pub entry: u64,
    /// The body's part number in that entry.
    pub part: u16,
    /// The size that the index accounts for it.
    pub bytes: u64,
    /// How many times it was delivered before.
    pub receive_count: u32,
    /// The metadata that overrides the body's, if the message was stored again.
    pub copy: Option<CopyMetadata>,
}

/// The metadata of a message that was stored again, by a nack for example. All other fields come from its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyMetadata {
    /// When it was stored again, in nanoseconds.
    pub time: u64,
    /// When it expires, in nanoseconds; 0 for never.
    pub expires_at: u64,
    /// The channel from which it was dead-lettered.
    pub rerouted_from: Option<Arc<str>>,
    /// Whether the policy in the body no longer applies.
    pub cleared_policy: bool,
    /// Whether it was dead-lettered because it expired.
    pub has_expired: bool,
    /// What decides its turn among the messages of its queue.
    pub order: DeliveryOrder,
    /// The record of a dead letter.
    pub death: Option<Death>,
}

impl Reserved {
    /// Returns the location of a delayed message, which has no sequence yet.
    #[must_use]
    pub fn of_delayed(delayed: &Delayed) -> Self {
        let Delayed { channel, entry, part, .. } = *delayed;
        Self { channel, sequence: 0, entry, part, bytes: 0, receive_count: 0, copy: None }
    }

    /// Returns whether the message was stored again, by a nack for example.
    #[must_use]
    #[inline]
    pub fn is_copy(&self) -> bool {
        self.copy.is_some()
    }

    /// Returns the message at a location in the index.
    pub fn new(channel: ChannelId, sequence: u64, location: &Location<'_>) -> Self {
        let Location { entry, part, bytes, receive_count, copy } = *location;
        let copy = copy.map(|copy| CopyMetadata {
            time: copy.time,
            expires_at: copy.expires_at,
            rerouted_from: copy.rerouted_from.clone(),
            cleared_policy: copy.cleared_policy,
            has_expired: copy.has_expired,
            order: copy.order(),
            death: copy.death(),
        });
        Self { channel, sequence, entry, part, bytes, receive_count, copy }
    }

    /// Returns the item that moves this expired message to a dead-letter queue, where it does not expire again.
    pub fn to_dead_letter(&self) -> MoveItem {
        let stored =
            Stored { entry: self.entry, part: self.part, bytes: u32::try_from(self.bytes).unwrap_or(u32::MAX) };
        let arrival = Some(Arrival::DeadLetter(Death { cause: Cause::Expired, attempts: self.receive_count }));
        MoveItem { sequence: self.sequence, receive_count: 0, expires_at: 0, stored: Some(stored), arrival }
    }
}

impl ChannelDispatch {
    /// Returns whether a client polls the channel, peeks at it or holds one of its messages.
    pub(super) fn is_used(&self) -> bool {
        self.watchers.has_waiter() || !self.in_flight.is_empty() || !self.queue.is_empty()
    }

    /// Returns whether the state can be removed without losing anything, or repeating a long scan.
    pub(super) fn is_idle(&self) -> bool {
        let has_messages = !self.in_flight.is_empty() || !self.released.is_empty() || self.lists.is_some();
        let has_skipped = !self.corrupt.is_empty() || !self.oversized.is_empty();
        !has_messages && !has_skipped && self.queue.is_empty() && self.watchers.is_empty()
    }

    /// Returns whether a message is neither in flight nor corrupt.
    pub(super) fn is_deliverable(&self, sequence: u64) -> bool {
        !self.in_flight.contains(sequence) && !self.corrupt.contains(&sequence)
    }

    /// Starts again at the head of the queue.
    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
        self.lists = None;
        self.is_interrupted = false;
        self.released.clear();
        self.oversized.clear();
    }

    /// Makes a message ready again in its old position.
    pub(super) fn make_ready(&mut self, sequence: u64, channel: &Channel) {
        let is_prioritized = match &mut self.lists {
            Some(lists) => lists.add_prioritized(channel.order(sequence).priority(), sequence, channel),
            None => false,
        };

        // A message at or after the cursor needs no entry, because the cursor will reach it.
        if !is_prioritized && sequence < self.cursor {
            self.released.insert(sequence);
        }
    }

    /// Makes the next message of each settled message's key ready. Returns whether there was any.
    pub(super) fn advance_keys(&mut self, settled: impl Iterator<Item = u64>, channel: &Channel) -> bool {
        let Some(lists) = &mut self.lists else { return false };
        if !channel.has_ordered() && !channel.has_backoffs() {
            self.lists = None;
            return false;
        }

        let before = self.released.len();
        self.released.extend(settled.filter_map(|sequence| lists.next_head(sequence, channel)));
        self.released.len() > before
    }

    /// Makes messages ready whose backoff has ended at `now`.
    pub(super) fn end_backoffs(&mut self, now: u64, channel: &Channel) {
        for _ in 0..MAX_SKIPPED_PER_TURN {
            let Some(sequence) = self.lists.as_mut().and_then(|lists| lists.take_due(now)) else { return };
            if channel.is_unsettled(sequence) {
                self.make_ready(sequence, channel);
            }
        }
    }

    /// Returns when the queue needs a turn even if nothing else happens.
    pub(super) fn next_turn(&self) -> Option<u64> {
        if self.is_interrupted { Some(0) } else { self.lists.as_ref()?.next_backoff_end() }
    }

    /// Reserves as many ready messages as `demand` allows: by priority, and then lowest sequence first. The exact size of
    /// a message is known only after it has been read. Returns the evicted index block, if any, that must be loaded for
    /// the following messages.
    pub(super) fn reserve(&mut self, channel: &Channel, demand: Demand, into: &mut Vec<Reserved>) -> Option<u64> {
        let Demand { gateway, want, max_bytes, now } = demand;
        debug_assert!(self.cursor <= channel.next_sequence(), "the cursor would skip the next message of the queue");

        // Nothing may be delivered while a message of a higher priority could be among those not scanned yet.
        let is_scanned = want == 0
            || !channel.has_ordered()
            || self.lists.get_or_insert_default().scan_priorities(channel, MAX_SKIPPED_PER_TURN);

        let end = into.len() + want;
        let mut skipped = 0;
        while into.len() < end {
            if !is_scanned || skipped == MAX_SKIPPED_PER_TURN {
                self.is_interrupted = true;
                return None;
            }

            let listed = self.lists.as_mut().and_then(|lists| lists.take_prioritized());
            let listed = listed.or_else(|| self.next_released(max_bytes));
            let sequence = listed.or_else(|| channel.next_unsettled(self.cursor))?;
            let is_ready = self.has_its_turn(channel, sequence, listed.is_some())
                && self.is_deliverable(sequence)
                && !self.backs_off(channel, sequence, now);

            match is_ready.then(|| channel.locate(sequence)) {
                Some(Lookup::Found(location)) => {
                    into.push(Reserved::new(channel.id(), sequence, &location));
                    let is_new = self.in_flight.insert(gateway, sequence);
                    debug_assert!(is_new, "message {sequence} was reserved while it was in flight");
                }
                Some(Lookup::Evicted(block)) => {
                    // The message was taken off its list, so keep it ready until the block is loaded.
                    self.released.extend(listed);
                    return Some(block);
                }
                // A missing message was settled after it was released.
                Some(Lookup::Missing) | None => skipped += 1,
            }

            if listed.is_none() {
                debug_assert!(sequence >= self.cursor, "only a rewind may move the cursor back");
                self.cursor = sequence + 1;
            }
        }

        evicted::next_prefetch(channel, self.cursor)
    }

    /// Returns whether the delivery order allows a message now. It comes from a list, or else from the cursor.
    fn has_its_turn(&mut self, channel: &Channel, sequence: u64, is_listed: bool) -> bool {
        let Some(lists) = &mut self.lists else { return true };
        match channel.order(sequence) {
            DeliveryOrder::Arrival => true,
            DeliveryOrder::Priority(_) => is_listed,
            DeliveryOrder::Key(_) if is_listed => lists.is_head(sequence),
            DeliveryOrder::Key(key) => lists.join_key(key, sequence, channel),
        }
    }

    /// Returns whether a message is in backoff at `now`. If so, it becomes ready again when that ends.
    fn backs_off(&mut self, channel: &Channel, sequence: u64, now: u64) -> bool {
        let not_before = channel.not_before(sequence);
        if not_before > now {
            self.lists.get_or_insert_default().back_off(sequence, not_before);
        }
        not_before > now
    }

    /// Takes the released or skipped message with the lowest sequence, among those that the consumer accepts.
    fn next_released(&mut self, max_bytes: u64) -> Option<u64> {
        let skipped = self.oversized.iter().find(|(_, bytes)| **bytes <= max_bytes).map(|(sequence, _)| *sequence);
        match skipped {
            Some(sequence) if self.released.first().is_none_or(|first| sequence < *first) => {
                self.oversized.remove(&sequence);
                Some(sequence)
            }
            _ => self.released.pop_first(),
        }
    }
}
