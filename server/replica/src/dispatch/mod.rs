//! The leader's bookkeeping of deliveries: which consumers wait for messages, and which hold them.
//!
//! [`SharedState`] holds the replicated state and the `Dispatcher` under one lock. A committed message therefore
//! becomes ready and is reserved for the longest-waiting poll in one step. The dispatcher decides nothing that must be
//! durable. A message is *ready* if it is unsettled in the replicated state, and the dispatcher has not recorded it as
//! in flight, being settled or unreadable, and it waits neither for a time, nor for a limit or its key.
//!
//! Every node has a dispatcher. On a follower it only tracks what the node's own clients hold, so that the node does
//! not deliver those messages again if it becomes the leader. Any node serves subscribers of stored events, except for
//! groups (see `subscriptions`).
//!
//! The lock is private to this module. Other layers call the named operations of [`SharedState`] (see `api`).

mod api;
mod controls;
mod deal;
mod drops;
mod effects;
mod evicted;
mod fetches;
pub(crate) mod in_flight;
mod in_flight_set;
mod lanes;
mod leases;
mod overflow;
mod pace;
pub(crate) mod pauses;
mod polls;
pub(crate) mod queue;
mod removals;
mod reserve;
mod signals;
pub(crate) mod subscriptions;
mod successors;
#[cfg(test)]
mod tests;
pub(crate) mod view;
mod waiting_lists;
mod wakeups;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use kubemq_broker::{BlockKey, Channel, ChannelId, ExpiryKey, Kind, Lookup, Sequences, State};
use kubemq_runtime::FixedHashMap;
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;

pub(crate) use self::api::Eviction;
pub use self::api::{ChannelScan, DueTimers};
use self::controls::{Controls, Takeover};
use self::drops::Drops;
use self::evicted::BlockRequests;
use self::fetches::WaitingFetches;
use self::in_flight::InFlightLimit;
pub(crate) use self::overflow::Overflow;
pub use self::overflow::{Bounds, MessageSizes};
pub use self::pace::RetryTurn;
pub use self::pauses::{KEY_PAUSE_PREFIX, PAUSE_PREFIX, key_pause_name, paused_keys, paused_queues};
pub(crate) use self::polls::Poll;
pub use self::polls::{LeaderPoll, PollRequest};
use self::queue::ChannelDispatch;
pub use self::queue::{CopyMetadata, Reserved};
use self::removals::Removals;
pub use self::removals::{DueRemovals, Removal};
use self::signals::SignalsByName;
pub(crate) use self::subscriptions::ReceivedEvents;
use self::subscriptions::SubscriptionTable;
pub use self::subscriptions::{
    Assignment, FetchLimit, Leave, Left, Member, OpenedCursor, Span, StoredEvent, SubscriptionKey, UnreadEvents,
};
pub use self::view::View;
use self::wakeups::Wakeups;
pub use self::watches::ChannelWatch;
use self::watches::Watches;

/// The replicated state and the bookkeeping of deliveries, behind one lock. Clones share them.
#[derive(Clone)]
pub struct SharedState {
    core: Arc<Mutex<Core>>,
    /// Whether any queue is paused.
    has_pauses: Arc<AtomicBool>,
}

/// The replicated state and the dispatcher, which change together.
struct Core {
    state: State,
    dispatch: Dispatcher,
}

