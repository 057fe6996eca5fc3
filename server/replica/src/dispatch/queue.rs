//! The dispatch state of one queue, and the messages that it reserves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use kubemq_broker::{Arrival, Cause, Channel, ChannelId, Death, Delayed, DeliveryOrder, Location, MoveItem, Stored};

use super::in_flight_set::InFlightSet;
use super::pace::Pace;
use super::signals::Signals;
use super::waiting_lists::WaitingLists;

/// The max number of messages that one turn under the lock looks at without delivering them.
pub const MAX_SKIPPED_PER_TURN: usize = 16_384;

/// The dispatch state of a queue that has consumers. In a queue without one, every unsettled message is ready.
#[derive(Default)]
pub(super) struct ChannelDispatch {
    /// Below this sequence, only messages in `released`, `backoffs` and `lists` can be ready.
    pub(super) cursor: u64,
    /// Released messages. They are delivered again before the message at the cursor.
    pub(super) released: BTreeSet<u64>,
    /// Messages that are in flight or being settled, and therefore not ready.
    pub(super) in_flight: InFlightSet,
    /// Unsettled messages that this leader has delivered and got back, whether or not that delivery was counted.
    pub(super) delivered: BTreeSet<u64>,
    /// Messages whose body is unreadable on this node. It neither delivers nor settles them.
    pub(super) corrupt: BTreeSet<u64>,
    /// Messages that were too large for a consumer, with their sizes. They are ready only for consumers that accept
    /// that size.
    pub(super) oversized: BTreeMap<u64, u64>,
    /// Waiting polls, longest wait first. While a poll waits, the only ready messages are those too large for it.
    pub(super) queue: VecDeque<u64>,
    /// Peeks that wait for the channel to change.
    pub(super) watchers: Signals,
    /// Exists from the first message with a key or a priority until the last one is settled.
    pub(super) lists: Option<Box<WaitingLists>>,
    /// The messages in backoff whose turn has come, by the time at which it ends.
    pub(super) backoffs: BTreeSet<(u64, u64)>,
    /// Exists while earlier deliveries count against a rate.
    pub(super) pace: Option<Box<Pace>>,
    /// Whether `maxInFlight` ended the last reservation.
    pub(super) is_full: bool,
    /// When the rate or the wait that ended the last reservation is over.
    pub(super) ready_at: Option<u64>,
    /// Whether a turn ended at [`MAX_SKIPPED_PER_TURN`], so that more messages may be ready.
    pub(super) is_interrupted: bool,
    /// When this queue is listed in the dispatcher's wake-ups.
    pub(super) wake_at: Option<u64>,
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
    /// Whether it may have had a delivery that `receive_count` does not include. Only a reservation sets this.
    pub may_be_redelivered: bool,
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
        Self { channel, sequence: 0, entry, part, bytes: 0, receive_count: 0, may_be_redelivered: false, copy: None }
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
            rerouted_from: copy.rerouted_from().cloned(),
            cleared_policy: copy.cleared_policy,
            has_expired: copy.has_expired,
            order: copy.order(),
            death: copy.death(),
        });
        Self { channel, sequence, entry, part, bytes, receive_count, may_be_redelivered: false, copy }
    }

    /// Returns the item that moves this message to a dead-letter queue, where it does not expire.
    pub fn to_dead_letter(&self, cause: Cause) -> MoveItem {
        let stored =
            Stored { entry: self.entry, part: self.part, bytes: u32::try_from(self.bytes).unwrap_or(u32::MAX) };
        let arrival = Some(Arrival::DeadLetter(Death { cause, attempts: self.receive_count }));
        MoveItem {
            sequence: self.sequence,
            receive_count: 0,
            expires_at: 0,
            stored: Some(stored),
            arrival,
            unique_key: None,
        }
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
        let has_skipped = !self.corrupt.is_empty() || !self.oversized.is_empty() || !self.delivered.is_empty();
        let has_times = !self.backoffs.is_empty() || self.pace.is_some();
        !has_messages && !has_skipped && !has_times && self.queue.is_empty() && self.watchers.is_empty()
    }

    /// Returns whether a message is neither in flight nor corrupt.
    pub(super) fn is_deliverable(&self, sequence: u64) -> bool {
        !self.in_flight.contains(sequence) && !self.corrupt.contains(&sequence)
    }

    /// Returns how many messages of its queue are not in flight. Some may wait for a time or for their key.
    #[inline]
    pub(super) fn ready_count(&self, channel: &Channel) -> u64 {
        channel.waiting().saturating_sub(self.in_flight.len() as u64)
    }

    /// Returns a sequence below which every unsettled message is in flight or unreadable.
    pub(super) fn first_possibly_ready(&self) -> u64 {
        if self.lists.is_some() || !self.backoffs.is_empty() {
            return 0;
        }

        let skipped = self.released.first().into_iter().chain(self.oversized.keys().next());
        skipped.copied().fold(self.cursor, u64::min)
    }

    /// Starts again at the head of the queue.
    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
        self.lists = None;
        self.is_interrupted = false;
        self.released.clear();
        self.oversized.clear();
        self.backoffs.clear();
    }

    /// Makes a message ready again in its old position.
    pub(super) fn make_ready(&mut self, sequence: u64, channel: &Channel) {
        match (channel.order(sequence), &mut self.lists) {
            (DeliveryOrder::Priority(priority), Some(lists)) => lists.add_prioritized(priority, sequence, channel),
            (DeliveryOrder::Key(_) | DeliveryOrder::Fair { .. }, Some(lists)) => {
                lists.lanes.put_back(sequence, self.in_flight.holders(sequence), channel);
            }
            // A message at or after the cursor needs no entry, because the cursor will reach it.
            _ => self.released.extend(Some(sequence).filter(|sequence| *sequence < self.cursor)),
        }
    }

    /// Frees the slots of settled messages. Returns whether that may have made other messages ready.
    pub(super) fn vacate(&mut self, settled: impl Iterator<Item = u64>, channel: &Channel) -> bool {
        if !self.backoffs.is_empty() && !channel.has_backoffs() {
            self.backoffs.clear();
        }
        if self.lists.is_some() && !channel.has_ordered() {
            self.lists = None;
        }

        let vacated = self.lists.as_mut().map_or(0, |lists| settled.filter(|it| lists.lanes.vacate(*it)).count());
        vacated > 0 || self.is_full
    }

    /// Ends the backoffs and the waits that are over at `now`.
    pub(super) fn end_waits(&mut self, now: u64, channel: &Channel) {
        self.ready_at.take_if(|time| *time <= now);
        self.pace.take_if(|pace| pace.obsolete_at <= now);
        if let Some(lists) = &mut self.lists {
            lists.lanes.end_waits(now, MAX_SKIPPED_PER_TURN);
        }

        for _ in 0..MAX_SKIPPED_PER_TURN {
            let Some(&(time, sequence)) = self.backoffs.first().filter(|(time, _)| *time <= now) else { return };
            self.backoffs.remove(&(time, sequence));

            if channel.is_unsettled(sequence) {
                self.make_ready(sequence, channel);
            }
        }
    }

    /// Returns when the queue needs a turn even if nothing else happens.
    pub(super) fn next_turn(&self) -> Option<u64> {
        let times = [
            self.is_interrupted.then_some(0),
            self.ready_at,
            self.backoffs.first().map(|(time, _)| *time),
            self.lists.as_ref().and_then(|lists| lists.lanes.next_wait_end()),
            self.pace.as_ref().map(|pace| pace.obsolete_at),
        ];
        times.into_iter().flatten().min()
    }
}
