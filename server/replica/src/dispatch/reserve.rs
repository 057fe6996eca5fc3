//! Chooses the messages that a poll gets from a queue, within the queue's limits.

use std::collections::BTreeSet;

use kubemq_broker::{Channel, DeliveryOrder, Lookup, QueueKey};
use kubemq_policy::rules::DeliveryLimits;

use super::controls::Takeover;
use super::evicted;
use super::lanes::{KeyHold, LaneMode};
use super::pace::{Pace, Rates};
use super::queue::{ChannelDispatch, MAX_SKIPPED_PER_TURN, Reserved};
use super::waiting_lists::WaitingLists;

/// What one reservation may take.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// The node that the consumer is connected to.
    pub(super) gateway: u64,
    /// The maximum number of messages.
    pub(super) want: usize,
    /// The maximum size of one message, in bytes.
    pub(super) max_bytes: u64,
}

/// What the rules and the operators allow a queue at one moment.
#[derive(Clone, Copy)]
pub(super) struct Conditions<'a> {
    pub(super) is_fair: bool,
    pub(super) rates: Rates,
    pub(super) paused_keys: Option<&'a BTreeSet<QueueKey>>,
    /// Set if the queue existed before this node began to deliver.
    pub(super) takeover: Option<Takeover>,
}

impl Conditions<'_> {
    pub(super) fn limits(&self) -> DeliveryLimits {
        self.rates.limits
    }

    pub(super) fn is_paused(&self, key: QueueKey) -> bool {
        self.paused_keys.is_some_and(|paused| paused.range(key.covered()).next().is_some())
    }

    /// Returns what keeps a key, which is in `lane`, from delivering now.
    fn hold(&self, channel: &Channel, pace: Option<&Pace>, key: QueueKey, lane: QueueKey) -> Option<KeyHold> {
        if self.is_paused(key) {
            return Some(KeyHold::Paused);
        }

        let time = channel.jobs().key_wait_end(key).max(self.rates.key_ready_at(pace, lane));
        (time > self.rates.now).then_some(KeyHold::Until(time))
    }
}

/// The result of looking for the next message.
enum Next {
    Message(u64),
    /// Something was skipped, and there may be more.
    Skipped,
    None,
}

impl ChannelDispatch {
    /// Reserves as many ready messages as `demand` and `conditions` allow: by priority, and then lowest sequence first, or
    /// one key after another. The exact size of a message is known only after it has been read. Returns the evicted index
    /// block, if any, that must be loaded for the following messages.
    pub(super) fn reserve(
        &mut self,
        channel: &Channel,
        demand: Demand,
        conditions: &Conditions<'_>,
        into: &mut Vec<Reserved>,
    ) -> Option<u64> {
        debug_assert!(self.cursor <= channel.next_sequence(), "the cursor would skip the next message of the queue");

        let end = into.len() + demand.want;
        let mut is_scanned = false;
        let mut skipped = 0;
        while into.len() < end {
            if self.is_held_back(channel, conditions) {
                return None;
            }

            // Nothing may be delivered while a higher priority or another key could be among the messages not scanned yet.
            is_scanned = is_scanned || self.scan(channel, conditions);
            if !is_scanned || skipped == MAX_SKIPPED_PER_TURN {
                self.is_interrupted = true;
                return None;
            }

            let sequence = match self.next(channel, demand.max_bytes, conditions) {
                Next::Message(sequence) if self.is_ready(channel, sequence, conditions.rates.now) => sequence,
                Next::Message(_) | Next::Skipped => {
                    skipped += 1;
                    continue;
                }
                Next::None => return None,
            };

            match channel.locate(sequence) {
                Lookup::Found(location) => {
                    let may_be_redelivered = self.delivered.contains(&sequence)
                        || conditions.takeover.is_some_and(|takeover| takeover.follows(&location));
                    let message = Reserved { may_be_redelivered, ..Reserved::new(channel.id(), sequence, &location) };
                    let is_new = self.in_flight.insert(demand.gateway, sequence);
                    debug_assert!(is_new, "message {sequence} was reserved while it was in flight");

                    let lane = self.lists.as_ref().and_then(|lists| lists.lanes.lane_of(location.copy?.order()));
                    conditions.rates.record(&mut self.pace, &message, lane);
                    into.push(message);
                }
                Lookup::Evicted(block) => {
                    // Keep the message ready until the block is loaded.
                    self.released.insert(sequence);
                    return Some(block);
                }
                // It was settled after it was released.
                Lookup::Missing => skipped += 1,
            }
        }

        evicted::next_prefetch(channel, self.cursor)
    }