/// What this node knows about deliveries beyond the replicated state: the waiting polls, the messages in flight and
/// the subscriptions. None of it is durable.
#[derive(Default)]
struct Dispatcher {
    channels: FixedHashMap<ChannelId, ChannelDispatch>,
    /// The limit on messages in flight, and their current number.
    in_flight: InFlightLimit,
    /// Polls of channels that do not exist yet, by channel name.
    absent_polls: BTreeMap<Arc<str>, VecDeque<u64>>,
    /// Peeks that wait on channels that do not exist yet, by channel name.
    absent_watchers: SignalsByName,
    polls: FixedHashMap<u64, WaitingPoll>,
    next_poll: u64,
    /// Notified when a timer was set that is due before all others.
    timer_set: Arc<Notify>,
    /// The queues that have leases, and some that had.
    with_leases: BTreeSet<ChannelId>,
    /// The rules and the pauses.
    controls: Controls,
    /// The queues that need a turn at a certain time.
    wakeups: Wakeups,
    /// The messages that must leave declared queues.
    removals: Removals,
    /// The subscriptions to stored events.
    subscriptions: SubscriptionTable,
    fetches: WaitingFetches,
    /// The tasks that wait for documents to change, or for a channel to be deleted.
    watches: Watches,
    /// Evicted index blocks that a caller is waiting for.
    evicted: BlockRequests,
    /// Counts of messages that were dropped without being processed.
    drops: Drops,
    /// Wakes every task that waits for entries to be applied.
    applied: Arc<Notify>,
}

/// The dispatcher's side of a [`Poll`] that has had to wait.
struct WaitingPoll {
    /// The node that the consumer is connected to.
    gateway: u64,
    channel: Arc<str>,
    /// How many more messages the poll wants.
    want: usize,
    /// The maximum size of one message, in bytes.
    max_bytes: u64,
    is_streaming: bool,
    /// Whether the poll is in a wait queue: that of its channel, or one of `absent_polls`.
    queued: bool,
    /// Messages that are in flight for this poll, and that it has not fetched yet.
    reserved: Vec<Reserved>,
    notify: Arc<Notify>,
}

/// Whether a consumer may have seen the messages that are released.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exposure {
    Undelivered,
    MayBeDelivered,
}

impl Core {
    fn new(state: State) -> Self {
        let mut core = Self { state, dispatch: Dispatcher::default() };
        core.update_pauses();
        core.adopt_leases();
        core
    }

    /// Replaces the state with one from a snapshot, and forgets the channels that the snapshot does not have.
    fn replace(&mut self, state: State) {
        self.state = state;
        let gone: Vec<ChannelId> =
            self.dispatch.channels.keys().copied().filter(|id| self.state.channel_by_id(*id).is_none()).collect();
        for channel in gone {
            self.dispatch.deleted(channel);
        }

        // A snapshot supplies the missing bodies.
        for channel in self.dispatch.channels.values_mut() {
            channel.corrupt.clear();
            channel.rewind();
        }

        self.update_pauses();
        self.adopt_leases();
        self.serve_all();

        self.dispatch.subscriptions.end_outdated(&self.state, None);
        self.dispatch.subscriptions.wake_all();
        self.dispatch.fetches.wake_all();
        self.dispatch.watches.replaced(&self.state);
        self.dispatch.timer_set.notify_one();
        self.dispatch.applied.notify_waiters();
    }

    /// Resets the state for a new leader, which may be this `node`. The leader learns what the consumers of other nodes
    /// hold when those nodes claim it.
    fn reset_for_new_leader(&mut self, node: u64) {
        // Drop reservations that a poll has not fetched yet. Otherwise they would be claimed and later released
        // locally, without the leader learning of it.
        for poll in self.dispatch.polls.values_mut() {
            for message in poll.reserved.drain(..) {
                poll.want += 1;
                if let Some(channel) = self.dispatch.channels.get_mut(&message.channel) {
                    let was_in_flight = channel.in_flight.remove_at(poll.gateway, message.sequence);
                    self.dispatch.in_flight.release(usize::from(was_in_flight));
                }
            }
        }

        for channel in self.dispatch.channels.values_mut() {
            let before = channel.in_flight.len();
            channel.in_flight.retain_at(node);
            self.dispatch.in_flight.release(before - channel.in_flight.len());
        }

        debug_assert_eq!(
            self.dispatch.in_flight(),
            self.dispatch.recount_in_flight(),
            "the in-flight count has drifted"
        );

        self.dispatch.subscriptions.reset_for_new_leader();
    }

