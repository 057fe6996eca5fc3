//! The messages of one queue that have a key. Each key has a *lane*, and the lanes that may deliver wait in line.
//!
//! With `fairBy` a lane goes to the back of the line after each delivery. Otherwise the lane with the oldest message is
//! first. Either way, the cost of finding the next message does not depend on the backlog of other keys.
//!
//! A message *occupies* a slot of its lane while it is in flight or unreadable, and one for each node if a network
//! partition has left it in flight at several. `orderBy` is the case of a single slot, which a message also keeps during its
//! backoff.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use kubemq_broker::{Channel, DeliveryOrder, QueueKey};
use kubemq_policy::rules::DeliveryLimits;
use kubemq_runtime::FixedHashMap;

/// What the lanes of a queue were built for. They are built again when it changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LaneMode {
    pub(super) is_fair: bool,
    pub(super) limits: DeliveryLimits,
    /// Whether keys are compared in their [short](kubemq_broker::KeyedCounts::comparable) form.
    pub(super) has_short_keys: bool,
}

/// A message in its lane. The greatest is the next.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    priority: u8,
    sequence: Reverse<u64>,
    needs_empty_lane: bool,
}

/// The index of a lane. With many keys, a lookup by key misses the processor's cache, so a message needs only one.
type LaneId = usize;

#[derive(Default)]
struct Lane {
    key: QueueKey,
    /// Some of these may have been settled or claimed since. That shows when they are next.
    waiting: BinaryHeap<Waiting>,
    occupied: u64,
    listing: Listing,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Listing {
    /// It is empty, full or paused.
    #[default]
    None,
    /// It is in line, at this position.
    InLine(u64),
    /// It waits until this time.
    Timed(u64),
}

/// A message that occupies a slot.
struct Occupant {
    lane: LaneId,
    slots: u64,
    /// Whether it was taken out of `waiting`, and so must be put back when it leaves the slot.
    was_taken: bool,
}

/// Why a key may not deliver now, although it has a free slot.
pub(super) enum KeyHold {
    Paused,
    Until(u64),
}

/// The lanes of one queue.
#[derive(Default)]
pub(super) struct Lanes {
    mode: LaneMode,
    lanes: Vec<Lane>,
    ids: FixedHashMap<QueueKey, LaneId>,
    /// The lanes that no key uses.
    unused: Vec<LaneId>,
    /// By turn if the queue is fair, and otherwise by the sequence of the next message.
    line: BTreeMap<u64, LaneId>,
    timed: BTreeSet<(u64, LaneId)>,
    occupants: FixedHashMap<u64, Occupant>,
    last_turn: u64,
    /// The messages below this sequence have joined their lanes.
    joined_end: u64,
}

impl Lanes {
    pub(super) fn new(mode: LaneMode) -> Self {
        Self { mode, ..Self::default() }
    }

    pub(super) fn mode(&self) -> LaneMode {
        self.mode
    }

    /// Returns the position of the first lane in line.
    pub(super) fn first_position(&self) -> Option<u64> {
        self.line.first_key_value().map(|(position, _)| *position)
    }

    /// Returns a position behind all lanes of a fair queue.
    pub(super) fn next_turn(&mut self) -> u64 {
        self.last_turn += 1;
        self.last_turn
    }

    /// Returns the key of a message's lane, if the message has a key.
    pub(super) fn lane_of(&self, order: DeliveryOrder) -> Option<QueueKey> {
        order.key().map(|key| if self.mode.has_short_keys { key.shortened() } else { key })
    }

    /// Adds a message to its lane, unless it has joined before. Messages must join in the order of their sequences.
    pub(super) fn join(&mut self, sequence: u64, order: DeliveryOrder, channel: &Channel) {
        if sequence >= self.joined_end {
            self.joined_end = sequence + 1;
            self.review_wait(order, channel);
            self.push(sequence, order, channel);
        }
    }

    /// Stops the timer of a lane whose next message is gone, because the wait of a key ends with its last message. A wait
    /// that still holds is found again in the lane's next turn.
    fn review_wait(&mut self, order: DeliveryOrder, channel: &Channel) {
        let Some(key) = self.lane_of(order).filter(|_| !self.timed.is_empty()) else { return };
        let Some(&id) = self.ids.get(&key) else { return };
        let lane = &mut self.lanes[id];

        if let Listing::Timed(time) = lane.listing
            && lane.waiting.peek().is_none_or(|next| !channel.is_unsettled(next.sequence.0))
        {
            lane.listing = Listing::None;
            self.timed.remove(&(time, id));
        }
    }

    /// Returns the lane of a key, and creates it if needed.
    fn open(&mut self, key: QueueKey) -> LaneId {
        *self.ids.entry(key).or_insert_with(|| {
            let id = self.unused.pop().unwrap_or(self.lanes.len());
            if id == self.lanes.len() {
                self.lanes.push(Lane::default());
            }

            self.lanes[id].key = key;
            id
        })
    }

    fn push(&mut self, sequence: u64, order: DeliveryOrder, channel: &Channel) {
        let Some(key) = self.lane_of(order) else { return };
        let id = self.open(key);
        let waiting = &mut self.lanes[id].waiting;

        // Expiry and overflow remove waiting messages. Forget those, or a lane that is stuck would grow without bound.
        if waiting.len() == waiting.capacity() {
            waiting.retain(|message| channel.is_unsettled(message.sequence.0));
            waiting.reserve_exact(waiting.len().max(1));
        }

        let needs_empty_lane = matches!(order, DeliveryOrder::Key(_));
        waiting.push(Waiting { priority: order.priority(), sequence: Reverse(sequence), needs_empty_lane });
        self.update_listing(id);
    }

