//! Operations on queues: polls, messages in flight, delays and expiration.

use std::sync::Arc;

use kubemq_broker::{Channel, ChannelId, DropReason, Due, ExpiryKey, Kind, Lease, Name, Operation, Sequences, State};
use kubemq_runtime::sync::Notify;
use parking_lot::Mutex;
use tokio::sync::futures::OwnedNotified;

use crate::dispatch::in_flight_set::WITHHELD;
use crate::dispatch::{
    Bounds, Core, DueRemovals, MessageSizes, Overflow, Poll, PollRequest, Removal, Reserved, RetryTurn,
};

/// A handle for the operations on queues. A `gateway` is the id of the node that a consumer is connected to.
pub struct Queues<'a>(pub(super) &'a Arc<Mutex<Core>>);

/// The result of `Queues::due_timers`.
pub struct DueTimers {
    /// The delayed messages to release now, and when to poll again.
    pub due: Due,
    /// Completes when index blocks were loaded, such as those that `due` lists as evicted.
    pub loaded: OwnedNotified,
}

impl Queues<'_> {
    /// Returns whether this node delivers messages, which it does only as the leader.
    pub(crate) fn is_delivering(&self) -> bool {
        self.0.lock().dispatch.is_delivering()
    }

    /// Creates a poll. It does nothing before its first [`next`](crate::dispatch::LeaderPoll::next).
    pub fn poll(&self, wanted: PollRequest) -> Poll {
        Poll::new(Arc::clone(self.0), wanted)
    }

    /// Returns up to `max` later messages of the keys of the sequences in `held`, without reserving them.
    pub fn successors(&self, queue: &str, held: &[u64], max: usize) -> Vec<Reserved> {
        self.0.lock().successors(queue, held, max)
    }

    /// Makes unsettled messages ready again, in their old positions.
    pub fn release(&self, gateway: u64, channel: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.0.lock().release(gateway, channel, sequences);
    }

    /// Like [`Self::release`], for messages that no consumer has seen. They do not become redeliveries.
    pub fn release_undelivered(&self, gateway: u64, channel: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.0.lock().release_undelivered(gateway, channel, sequences);
    }

    /// Records that reserved messages have expired and are being removed. They do not count against a rate.
    pub fn skip_expired(&self, gateway: u64, channel: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.0.lock().skip_expired(gateway, channel, sequences);
    }

    /// Returns how many messages of a queue are stored and not in flight, or `None` if this node does not deliver.
    pub(crate) fn ready_count(&self, channel: ChannelId) -> Option<u64> {
        let core = self.0.lock();
        core.dispatch.is_delivering().then(|| core.ready_count(channel))
    }

    /// Counts the retry of a held message against the rates of its queue, if they allow one soon. Returns `None` if this
    /// node does not deliver, or has no such queue.
    pub(crate) fn retry_turn(&self, channel: ChannelId, sequence: u64) -> Option<RetryTurn> {
        let mut core = self.0.lock();
        if core.dispatch.is_delivering() { core.retry_turn(channel, sequence) } else { None }
    }

    /// Releases a message that is too large for its consumer. Only consumers that accept `bytes` get it from now on.
    pub fn skip_oversized(&self, channel: ChannelId, sequence: u64, bytes: u64) {
        self.0.lock().skip_oversized(channel, sequence, bytes);
    }

    /// Records that a remote leader skips a message because of its size.
    pub(crate) fn note_oversized(&self, channel: ChannelId, sequence: u64, bytes: u64) {
        self.0.lock().note_oversized(channel, sequence, bytes);
    }

    /// Records that a settlement of these messages is in progress.
    pub fn mark_settling(&self, gateway: u64, channel: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.0.lock().mark_settling(gateway, channel, sequences);
    }

    /// Records that consumers at `gateway` hold these messages.
    pub fn claim(&self, gateway: u64, channel: ChannelId, sequences: impl IntoIterator<Item = u64>) {
        self.0.lock().claim(gateway, channel, sequences);
    }

    /// Withholds messages from consumers until they are settled or released. Returns those that were ready, in their
    /// order, and how many of the others are in flight. Returns `None` if this node does not deliver messages.
    pub(crate) fn reserve_for_settlement(
        &self,
        gateway: u64,
        channel: ChannelId,
        sequences: &[u64],
    ) -> Option<(Vec<u64>, u64)> {
        let mut core = self.0.lock();
        core.dispatch.is_delivering().then(|| core.reserve_for_settlement(gateway, channel, sequences))
    }

    /// Claims messages that a remote leader reserved, if `may_claim` agrees. Returns whether it did. The check and the
    /// claim are atomic, so a leader change either reports all of the messages to the next leader or prevents the
    /// claim.
    pub(crate) fn claim_if(&self, gateway: u64, reserved: &[Reserved], may_claim: impl FnOnce(&State) -> bool) -> bool {
        let mut core = self.0.lock();
        if !may_claim(&core.state) {
            return false;
        }

        for messages in reserved.chunk_by(|one, next| one.channel == next.channel) {
            let Some(first) = messages.first() else { continue };
            core.claim(gateway, first.channel, messages.iter().map(|message| message.sequence));
        }
        true
    }

    /// Stops delivering a message whose body is unreadable here. `is_held` tells whether it was reserved for the caller
    /// or only peeked at. Returns whether the message still exists and was not marked before.
    pub fn mark_corrupt(&self, message: &Reserved, is_held: bool) -> bool {
        self.0.lock().mark_corrupt(message, is_held)
    }

    /// Returns up to `max` ready messages from sequence `from` on without reserving them, and skips those that are in
    /// backoff at `now`. Waits for the index block of the first one if that is evicted.
    pub fn peek(&self, channel: &str, from: u64, max: usize, now: u64) -> impl Future<Output = Vec<Reserved>> + use<> {
        let core = Arc::clone(self.0);
        let channel = channel.to_owned();
        async move {
            loop {
                let loaded = {
                    let mut core = core.lock();
                    let (visible, is_evicted) = core.visible(&channel, from, max, now);
                    if !visible.is_empty() || !is_evicted {
                        return visible;
                    }
                    core.dispatch.evicted.loaded()
                };
                loaded.await;
            }
        }
    }

    /// Returns whether a queue may have a message that is ready at `now`. A follower does not know which ones are in flight
    /// at other nodes.
    pub fn may_have_ready(&self, channel: &str, now: u64) -> bool {
        let mut core = self.0.lock();
        let is_stopped =
            |queue: &Channel| core.dispatch.controls.pauses.contains(queue.id()) || queue.jobs().queue_wait_end() > now;
        if core.state.channel(Kind::Queue, channel).is_some_and(is_stopped) {
            return false;
        }

        let (visible, is_evicted) = core.visible(channel, 0, 1, now);
        is_evicted || !visible.is_empty()
    }

    /// Returns a signal for the next message that becomes ready in a queue, which need not exist.
    pub fn watch(&self, channel: &str) -> Arc<Notify> {
        self.0.lock().watch(channel)
    }

    /// Returns the operation that removes a queue's current messages, except those in flight and those that are
    /// corrupt here. Returns `None` if there is no such queue.
    pub(crate) fn purge_operation(&self, channel: &str) -> Option<Operation> {
        let core = self.0.lock();
        let queue = core.state.channel(Kind::Queue, channel)?;
        Some(Operation::Purge {
            kind: Kind::Queue,
            channel: Name::new(channel).ok()?,
            upto: queue.next_sequence().saturating_sub(1),
            in_flight: core.exempt_from_purge(queue.id()).into_iter().collect(),
        })
    }

    /// Scans `max` expiry lists, starting at `from`. Returns the messages that have expired at `now` and are not in
    /// flight, and where to continue.
    pub fn expired(&self, from: ExpiryKey, now: u64, max: usize) -> (Vec<(ChannelId, Sequences)>, Option<ExpiryKey>) {
        self.0.lock().expired(from, now, max)
    }

    /// Returns up to `max` delayed messages that are due at `now`, and requests the evicted index blocks of those that
    /// are due within `ahead` nanoseconds.
    pub fn due_timers(
        &self,
        now: u64,
        ahead: u64,
        max: usize,
        max_copy_bytes: impl FnOnce(&State) -> u64,
        max_reloads: impl FnOnce(&State) -> usize,
    ) -> DueTimers {
        let mut core = self.0.lock();
        let max_copy_bytes = max_copy_bytes(&core.state);
        let due = core.state.due(now, ahead, max, max_copy_bytes);
        let reloads = max_reloads(&core.state);
        core.dispatch.evicted.request_all(due.evicted.iter().copied().take(reloads));
        DueTimers { due, loaded: core.dispatch.evicted.loaded() }
    }

    /// Gives a queue that is due at `now` its turn, in which backoffs end and long scans continue. Returns when the next
    /// one is due.
    pub fn wake(&self, now: u64) -> Option<u64> {
        self.0.lock().wake(now)
    }

    /// Returns those of a queue's messages whose keys are paused.
    pub fn of_paused_keys(&self, queue: ChannelId, sequences: impl Iterator<Item = u64>) -> Vec<u64> {
        let core = self.0.lock();
        let Some(channel) = core.state.channel_by_id(queue) else { return Vec::new() };
        let conditions = core.dispatch.controls.of(channel, || 0);
        if conditions.paused_keys.is_none() {
            return Vec::new();
        }

        sequences
            .filter(|sequence| channel.order(*sequence).key().is_some_and(|key| conditions.is_paused(key)))
            .collect()
    }

    /// Serves all waiting polls, after a change of the rules.
    pub fn serve_all(&self) {
        self.0.lock().serve_all();
    }

    /// Returns up to `max` messages of each queue whose leases are overdue at `now`.
    pub fn overdue_leases(&self, now: u64, max: usize) -> Vec<(Reserved, Lease)> {
        self.0.lock().overdue_leases(now, max)
    }

    /// Returns the signal for a queue that is due earlier than [`Queues::wake`] has said.
    pub fn earlier_wakeup_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().dispatch.wakeups.signal)
    }

    /// Withholds the oldest messages from sequence `from` on by which a queue exceeds its bounds, until they are settled
    /// or released.
    pub fn reserve_overflow(
        &self,
        gateway: u64,
        channel: ChannelId,
        bounds: Bounds,
        from: u64,
        sizes: &MessageSizes,
    ) -> Overflow {
        self.0.lock().reserve_overflow(gateway, channel, bounds, from, sizes)
    }

    /// Lets the leader withhold the messages that must leave declared queues, until it stops leading or
    /// [`Self::stop_removing`] is called. Returns the signal for a removal that is due earlier than was known.
    pub fn start_removing(&self) -> Arc<Notify> {
        let mut core = self.0.lock();
        core.start_removing();
        Arc::clone(&core.dispatch.removals.signal)
    }

    /// Stops withholding messages, and releases those that were not taken.
    pub fn stop_removing(&self) {
        self.0.lock().stop_removing();
    }

    /// Takes the removals that are due at `now`, each of which the caller must [end](Self::end_removal). Returns `None`
    /// if they have stopped.
    pub fn take_removals(&self, now: u64) -> Option<DueRemovals> {
        self.0.lock().take_removals(now)
    }

    /// Makes the messages of a removal ready again, as far as they are still in their queue.
    pub fn end_removal(&self, removal: &Removal) {
        self.0.lock().release_undelivered(WITHHELD, removal.channel, removal.sequences.iter());
    }

    /// Returns the signal for a new timer that is due before all others.
    pub fn earlier_timer_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.0.lock().dispatch.timer_set)
    }

    /// Returns how many messages were dropped for `reason` since the last call, and a summary by queue.
    pub fn take_unreported_drops(&self, reason: DropReason) -> Option<(u64, String)> {
        self.0.lock().dispatch.drops.take_unreported(reason)
    }
}