    /// Handles settlements from `gateway` that will never be applied. Their messages become ready again, unless a
    /// consumer holds them. Returns the released messages.
    fn release_unsettled(
        &mut self,
        gateway: u64,
        unsettled: Vec<(ChannelId, Sequences)>,
    ) -> Vec<(ChannelId, Vec<u64>)> {
        let mut lost = Vec::new();
        for (id, sequences) in unsettled {
            let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { continue };
            let sequences: Vec<u64> =
                sequences.iter().filter(|sequence| dispatch.in_flight.is_settling(gateway, *sequence)).collect();
            self.release(gateway, id, sequences.iter().copied());
            lost.push((id, sequences));
        }
        lost
    }

    /// Returns the messages that consumers at `gateway` hold or are settling, by channel.
    fn held_at(&self, gateway: u64) -> Vec<(ChannelId, Vec<u64>)> {
        let held = self
            .dispatch
            .channels
            .iter()
            .map(|(id, channel)| (*id, channel.in_flight.at(gateway).collect::<Vec<u64>>()));
        held.filter(|(_, sequences)| !sequences.is_empty()).collect()
    }

    /// Records everything that consumers at `gateway` hold. Messages that were delivered there and are not claimed
    /// become ready again, except those that were being settled. Those stay in flight and are returned.
    fn claim_all(&mut self, gateway: u64, held: Vec<(ChannelId, Vec<u64>)>) -> Vec<(ChannelId, Sequences)> {
        let claimed: BTreeMap<ChannelId, BTreeSet<u64>> =
            held.iter().map(|(id, sequences)| (*id, sequences.iter().copied().collect())).collect();
        let is_free = |id: &ChannelId, sequence: &u64| !claimed.get(id).is_some_and(|all| all.contains(sequence));
        let free = self.dispatch.channels.iter().map(|(id, channel)| {
            (*id, channel.in_flight.at(gateway).filter(|sequence| is_free(id, sequence)).collect::<Vec<u64>>())
        });
        let free: BTreeMap<ChannelId, Vec<u64>> = free.filter(|(_, sequences)| !sequences.is_empty()).collect();

        // Claim first: a release serves the waiting polls, which must not get a claimed message.
        for (id, sequences) in held {
            self.claim(gateway, id, sequences);
        }

        let mut settling = Vec::new();
        for (id, sequences) in free {
            let channel = self.dispatch.channels.get(&id);
            let is_settling = |sequence: &u64| channel.is_some_and(|it| it.in_flight.is_settling(gateway, *sequence));
            let (kept, released): (Vec<u64>, Vec<u64>) = sequences.into_iter().partition(is_settling);
            if !kept.is_empty() {
                settling.push((id, kept.into_iter().collect()));
            }
            self.release(gateway, id, released);
        }
        settling
    }

    /// Starts delivering. Every message is ready, except those that are in flight or being settled.
    fn start_delivering(&mut self) {
        self.dispatch.channels.values_mut().for_each(ChannelDispatch::rewind);
        let time = self.dispatch.wakeups.now(self.state.time());
        self.dispatch.controls.takeover = Some(Takeover { entry: self.state.entry(), time });

        let in_flight = self.dispatch.recount_in_flight();
        debug_assert_eq!(self.dispatch.in_flight(), in_flight, "the in-flight count has drifted");
        self.dispatch.in_flight = self.dispatch.in_flight.with_count(in_flight);

        self.serve_all();

        self.dispatch.subscriptions.start_delivering(&self.state);
        self.dispatch.drops.set_leader(true);
        self.dispatch.timer_set.notify_one();
    }

    /// Releases messages that a consumer at `gateway` did not settle. They become ready again under the same sequence.
    /// A message that was also delivered at another node, by another leader, stays in flight there.
    fn release(&mut self, gateway: u64, id: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.make_ready(gateway, id, sequences, Exposure::MayBeDelivered);
        self.serve_released(id);
    }

