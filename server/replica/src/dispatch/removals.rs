//! Chooses the messages that must leave declared queues: the oldest beyond a bound, and those that have just expired.
//!
//! The leader withholds them at once, an excess under the same lock that has made it ready. So no consumer and no count
//! sees them while maintenance commits their removal. Only events cause work here, so idle queues cost nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use kubemq_broker::{Cause, Channel, ChannelId, Kind, Lookup, Sequences};
use kubemq_policy::rules::ReadyBounds;
use kubemq_runtime::sync::Notify;

use super::in_flight_set::WITHHELD;
use super::queue::{ChannelDispatch, MAX_SKIPPED_PER_TURN};
use super::{Core, Dispatcher};

/// The resolution of expiry, in nanoseconds. The messages of one tick share a commit.
const TICK_NANOS: u64 = 20_000_000;
/// How far ahead expiry is scheduled, in nanoseconds. The scan of the state's expiry lists finds all other messages, up
/// to a second late.
const HORIZON_NANOS: u64 = 70_000_000_000;
/// The interval of that scan, and the time that it gets after each second, in nanoseconds.
const SCAN_INTERVAL_NANOS: u64 = 1_000_000_000;
const SCAN_MARGIN_NANOS: u64 = 300_000_000;
/// The max number of ranges of messages whose expiry is scheduled.
const MAX_SCHEDULED_RANGES: usize = 1 << 17;
/// No more is withheld while this many messages wait for maintenance, because they count as in flight.
const MAX_PENDING: u64 = 1 << 16;
/// How many queues and ticks are checked under one lock.
const CHECKS_PER_TURN: usize = 1_024;

/// Messages that are withheld until they are removed or returned.
#[derive(Debug, PartialEq, Eq)]
pub struct Removal {
    /// Their queue.
    pub channel: ChannelId,
    /// [`Cause::Expired`] or [`Cause::Overflow`].
    pub cause: Cause,
    /// Their sequences.
    pub sequences: Sequences,
}

/// The result of `Queues::take_removals`.
pub struct DueRemovals {
    /// What to remove now.
    pub removals: Vec<Removal>,
    /// The cluster time at which there may be more, even without a signal.
    pub next: Option<u64>,
}

/// What the leader has to remove, now and later.
#[derive(Default)]
pub(super) struct Removals {
    /// Whether this node delivers, and maintenance takes the removals.
    is_active: bool,
    /// The messages that were stored until this time are not scheduled.
    active_since: u64,
    /// Whether there are any.
    has_unscheduled: bool,
    /// Notified when there is earlier work, and when the removals stop.
    pub(super) signal: Arc<Notify>,
    pending: Vec<Removal>,
    pending_messages: u64,
    /// The messages that expire, by tick and queue. Most will have been settled by then.
    expiring: BTreeMap<(u64, ChannelId), Sequences>,
    scheduled_ranges: usize,
    /// The queues that may exceed their bounds.
    unchecked: BTreeSet<ChannelId>,
    /// For bounded queues that begin with dead letters, the sequence up to which there is nothing else.
    pub(super) first_droppable: BTreeMap<ChannelId, u64>,
}

impl Removals {
    /// Schedules the removal of new messages that expire at `at`.
    pub(super) fn schedule(&mut self, id: ChannelId, sequences: Range<u64>, at: u64, now: u64) {
        if !self.is_active || at.saturating_sub(now) > HORIZON_NANOS || self.scheduled_ranges >= MAX_SCHEDULED_RANGES {
            return;
        }

        // They must not overtake older messages with the same TTL, which only the scan finds.
        let last_unscheduled = self.active_since + at.saturating_sub(now);
        let scanned = (last_unscheduled / SCAN_INTERVAL_NANOS + 1) * SCAN_INTERVAL_NANOS + SCAN_MARGIN_NANOS;
        let earliest = if self.has_unscheduled { at.max(scanned) } else { at };

        let tick = (earliest / TICK_NANOS + 1) * TICK_NANOS;
        if self.next_tick().is_none_or(|next| tick < next) {
            self.signal.notify_one();
        }

        let scheduled = self.expiring.entry((tick, id)).or_default();
        self.scheduled_ranges -= scheduled.ranges().len();
        scheduled.add_range(sequences.start, sequences.end - 1);
        self.scheduled_ranges += scheduled.ranges().len();
    }