    /// Takes one step with the first lane in line. Returns its next message if that may be delivered, which then occupies
    /// a slot. `hold` gets the key of the message and that of its lane.
    pub(super) fn take(
        &mut self,
        channel: &Channel,
        hold: impl Fn(QueueKey, QueueKey) -> Option<KeyHold>,
    ) -> Option<u64> {
        let first = self.line.first_entry()?;
        let id = *first.get();
        let lane = &mut self.lanes[id];
        let sequence = lane.waiting.peek()?.sequence.0;

        let occupant = self.occupants.get_mut(&sequence);
        let Some(own_key) = channel.order(sequence).key().filter(|_| occupant.is_none()) else {
            // The message is gone or in flight. The lane keeps its turn for the next one.
            if let Some(occupant) = occupant {
                occupant.was_taken = true;
            }
            lane.waiting.pop();
            self.update_listing(id);
            return None;
        };

        first.remove();
        lane.listing = Listing::None;
        match hold(own_key, lane.key) {
            Some(KeyHold::Paused) => None,
            Some(KeyHold::Until(time)) => {
                lane.listing = Listing::Timed(time);
                self.timed.insert((time, id));
                None
            }
            None => {
                debug_assert!(
                    self.mode.limits.max_in_flight_per_key.is_none_or(|max| lane.occupied < max),
                    "a delivery exceeds the in-flight limit of its key"
                );

                lane.waiting.pop();
                lane.occupied += 1;
                self.occupants.insert(sequence, Occupant { lane: id, slots: 1, was_taken: true });
                self.update_listing(id);
                Some(sequence)
            }
        }
    }

    /// Gives a message one slot for each of the nodes at which it is in flight, even if its lane is full.
    pub(super) fn occupy(&mut self, sequence: u64, order: DeliveryOrder, holders: u64) {
        let Some(key) = self.lane_of(order) else { return };
        let id = self.occupants.get(&sequence).map(|occupant| occupant.lane).unwrap_or_else(|| self.open(key));
        let occupant = self.occupants.entry(sequence).or_insert(Occupant { lane: id, slots: 0, was_taken: false });

        self.lanes[id].occupied -= std::mem::replace(&mut occupant.slots, holders);
        self.lanes[id].occupied += holders;
        self.update_listing(id);
    }

    /// Frees the slot of a message that does not return to its lane now. Returns whether it had one.
    pub(super) fn vacate(&mut self, sequence: u64) -> bool {
        let Some(Occupant { lane: id, slots, .. }) = self.occupants.remove(&sequence) else { return false };

        self.lanes[id].occupied -= slots;
        self.update_listing(id);
        true
    }

    /// Puts a message back into its lane. It keeps a slot for each of its remaining `holders`.
    pub(super) fn put_back(&mut self, sequence: u64, holders: u64, channel: &Channel) {
        let was_taken = match self.occupants.get_mut(&sequence) {
            Some(occupant) if holders > 0 => {
                occupant.was_taken = true;
                return self.occupy(sequence, channel.order(sequence), holders);
            }
            Some(occupant) => occupant.was_taken,
            None => true,
        };

        if was_taken && sequence < self.joined_end {
            self.push(sequence, channel.order(sequence), channel);
        }
        self.vacate(sequence);
    }

    /// Returns when the first wait of a lane ends.
    pub(super) fn next_wait_end(&self) -> Option<u64> {
        self.timed.first().map(|(time, _)| *time)
    }

    /// Puts up to `max` lanes in line whose waits have ended at `now`.
    pub(super) fn end_waits(&mut self, now: u64, max: usize) {
        for _ in 0..max {
            let Some(&(time, id)) = self.timed.first().filter(|(time, _)| *time <= now) else { return };
            self.timed.remove(&(time, id));

            self.lanes[id].listing = Listing::None;
            self.update_listing(id);
        }
    }

    /// Puts a lane in line if it has a message and a slot for it, and otherwise takes it out. Removes a lane that is unused.
    fn update_listing(&mut self, id: LaneId) {
        let lane = &mut self.lanes[id];
        let listed = match lane.listing {
            Listing::Timed(_) => return,
            Listing::InLine(position) => Some(position),
            Listing::None => None,
        };

        let slots = |next: &Waiting| {
            if next.needs_empty_lane { 1 } else { self.mode.limits.max_in_flight_per_key.unwrap_or(u64::MAX) }
        };
        let position = match lane.waiting.peek().filter(|next| lane.occupied < slots(next)) {
            None => None,
            Some(next) if !self.mode.is_fair => Some(next.sequence.0),
            Some(_) => listed.or_else(|| {
                self.last_turn += 1;
                Some(self.last_turn)
            }),
        };

        if position != listed {
            if let Some(listed) = listed {
                self.line.remove(&listed);
            }
            self.line.extend(position.map(|position| (position, id)));
            lane.listing = position.map_or(Listing::None, Listing::InLine);
        }

        if lane.waiting.is_empty() && lane.occupied == 0 {
            self.ids.remove(&std::mem::take(lane).key);
            self.unused.push(id);
        }
    }
}