    /// Like [`Self::release`], for messages that no consumer has seen. They do not become redeliveries.
    fn release_undelivered(&mut self, gateway: u64, id: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.make_ready(gateway, id, sequences, Exposure::Undelivered);
        self.serve_released(id);
    }

    fn serve_released(&mut self, id: ChannelId) {
        self.serve_blocked_channels();
        self.serve(id);
        self.dispatch.remove_if_idle(id);
    }

    /// Like [`Self::release`], but serves no poll.
    fn make_ready(
        &mut self,
        gateway: u64,
        id: ChannelId,
        sequences: impl IntoIterator<Item = u64>,
        exposure: Exposure,
    ) {
        // The next leader counts the whole backlog as delivered.
        let is_marked = exposure == Exposure::MayBeDelivered && self.dispatch.is_delivering();
        let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { return };
        let channel = self.state.channel_by_id(id);
        for sequence in sequences {
            if dispatch.in_flight.remove_at(gateway, sequence) {
                self.dispatch.in_flight.release(1);
                match &mut dispatch.pace {
                    Some(pace) if exposure == Exposure::Undelivered => pace.return_turn(sequence),
                    Some(pace) => pace.keep_turn(sequence),
                    None => {}
                }

                if let Some(channel) = channel {
                    dispatch.make_ready(sequence, channel);
                    dispatch.delivered.extend((is_marked && channel.is_unsettled(sequence)).then_some(sequence));
                }
            }
        }
    }

    /// Records that the body of a message is unreadable here. `is_held` is true if the message was reserved for the
    /// caller, and false if it was only peeked at. Returns whether the message was newly marked. One that was settled
    /// in the meantime is not marked, because that explains the failed read.
    fn mark_corrupt(&mut self, message: &Reserved, is_held: bool) -> bool {
        let Reserved { channel, sequence, .. } = *message;
        if !self.state.channel_by_id(channel).is_some_and(|channel| channel.is_unsettled(sequence)) {
            return false;
        }

        let dispatch = self.dispatch.channels.entry(channel).or_default();
        if is_held {
            self.dispatch.in_flight.release(dispatch.in_flight.remove(sequence));
        } else if dispatch.in_flight.contains(sequence) {
            // It was delivered in the meantime. That consumer either hits the same error or has the body in memory.
            return false;
        }

        let is_new = dispatch.corrupt.insert(sequence);
        self.serve_blocked_channels();
        self.serve(channel);
        is_new
    }

    /// Releases a message whose size, `bytes`, exceeds its consumer's limit. All consumers that do not accept that size
    /// skip it from now on.
    fn skip_oversized(&mut self, id: ChannelId, sequence: u64, bytes: u64) {
        let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { return };
        let holders = dispatch.in_flight.remove(sequence);
        if holders > 0 {
            self.dispatch.in_flight.release(holders);
            dispatch.oversized.insert(sequence, bytes);
        }

        self.serve_blocked_channels();
        self.serve(id);
    }

    /// Records that a remote leader keeps a message for consumers that accept its size.
    fn note_oversized(&mut self, id: ChannelId, sequence: u64, bytes: u64) {
        if self.state.channel_by_id(id).is_some_and(|channel| channel.is_unsettled(sequence)) {
            self.dispatch.channels.entry(id).or_default().oversized.insert(sequence, bytes);
        }
    }

    /// Returns the sequence and size of the first skipped message of `channel` that exceeds `max_bytes` bytes.
    fn first_oversized(&self, channel: &str, max_bytes: u64) -> Option<(u64, u64)> {
        let dispatch = self.dispatch.channels.get(&self.state.channel(Kind::Queue, channel)?.id())?;
        dispatch.oversized.iter().find(|(_, bytes)| **bytes > max_bytes).map(|(sequence, bytes)| (*sequence, *bytes))
    }

    /// Records that a settlement of `sequences` is in progress.
    fn mark_settling(&mut self, gateway: u64, id: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { return };
        for sequence in sequences {
            dispatch.in_flight.set_settling(gateway, sequence);
        }
    }