    /// Returns whether a limit or a wait of the whole queue stops its deliveries, and notes what ends that.
    #[inline]
    fn is_held_back(&mut self, channel: &Channel, conditions: &Conditions<'_>) -> bool {
        self.is_full = conditions.limits().max_in_flight.is_some_and(|max| self.in_flight.len() as u64 >= max);

        let ready_at = channel.jobs().queue_wait_end().max(conditions.rates.queue_ready_at(self.pace.as_deref()));
        self.ready_at = Some(ready_at).filter(|time| *time > conditions.rates.now);

        self.is_full || self.ready_at.is_some()
    }

    /// Sorts new messages into the lists. Returns whether that was all of them.
    fn scan(&mut self, channel: &Channel, conditions: &Conditions<'_>) -> bool {
        if !channel.has_ordered() {
            return true;
        }

        let keyed = channel.keyed();
        let mode =
            LaneMode { is_fair: conditions.is_fair, limits: conditions.limits(), has_short_keys: keyed.short > 0 };
        if self.lists.as_ref().is_some_and(|lists| lists.lanes.mode() != mode) {
            self.rewind();
        }

        let lists = self.lists.get_or_insert_with(|| {
            let mut lists = Box::new(WaitingLists::new(mode));
            for sequence in self.in_flight.iter() {
                lists.lanes.occupy(sequence, channel.order(sequence), self.in_flight.holders(sequence));
            }
            lists
        });
        let is_complete = lists.scan(channel, MAX_SKIPPED_PER_TURN);

        // The cursor would only skip messages that are in their lanes.
        if is_complete && mode.is_fair && keyed.all == channel.waiting() {
            self.cursor = channel.next_sequence();
        }
        is_complete
    }

    /// Takes the message whose turn it is. In a fair queue, the messages without a key take their turns together.
    fn next(&mut self, channel: &Channel, max_bytes: u64, conditions: &Conditions<'_>) -> Next {
        let released = self.first_released(max_bytes);
        let Some(lists) = &mut self.lists else { return self.next_without_lane(channel, released) };

        // A message that was too large for a consumer has kept its slot, but its key may have to wait by now.
        if let Some(sequence) = released
            && let Some((key, lane)) = channel.order(sequence).key().zip(lists.lanes.lane_of(channel.order(sequence)))
            && conditions.hold(channel, self.pace.as_deref(), key, lane).is_some()
        {
            self.released.remove(&sequence);
            self.oversized.remove(&sequence);
            lists.lanes.put_back(sequence, 0, channel);
            return Next::Skipped;
        }

        if !lists.is_turn_of_lanes(released) {
            let next = lists.take_prioritized().map(Next::Message);
            let next = next.unwrap_or_else(|| self.next_without_lane(channel, released));

            let is_lane_ready = self.lists.as_ref().is_some_and(|lists| lists.lanes.first_position().is_some());
            if !is_lane_ready || !matches!(next, Next::None) {
                return next;
            }
        }

        let hold = |key: QueueKey, lane: QueueKey| conditions.hold(channel, self.pace.as_deref(), key, lane);
        self.lists.as_mut().and_then(|lists| lists.lanes.take(channel, hold)).map_or(Next::Skipped, Next::Message)
    }

    /// Takes the message that was `released`, or else the one at the cursor.
    #[inline]
    fn next_without_lane(&mut self, channel: &Channel, released: Option<u64>) -> Next {
        if let Some(sequence) = released {
            self.released.remove(&sequence);
            self.oversized.remove(&sequence);
            return Next::Message(sequence);
        }

        let Some(sequence) = channel.next_unsettled(self.cursor) else { return Next::None };
        self.cursor = sequence + 1;

        let Some(lists) = &mut self.lists else { return Next::Message(sequence) };
        match channel.order(sequence) {
            DeliveryOrder::Arrival => Next::Message(sequence),
            DeliveryOrder::Priority(_) => Next::Skipped,
            order @ (DeliveryOrder::Key(_) | DeliveryOrder::Fair { .. }) => {
                lists.lanes.join(sequence, order, channel);
                Next::Skipped
            }
        }
    }

    /// Returns the lowest sequence among the released messages and the skipped ones that the consumer accepts.
    #[inline]
    fn first_released(&self, max_bytes: u64) -> Option<u64> {
        let skipped = self.oversized.iter().find(|(_, bytes)| **bytes <= max_bytes).map(|(sequence, _)| *sequence);

        skipped.into_iter().chain(self.released.first().copied()).min()
    }

    /// Returns whether a message whose turn it is can be delivered at `now`. One in backoff becomes ready when that ends.
    #[inline]
    fn is_ready(&mut self, channel: &Channel, sequence: u64, now: u64) -> bool {
        if !self.is_deliverable(sequence) {
            return false;
        }

        let not_before = channel.not_before(sequence);
        if not_before <= now {
            return true;
        }

        self.backoffs.insert((not_before, sequence));
        if let Some(lists) = &mut self.lists
            && matches!(channel.order(sequence), DeliveryOrder::Fair { .. })
        {
            lists.lanes.vacate(sequence);
        }
        false
    }
}