    fn next_tick(&self) -> Option<u64> {
        self.expiring.first_key_value().map(|((tick, _), _)| *tick)
    }

    fn check_later(&mut self, id: ChannelId) {
        self.unchecked.insert(id);
        self.signal.notify_one();
    }
}

impl Dispatcher {
    /// Stops choosing messages, and returns the removals that maintenance has not taken.
    fn deactivate_removals(&mut self) -> Vec<Removal> {
        let signal = Arc::clone(&self.removals.signal);

        std::mem::replace(&mut self.removals, Removals { signal, ..Removals::default() }).pending
    }

    /// Forgets the removals of a node that no longer leads. It rewinds every queue before it delivers again.
    pub(super) fn abandon_removals(&mut self) {
        for Removal { channel, sequences, .. } in self.deactivate_removals() {
            let Some(dispatch) = self.channels.get_mut(&channel) else { continue };
            let freed = sequences.iter().filter(|sequence| dispatch.in_flight.remove_at(WITHHELD, *sequence));
            self.in_flight.release(freed.count());
        }
        self.removals.signal.notify_one();
    }
}

impl Core {
    /// Starts choosing messages, if this node delivers.
    pub(super) fn start_removing(&mut self) {
        let removals = &mut self.dispatch.removals;
        removals.is_active = !self.dispatch.in_flight.is_closed();
        removals.active_since = self.state.time();
        removals.has_unscheduled = self.state.channels(Kind::Queue).any(|queue| queue.waiting() > 0);

        if removals.is_active && self.dispatch.controls.rules.declared().has_ready_bounds() {
            removals.unchecked.extend(self.state.channels(Kind::Queue).filter(|it| it.waiting() > 0).map(Channel::id));
        }
    }

    /// Stops choosing messages, and makes those ready again that maintenance has not taken.
    pub(super) fn stop_removing(&mut self) {
        for Removal { channel, sequences, .. } in self.dispatch.deactivate_removals() {
            self.release_undelivered(WITHHELD, channel, sequences.iter());
        }
    }

    /// Takes the removals that are due at `now`. Returns `None` if they have stopped.
    pub(super) fn take_removals(&mut self, now: u64) -> Option<DueRemovals> {
        if !self.dispatch.removals.is_active {
            return None;
        }

        for _ in 0..CHECKS_PER_TURN {
            let removals = &mut self.dispatch.removals;
            if removals.pending_messages >= MAX_PENDING {
                break;
            }

            if let Some(due) = removals.expiring.first_entry().filter(|first| first.key().0 <= now) {
                let ((_, id), sequences) = due.remove_entry();
                removals.scheduled_ranges -= sequences.ranges().len();
                self.withhold_expired(id, &sequences);
            } else if let Some(id) = removals.unchecked.pop_first() {
                self.withhold_excess(id);
            } else {
                break;
            }
        }

        let removals = &mut self.dispatch.removals;
        removals.pending_messages = 0;
        let next = if removals.unchecked.is_empty() { removals.next_tick() } else { Some(now) };
        Some(DueRemovals { removals: std::mem::take(&mut removals.pending), next })
    }

    /// A message in flight is left to its consumer, and to the scan of the expiry lists if it returns.
    fn withhold_expired(&mut self, id: ChannelId, expired: &Sequences) {
        let Some(channel) = self.state.channel_by_id(id) else { return };
        let dispatch = self.dispatch.channels.get(&id);

        let unsettled = expired
            .ranges()
            .iter()
            .flat_map(|&(first, last)| unsettled_from(channel, first).take_while(move |sequence| *sequence <= last));
        let ready = unsettled.filter(|sequence| dispatch.is_none_or(|it| it.is_deliverable(*sequence))).collect();
        self.withhold(id, Cause::Expired, ready);
    }

    /// Withholds the oldest ready messages by which a queue exceeds the bounds that it was declared with.
    #[inline]
    pub(super) fn enforce_ready_bounds(&mut self, id: ChannelId) {
        if self.dispatch.removals.is_active && self.dispatch.controls.rules.declared().has_ready_bounds() {
            self.withhold_excess(id);
        }
    }