    /// Like [`Self::mark_settling`], for reserved messages that have turned out to be expired. Their turns of the queue's
    /// rate go to the next messages.
    fn skip_expired(&mut self, gateway: u64, id: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        let Some(dispatch) = self.dispatch.channels.get_mut(&id) else { return };
        for sequence in sequences {
            dispatch.in_flight.set_settling(gateway, sequence);

            // Only the node that has the message can tell that its latest turn was no delivery.
            if let Some(pace) = &mut dispatch.pace
                && dispatch.in_flight.is_settling(gateway, sequence)
            {
                pace.return_turn(sequence);
            }
        }
        self.serve(id);
    }

    /// Counts the retry of a held message against the rates of its queue, if they allow one soon.
    fn retry_turn(&mut self, id: ChannelId, sequence: u64) -> Option<RetryTurn> {
        let channel = self.state.channel_by_id(id)?;
        let key = channel.order(sequence).key().map(|key| channel.keyed().comparable(key));
        let rates = self.dispatch.controls.of(channel, || self.dispatch.wakeups.now(self.state.time())).rates;

        let dispatch = self.dispatch.channels.entry(id).or_default();
        let turn = rates.reserve_retry(&mut dispatch.pace, key);
        self.dispatch.wakeups.schedule(id, dispatch);
        self.dispatch.remove_if_idle(id);
        Some(turn)
    }

    /// Records that consumers at `gateway` hold `sequences`, either because an earlier leader delivered them or because
    /// a settlement was rejected.
    fn claim(&mut self, gateway: u64, id: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        let Some(channel) = self.state.channel_by_id(id) else { return };
        let dispatch = self.dispatch.channels.entry(id).or_default();
        for sequence in sequences.into_iter().filter(|sequence| channel.is_unsettled(*sequence)) {
            // Record the claim even if a consumer at another node has the message by now. Otherwise it could go to a
            // second consumer at this gateway, and the first consumer's release would free it while the second still
            // holds it.
            if dispatch.in_flight.insert(gateway, sequence) {
                dispatch.released.remove(&sequence);
                self.dispatch.in_flight.acquire(1);

                if let Some(lists) = &mut dispatch.lists {
                    lists.lanes.occupy(sequence, channel.order(sequence), dispatch.in_flight.holders(sequence));
                }
            }
        }

        self.dispatch.remove_if_idle(id);
    }

    /// Marks those of `sequences` that are ready as being settled at `gateway`. Returns them, and how many of the
    /// others are in flight or unreadable.
    fn reserve_for_settlement(&mut self, gateway: u64, id: ChannelId, sequences: &[u64]) -> (Vec<u64>, u64) {
        let channel = self.state.channel_by_id(id);
        let dispatch = self.dispatch.channels.get(&id);
        let (ready, busy): (Vec<u64>, Vec<u64>) = sequences
            .iter()
            .filter(|sequence| channel.is_some_and(|channel| channel.is_unsettled(**sequence)))
            .partition(|sequence| dispatch.is_none_or(|dispatch| dispatch.is_deliverable(**sequence)));

        self.claim(gateway, id, ready.iter().copied());
        self.mark_settling(gateway, id, ready.iter().copied());
        debug_assert!(
            ready.iter().all(|sequence| {
                self.dispatch.channels.get(&id).is_some_and(|it| it.in_flight.is_settling(gateway, *sequence))
            }),
            "a withheld message could still be delivered"
        );

        (ready, busy.len() as u64)
    }

    /// Returns up to `max` ready messages of `channel` from sequence `from` on, without reserving them, and
    /// regardless of keys and priorities. Stops at an evicted index block, and also returns whether it did.
    fn visible(&mut self, channel: &str, from: u64, max: usize, now: u64) -> (Vec<Reserved>, bool) {
        let Some(channel) = self.state.channel(Kind::Queue, channel) else { return (Vec::new(), false) };
        let dispatch = self.dispatch.channels.get(&channel.id());

        let mut visible = Vec::new();
        let mut from = from;
        while visible.len() < max {
            let Some(sequence) = channel.next_unsettled(from) else { break };
            from = sequence + 1;
            if dispatch.is_some_and(|dispatch| !dispatch.is_deliverable(sequence)) || channel.not_before(sequence) > now
            {
                continue;
            }

            match channel.locate(sequence) {
                Lookup::Found(location) => visible.push(Reserved::new(channel.id(), sequence, &location)),
                Lookup::Evicted(block) => {
                    self.dispatch.evicted.request(channel.id(), Some(block));
                    return (visible, true);
                }
                Lookup::Missing => {}
            }
        }
        (visible, false)
    }

    /// Scans `max` expiry lists, starting at `from`. Returns the messages that have expired at `now` and are not in
    /// flight, by channel, and where to continue.
    fn expired(&mut self, from: ExpiryKey, now: u64, max: usize) -> (Vec<(ChannelId, Sequences)>, Option<ExpiryKey>) {
        let (mut expired, next) = self.state.expired(from, now, max);
        for (channel, sequences) in &mut expired {
            if let Some(dispatch) =
                self.dispatch.channels.get(channel).filter(|dispatch| !dispatch.in_flight.is_empty())
            {
                *sequences = sequences.without(dispatch.in_flight.iter());
            }
        }
        (expired, next)
    }

    /// Wakes the waiters after index blocks of these channels, or of delayed messages, were loaded.
    fn on_blocks_loaded(&mut self, channels: impl IntoIterator<Item = ChannelId>) {
        for id in channels {
            self.serve(id);
        }
        self.dispatch.evicted.notify_loaded();
    }

    /// Returns whether `channel` may have more messages than can be delivered now, because an index block is being loaded
    /// or a long scan is in progress.
    fn has_more(&self, channel: &str) -> bool {
        let Some(id) = self.state.channel(Kind::Queue, channel).map(Channel::id) else { return false };
        self.dispatch.evicted.is_requested(id) || self.dispatch.channels.get(&id).is_some_and(|it| it.is_interrupted)
    }

    /// Returns a signal for the next message that becomes ready in `channel`, which need not exist.
    fn watch(&mut self, channel: &str) -> Arc<Notify> {
        let notify = Arc::new(Notify::new());
        match self.state.channel(Kind::Queue, channel) {
            Some(channel) => self.dispatch.channels.entry(channel.id()).or_default().watchers.add(&notify),
            None => self.dispatch.absent_watchers.add(channel, &notify),
        }
        notify
    }

    /// Returns whether a client polls the channel, peeks at it, holds one of its messages or subscribes to its stored
    /// events.
    fn is_used(&self, id: ChannelId) -> bool {
        let is_read = |channel: &Channel| {
            channel.kind() == Kind::EventsStore && self.dispatch.subscriptions.count(channel.name()) > 0
        };
        self.dispatch.channels.get(&id).is_some_and(ChannelDispatch::is_used)
            || self.state.channel_by_id(id).is_some_and(is_read)
    }

    /// Returns how many consumers wait on a queue; at least one while a consumer holds or peeks at its messages.
    fn consumer_count(&self, id: ChannelId) -> usize {
        let dispatch = self.dispatch.channels.get(&id);
        dispatch.map_or(0, |dispatch| dispatch.queue.len().max(usize::from(dispatch.is_used())))
    }

    /// Returns how many messages of a queue are stored and not in flight.
    fn ready_count(&self, id: ChannelId) -> u64 {
        let Some(channel) = self.state.channel_by_id(id) else { return 0 };

        self.dispatch.channels.get(&id).map_or(channel.waiting(), |dispatch| dispatch.ready_count(channel))
    }

    /// Returns the sequences of a channel that are in flight, being settled or unreadable here.
    fn exempt_from_purge(&self, id: ChannelId) -> BTreeSet<u64> {
        let Some(dispatch) = self.dispatch.channels.get(&id) else { return BTreeSet::new() };
        dispatch.in_flight.iter().chain(dispatch.corrupt.iter().copied()).collect()
    }
}