    fn withhold_excess(&mut self, id: ChannelId) {
        let Dispatcher { controls, channels, removals, evicted, .. } = &mut self.dispatch;
        let Some(bounds) = controls.rules.declared().ready_bounds(id) else { return };
        let Some(channel) = self.state.channel_by_id(id) else { return };
        if channel.waiting() <= bounds.messages && channel.waiting_bytes() <= bounds.bytes {
            return;
        }
        if removals.pending_messages >= MAX_PENDING {
            return removals.check_later(id);
        }

        let unused = ChannelDispatch::default();
        let dispatch = channels.get(&id).unwrap_or(&unused);
        let forwards = controls.rules.resolve(Kind::Queue, channel.name()).is_some_and(|it| it.forwards);
        let queue = BoundedQueue { channel, dispatch, bounds, spares_dead_letters: !forwards };

        let mut from = removals.first_droppable.get(&id).copied().unwrap_or(0);
        if let Some(spared) = unsettled_from(channel, from).take_while(|it| queue.is_spared(*it)).last() {
            from = spared + 1;
            removals.first_droppable.insert(id, from);
        }

        let mut excess = Sequences::new();
        match queue.choose(from.max(dispatch.first_possibly_ready()), &mut excess) {
            Ok(()) => {}
            Err(Unfinished::TurnEnded) => removals.check_later(id),
            // The queue is served when the block is loaded.
            Err(Unfinished::Evicted(block)) => evicted.request(id, Some(block)),
        }
        self.withhold(id, Cause::Overflow, excess);
    }

    fn withhold(&mut self, channel: ChannelId, cause: Cause, sequences: Sequences) {
        if sequences.is_empty() {
            return;
        }

        self.claim(WITHHELD, channel, sequences.iter());
        let removals = &mut self.dispatch.removals;
        removals.pending_messages += sequences.len();
        removals.pending.push(Removal { channel, cause, sequences });
        removals.signal.notify_one();
    }
}

fn unsettled_from(channel: &Channel, from: u64) -> impl Iterator<Item = u64> {
    std::iter::successors(channel.next_unsettled(from), |last| channel.next_unsettled(last + 1))
}

/// Why a queue may still exceed its bounds.
enum Unfinished {
    TurnEnded,
    /// The size of a message is in this evicted index block.
    Evicted(u64),
}

/// A queue with bounds on its ready messages.
struct BoundedQueue<'a> {
    channel: &'a Channel,
    dispatch: &'a ChannelDispatch,
    bounds: ReadyBounds,
    /// Dead letters are never dropped, but they may be forwarded.
    spares_dead_letters: bool,
}

impl BoundedQueue<'_> {
    fn is_spared(&self, sequence: u64) -> bool {
        self.spares_dead_letters && self.channel.copy(sequence).is_some_and(|copy| copy.cleared_policy)
    }

    /// Returns the size that the index accounts for a message. Those that were stored together have equal shares.
    fn size_of(&self, sequence: u64) -> Result<u64, Unfinished> {
        match self.channel.locate(sequence) {
            Lookup::Found(location) => Ok(location.bytes),
            Lookup::Evicted(block) => Err(Unfinished::Evicted(block)),
            Lookup::Missing => Ok(0),
        }
    }

    fn excess_bytes(&self) -> Result<u64, Unfinished> {
        let mut excess = self.channel.waiting_bytes().saturating_sub(self.bounds.bytes);
        let mut in_flight = self.dispatch.in_flight.iter();
        while excess > 0
            && let Some(sequence) = in_flight.next()
        {
            excess = excess.saturating_sub(self.size_of(sequence)?);
        }
        Ok(excess)
    }

    /// Adds the oldest ready messages from sequence `from` on to `chosen`, until the rest is within the bounds.
    fn choose(&self, from: u64, chosen: &mut Sequences) -> Result<(), Unfinished> {
        let ready = self.dispatch.ready_count(self.channel);
        let mut messages = ready.saturating_sub(self.bounds.messages);
        let mut bytes = if ready > 0 { self.excess_bytes()? } else { 0 };

        let mut droppable = unsettled_from(self.channel, from)
            .filter(|sequence| self.dispatch.is_deliverable(*sequence) && !self.is_spared(*sequence));
        for _ in 0..MAX_SKIPPED_PER_TURN {
            if messages == 0 && bytes == 0 {
                return Ok(());
            }
            let Some(sequence) = droppable.next() else { return Ok(()) };

            if bytes > 0 {
                bytes = bytes.saturating_sub(self.size_of(sequence)?);
            }
            messages = messages.saturating_sub(1);
            chosen.add(sequence);
        }
        Err(Unfinished::TurnEnded)
    }
}