impl Dispatcher {
    /// Stops delivering because this node is no longer the leader, and wakes every waiting poll.
    fn stop_delivering(&mut self) {
        self.in_flight.close();
        self.abandon_removals();
        self.drops.set_leader(false);
        for channel in self.channels.values_mut() {
            channel.lists = None;
            channel.is_interrupted = false;
            channel.delivered.clear();
        }

        // Wake the polls in arrival order.
        let waiting: BTreeMap<u64, &Arc<Notify>> = self.polls.iter().map(|(id, poll)| (*id, &poll.notify)).collect();
        for notify in waiting.into_values() {
            notify.notify_one();
        }
    }

    /// Takes the requested index blocks. They count as being loaded until the next call.
    fn next_blocks(&mut self) -> BTreeSet<BlockKey> {
        // A poll waits past its deadline for a block. Wake it even if other polls took all the messages of that block.
        for channel in self.evicted.finish().iter().filter_map(|id| self.channels.get(id)) {
            channel.queue.iter().filter_map(|poll| self.polls.get(poll)).for_each(|poll| poll.notify.notify_one());
        }
        self.evicted.take()
    }

    /// Returns whether this node delivers messages.
    fn is_delivering(&self) -> bool {
        !self.in_flight.is_closed()
    }

    /// Returns how many messages are in flight or being settled, in all channels.
    fn in_flight(&self) -> usize {
        self.in_flight.count()
    }

    /// Adds up the messages in flight of each channel. The result always equals [`Self::in_flight`].
    fn recount_in_flight(&self) -> usize {
        self.channels.values().map(|channel| channel.in_flight.len()).sum()
    }

    /// Returns the limit on messages in flight.
    fn max_in_flight(&self) -> usize {
        self.in_flight.max()
    }

    /// Returns how many polls wait for messages.
    fn waiting_polls(&self) -> usize {
        self.polls.len()
    }

    /// Forgets settled messages. Returns whether that made other messages ready.
    fn settled(&mut self, id: ChannelId, sequences: &Sequences, state: &State) -> bool {
        let Some(dispatch) = self.channels.get_mut(&id) else { return false };
        for sequence in sequences.iter() {
            self.in_flight.release(dispatch.in_flight.remove(sequence));
            dispatch.released.remove(&sequence);
            dispatch.delivered.remove(&sequence);
            dispatch.corrupt.remove(&sequence);
            dispatch.oversized.remove(&sequence);
        }

        let has_ready = state.channel_by_id(id).is_some_and(|channel| dispatch.vacate(sequences.iter(), channel));
        self.remove_if_idle(id);
        has_ready
    }

    /// Forgets a deleted channel. Its polls continue with the next channel of the same name.
    fn deleted(&mut self, id: ChannelId) {
        self.fetches.wake(id);
        self.removals.first_droppable.remove(&id);
        let Some(mut dispatch) = self.channels.remove(&id) else { return };
        self.in_flight.release(dispatch.in_flight.len());
        self.in_flight.forget(id);

        for poll in dispatch.queue {
            if let Some(waiting) = self.polls.get(&poll) {
                self.absent_polls.entry(Arc::clone(&waiting.channel)).or_default().push_back(poll);
            }
        }
        dispatch.watchers.notify();
    }

    /// Forgets which messages of a queue wait for what, because some may now be delivered earlier.
    fn rewind(&mut self, id: ChannelId) {
        if let Some(dispatch) = self.channels.get_mut(&id) {
            dispatch.rewind();
        }
    }

    /// Removes the dispatch state of a channel if it is empty.
    fn remove_if_idle(&mut self, id: ChannelId) {
        if self.channels.get(&id).is_some_and(ChannelDispatch::is_idle) {
            self.channels.remove(&id);
        }
    }
}
