//! Unacknowledged messages that a consumer holds, and how they are settled.

mod leased;
mod reject;
mod unpostponed;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::limits::MAX_MOVE_ITEMS;
use kubemq_broker::{
    ChannelId, Deferral, DropReason, JobOperation, Kind, MoveItem, MoveMode, Operation, Sequences, Step, Stored,
    WaitScope,
};
use kubemq_formats::Dequeued;
use kubemq_maintenance::move_operations;
use kubemq_policy::rules::{Backoff, Settings};
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_replica::{Submitted, Unavailable, WallClock};
use kubemq_runtime::Instant;
use kubemq_status::clients::{ChannelUse, InFlightGauge};

use super::holders::HolderRegistration;
use super::leases::HeldLease;
use super::{Destination, Settlements};
use crate::Caller;
use crate::delivery::{Delivery, decode_all};
use crate::send::arrival::{Requeued, Verdict, millis, under_lease};
use crate::traces::{HeldSpans, Tracer};
use crate::unsettled::{Policies, Unsettled, UnsettledMessages};

/// A backoff ends at most this long after its message has expired, by when it has expired on every node's clock. A
/// waiting poll then removes the message, which unblocks the later messages of its key.
const EXPIRED_BACKOFF: Duration = Duration::from_secs(1);

/// The deliveries of one transaction. Dropping it releases the unsettled messages: they keep their sequences, and the
/// delivery is not counted.
pub struct Held {
    pub(super) service: Settlements,
    /// `None` until the first message is added.
    channel_id: Option<ChannelId>,
    channel: Arc<str>,
    /// The messages, by priority and then lowest sequence first. The caller may move them out.
    pub deliveries: Vec<Delivery>,
    /// The memory reserved for the deliveries. Move it together with them.
    pub memory: MemoryReservation,
    /// The number of expired messages that were removed while taking these.
    pub expired: u32,
    is_uncounted: bool,
    /// Whether the take has returned, so that its consumer may have seen the messages.
    is_delivered: bool,
    /// Whether the consumer is a streaming one.
    pub(crate) is_streaming: bool,
    /// When it is too late to send the messages, if ever.
    pub(crate) send_by: Option<Instant>,
    unsettled: UnsettledMessages,
    /// How many times the leader connection had been lost when the first message was taken.
    leader_losses: u64,
    /// Messages with a pending move, which the state machine may still reject.
    moving: UnsettledMessages,
    policies: Policies,
    in_flight: InFlightGauge,
    spans: HeldSpans,
    holder: Option<HolderRegistration>,
    lease: Option<HeldLease>,
}

impl fmt::Debug for Held {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Held").field("channel", &self.channel).field("unsettled", &self.unsettled.len()).finish()
    }
}

impl Held {
    pub(crate) fn new(service: &Settlements, channel: &str) -> Self {
        Self {
            service: service.clone(),
            channel_id: None,
            channel: channel.into(),
            deliveries: Vec::new(),
            memory: MemoryReservation::default(),
            expired: 0,
            is_uncounted: false,
            is_delivered: false,
            is_streaming: false,
            send_by: None,
            unsettled: UnsettledMessages::default(),
            leader_losses: service.0.leadership.losses(),
            moving: UnsettledMessages::default(),
            policies: Policies::default(),
            in_flight: InFlightGauge::default(),
            spans: HeldSpans::default(),
            holder: None,
            lease: None,
        }
    }

    /// Records that the consumer has the messages, so that they are redeliveries once they are released.
    pub(crate) fn mark_delivered(&mut self) {
        self.is_delivered = true;
    }

    /// Shows the unsettled messages to operators as those of this consumer.
    pub(crate) fn count_toward(&mut self, consumer: Option<Arc<ChannelUse>>) {
        self.in_flight = InFlightGauge::new(consumer);
        self.in_flight.set(self.unsettled.len());
    }

    /// Shows `client` to operators as the holder of the messages. Those of a stream's transaction need no such call.
    pub fn register_holder(&mut self, caller: &Caller, client: &str) {
        let register = |queue| self.service.register_holder(caller, client, queue, self.unsettled().collect());
        self.holder = self.channel_id.map(register);
    }

    /// Records that the consumer has asked for more time, so that it is not reported as stuck. The caller must take the
    /// messages back when that time is over.
    pub fn mark_extended(&mut self) {
        self.in_flight.mark_extended();
    }

    /// Makes a nack the only failed delivery: neither a close, a broken connection nor `processingTimeout` counts.
    pub fn mark_uncounted(&mut self) {
        self.is_uncounted = true;
    }

    /// Returns whether [`Self::mark_uncounted`] was called.
    #[must_use]
    pub fn is_uncounted(&self) -> bool {
        self.is_uncounted
    }

    /// Returns whether the client may have given up on these messages, because their poll ended late.
    #[must_use]
    #[inline]
    pub fn is_late(&self) -> bool {
        self.send_by.is_some_and(|time| self.service.0.runtime.clock.now() > time)
    }

    /// Declares that the holder discards the messages that a purge or a job removes.
    pub fn mark_prefetched(&self) {
        if let Some(holder) = &self.holder {
            holder.mark_prefetched();
        }
    }

    /// Stops showing the holder for messages that other consumers may receive next.
    fn update_holder(&self) {
        if let Some(holder) = &self.holder {
            holder.set_sequences(self.unsettled().collect());
        }
    }

    /// Shows operators how long the holder waits before it tries messages again. `backoffs` has those times by sequence.
    pub fn show_backoffs(&self, backoffs: &BTreeMap<u64, Duration>) {
        let Some(holder) = &self.holder else { return };
        let now = self.service.0.runtime.clock.now();
        holder.set_retries(self.unsettled().filter_map(|sequence| Some((sequence, now + *backoffs.get(&sequence)?))));
    }

    /// Returns whether it has messages of a queue that is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.channel_id.is_some_and(|queue| self.service.0.shared_state.is_paused(queue))
    }

    /// Returns the unsettled messages whose keys are paused.
    #[must_use]
    pub fn of_paused_keys(&self) -> Vec<u64> {
        let Some(queue) = self.channel_id else { return Vec::new() };

        self.service.0.shared_state.queues().of_paused_keys(queue, self.unsettled())
    }

    /// Returns whether it has messages of a queue that was deleted. A later queue of that name reuses their sequences.
    #[must_use]
    pub fn is_queue_deleted(&self) -> bool {
        let shared_state = &self.service.0.shared_state;
        self.channel_id.is_some_and(|queue| shared_state.read(|state| state.channel_by_id(queue).is_none()))
    }

    pub(crate) fn push(&mut self, channel: ChannelId, delivery: Delivery) {
        debug_assert!(self.belongs_to_channel(channel), "a transaction covers only one queue");
        self.channel_id = Some(channel);
        self.unsettled.insert(self.policies.remember(&delivery));
        self.deliveries.push(delivery);
    }

    /// Starts the spans of the traced messages, once `client` has taken them.
    pub fn trace(&mut self, tracer: Option<&Tracer>, client: &str) {
        if let Some(tracer) = tracer {
            self.spans = HeldSpans::begin(tracer, &self.channel, &self.deliveries, client, self.service.0.time.now());
        }
    }

    /// Returns whether it is certain that no other consumer has received these messages.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        let leadership = &self.service.0.leadership;
        leadership.leader().may_deliver() && leadership.losses() == self.leader_losses
    }

    /// Waits until the connection to the leader that delivered the messages is lost. Cancel safe.
    pub async fn leader_lost(&self) {
        self.service.0.leadership.lost_since(self.leader_losses).await;
    }

    /// Removes messages that were settled meanwhile by a consumer that received them from an earlier leader.
    pub(crate) fn forget_settled(&mut self) {
        let Some(id) = self.channel_id else { return };
        let gone: Vec<u64> = self.service.0.shared_state.read(|state| {
            let channel = state.channel_by_id(id);
            let is_gone = |sequence: &u64| !channel.is_some_and(|channel| channel.is_unsettled(*sequence));
            self.unsettled.sequences().filter(is_gone).collect()
        });

        if !gone.is_empty() {
            self.unsettled.take(&gone);
            self.deliveries.retain(|delivery| !gone.contains(&delivery.sequence));
        }
    }

    pub(crate) fn belongs_to_channel(&self, channel: ChannelId) -> bool {
        self.channel_id.is_none_or(|own| own == channel)
    }

    /// Returns the id of the queue, unless no message was taken.
    #[must_use]
    #[inline]
    pub fn channel_id(&self) -> Option<ChannelId> {
        self.channel_id
    }

    /// Returns the converter from cluster time to the time that clients see.
    #[inline]
    #[must_use]
    pub fn wall_clock(&self) -> WallClock {
        self.service.0.time.wall_clock()
    }

    /// Moves the messages out in the form that clients see, in their order. They remain unsettled.
    ///
    /// # Errors
    ///
    /// [`Unavailable::Unreadable`] if one of them is corrupt.
    pub fn messages<M: From<Dequeued>>(&mut self) -> Result<Vec<M>, Unavailable> {
        decode_all(&self.channel, std::mem::take(&mut self.deliveries), &self.wall_clock())
    }

    pub(crate) fn shared_channel(&self) -> &Arc<str> {
        &self.channel
    }

    /// Returns the channel that the messages were taken from.
    #[must_use]
    #[inline]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// Returns the sequences that are not settled yet, ascending.
    pub fn unsettled(&self) -> impl Iterator<Item = u64> + '_ {
        self.unsettled.sequences()
    }

    /// Returns whether the arguments, the sender or a rule name a dead-letter queue for an unsettled message.
    pub(super) fn has_dead_letter_queue(&self, sequence: u64) -> bool {
        let settings = self.settings();
        let has_queue = |message: &Unsettled| {
            self.policies.of(message).dead_letter_queue(&self.channel, settings.as_deref()).is_some()
        };

        self.unsettled.get(sequence).is_some_and(has_queue)
    }

    /// Returns whether `sequence` was taken and is not settled yet.
    #[must_use]
    #[inline]
    pub fn holds(&self, sequence: u64) -> bool {
        self.unsettled.holds(sequence)
    }

    /// Returns where an unsettled message is in the log.
    #[must_use]
    pub fn location(&self, sequence: u64) -> Option<Stored> {
        self.unsettled.get(sequence).map(|message| message.stored)
    }

    /// Returns whether everything is settled.
    #[must_use]
    #[inline]
    pub fn is_settled(&self) -> bool {
        self.unsettled.is_empty()
    }

    /// Acknowledges the messages, which removes them. Sequences that are not held are ignored.
    pub fn ack(&mut self, sequences: &[u64]) -> Submitted {
        self.spans.settle(sequences, "ack");
        let settled = self.settle(sequences);
        let Some(channel) = self.channel_id else {
            return self.service.0.proposer.submit(Vec::new());
        };

        let sequences = settled.iter().map(|message| message.sequence);
        let acks = split_operations(sequences, |sequences| Operation::Ack { channel, sequences });
        self.service.0.proposer.submit(under_lease(self.lease_token(), acks))
    }

    /// Marks the messages as being acknowledged, and returns those that were held. The caller submits the operations.
    pub(crate) fn begin_ack(&mut self, sequences: &[u64]) -> Vec<u64> {
        self.spans.settle(sequences, "ack");
        self.settle(sequences).iter().map(|message| message.sequence).collect()
    }

    /// Runs `publish` and acknowledges the message in one step. Neither happens if the publish is rejected, or if the
    /// message is already settled or has lost its lease.
    pub(super) fn ack_with(&mut self, sequence: u64, publish: Operation) -> Submitted {
        self.spans.settle(&[sequence], "ack");
        let settled = self.settle(&[sequence]).pop();
        let Some(channel) = self.channel_id else { return self.service.0.proposer.submit(Vec::new()) };
        let Some(message) = settled else { return self.service.0.proposer.submit(Vec::new()) };

        self.moving.insert(message);
        let sequences: Sequences = [sequence].into_iter().collect();
        let alive = || Step::Alive { channel, sequences: sequences.clone() };
        let guard = self.lease_guard(channel, &sequences).unwrap_or_else(alive);
        let steps = vec![guard, Step::Run(publish), Step::Run(Operation::Ack { channel, sequences })];
        self.service.0.proposer.submit(vec![Operation::Chain { steps }.to_bytes()])
    }

    /// Auto-acks all messages. This has no effect if the leader changes first.
    pub fn auto_ack(&mut self) -> Submitted {
        let sequences: Vec<u64> = self.unsettled().collect();
        let Some(channel) = self.channel_id else { return self.service.0.proposer.propose(Vec::new()) };

        self.spans.settle(&sequences, "ack");
        let settled = self.settle(&sequences);
        debug_assert!(self.is_settled(), "an auto-ack must cover every message");
        let sequences = settled.iter().map(|message| message.sequence);
        self.service.0.proposer.propose(split_operations(sequences, |sequences| Operation::Ack { channel, sequences }))
    }

    /// Acknowledges all unsettled messages.
    pub fn ack_all(&mut self) -> Submitted {
        let sequences: Vec<u64> = self.unsettled().collect();
        self.ack(&sequences)
    }

    /// Rejects the messages, which counts as a delivery. Depending on its policy and the queue's rules, each is
    /// dead-lettered, discarded or stored again at the tail. With an ordering key, a backoff or a lease, it keeps its
    /// position instead.
    pub fn nack(&mut self, sequences: &[u64]) -> Submitted {
        let settled = self.settle(sequences);
        let Some(channel) = self.channel_id else {
            return self.service.0.proposer.submit(Vec::new());
        };

        let settings = self.settings();
        let (retry, final_operations) = self.apply_policies(channel, settled, settings.as_deref());
        self.spans.settle(sequences, "nack");

        let backoff = self.backoff(settings.as_deref());
        let keep_positions = backoff.is_some() || self.is_leased();
        let (deferred, returned): (Vec<Unsettled>, Vec<Unsettled>) =
            retry.into_iter().partition(|message| keep_positions || self.policies.of(message).has_key);
        let items: Vec<MoveItem> = returned.iter().map(to_tail).collect();
        returned.into_iter().for_each(|message| self.moving.insert(message));

        let mut operations = move_operations(channel, &self.channel, MoveMode::Return, &items);
        operations.extend(final_operations);
        self.submit_and_release(channel, self.deferrals(channel, &deferred, backoff), operations)
    }

    /// Counts a failed delivery, as when the consumer's connection broke. The messages keep their positions and are
    /// released after the commit, unless their policy dead-letters or discards them.
    pub fn abandon(&mut self, sequences: &[u64]) -> Submitted {
        let settled = self.settle(sequences);
        let Some(channel) = self.channel_id else {
            return self.service.0.proposer.submit(Vec::new());
        };

        let settings = self.settings();
        let (retry, final_operations) = self.apply_policies(channel, settled, settings.as_deref());
        self.spans.settle(sequences, "abandon");
        self.update_holder();

        let failures = self.failures(channel, &retry, settings.as_deref());
        self.submit_and_release(channel, failures, final_operations)
    }

    /// Returns the operations that count a failed delivery of `retry` and leave those messages in their positions.
    fn failures(
        &self,
        channel: ChannelId,
        retry: &[Unsettled],
        settings: Option<&Settings>,
    ) -> Vec<(Operation, Sequences)> {
        match self.backoff(settings) {
            // A deferral is not counted again if the end of the lease has counted it.
            backoff if backoff.is_some() || self.is_leased() => self.deferrals(channel, retry, backoff),
            _ => {
                let pieces = retry.iter().map(|message| message.sequence).collect::<Sequences>().split().into_iter();
                let fail = |sequences: Sequences| {
                    (Operation::FailDelivery { channel, sequences: sequences.clone() }, sequences)
                };
                pieces.filter(|sequences| !sequences.is_empty()).map(fail).collect()
            }
        }
    }

    /// Makes the messages, their keys or their queue wait. They keep their positions, and the delivery is not counted.
    /// Needs level 9.
    pub fn postpone(&mut self, sequences: &[u64], scope: WaitScope, delay: Duration) -> Submitted {
        self.spans.settle(sequences, "postpone");
        let settled: Sequences = self.settle(sequences).iter().map(|message| message.sequence).collect();
        let Some(channel) = self.channel_id.filter(|_| !settled.is_empty()) else {
            return self.service.0.proposer.submit(Vec::new());
        };

        self.update_holder();
        let postpone = JobOperation::Postpone { sequences: settled.clone(), scope, delay_ms: millis(delay) };
        self.submit_and_release(channel, vec![(postpone.on(channel), settled)], Vec::new())
    }

    /// Submits `returns`, each of which leaves its sequences in the queue, and then `others`. Releases those messages with
    /// their commit.
    fn submit_and_release(
        &self,
        channel: ChannelId,
        returns: Vec<(Operation, Sequences)>,
        others: Vec<Bytes>,
    ) -> Submitted {
        let Some(lease) = &self.lease else {
            return self.service.submit_failures(channel, returns, others, self.is_streaming);
        };

        let with_end = |(operation, sequences)| {
            // A wait takes nothing from another holder, and its cause remains after the end of the lease.
            let is_wait = matches!(operation, Operation::Job { .. });
            let first = if is_wait { Step::Run(operation) } else { Step::Leased { token: lease.token, operation } };

            Operation::Chain { steps: vec![first, Step::Run(lease.end(channel, sequences))] }.to_bytes()
        };
        let others = under_lease(Some(lease.token), others);
        self.service.0.proposer.submit(returns.into_iter().map(with_end).chain(others).collect())
    }

    /// Makes messages ready again, without counting their delivery.
    fn make_ready(&self, channel: ChannelId, sequences: Sequences, is_delivered: bool) {
        if !self.is_leased() && is_delivered {
            self.service.release(channel, sequences.iter());
        } else if !self.is_leased() {
            self.service.release_undelivered(channel, sequences.iter());
        }

        // A lease that was not confirmed may have begun all the same.
        if let Some(lease) = &self.lease {
            self.service.0.proposer.submit(vec![lease.end(channel, sequences).to_bytes()]).forget();
        }
    }

    /// Releases the messages, as dropping does for all of them. Their next deliveries are marked as redelivered.
    pub fn release(&mut self, sequences: &[u64]) {
        self.release_as(sequences, self.is_delivered);
    }

    /// Releases messages that were not passed on to the client. That does not make them redeliveries.
    pub fn release_undelivered(&mut self, sequences: &[u64]) {
        self.release_as(sequences, false);
    }

    fn release_as(&mut self, sequences: &[u64], is_delivered: bool) {
        let released: Sequences = self.unsettled.take(sequences).iter().map(|message| message.sequence).collect();
        self.in_flight.set(self.unsettled.len());
        if let Some(channel) = self.channel_id
            && !released.is_empty()
        {
            self.update_holder();
            self.make_ready(channel, released, is_delivered);
        }
    }

    /// Returns the queue's settings as they are now, so that a new rule also applies to messages that already wait.
    pub(super) fn settings(&self) -> Option<Arc<Settings>> {
        self.service.0.rules.resolve(Kind::Queue, &self.channel)
    }

    fn backoff(&self, settings: Option<&Settings>) -> Option<Backoff> {
        settings?.backoff
    }

    /// Returns the operations that count a failed delivery of `messages` and start their backoffs, each with its
    /// sequences.
    fn deferrals(
        &self,
        channel: ChannelId,
        messages: &[Unsettled],
        backoff: Option<Backoff>,
    ) -> Vec<(Operation, Sequences)> {
        let piece = |messages: &[Unsettled]| {
            let items = messages.iter().map(|message| self.deferral(message, backoff)).collect();
            (Operation::Defer { channel, items }, messages.iter().map(|message| message.sequence).collect())
        };
        messages.chunks(MAX_MOVE_ITEMS).map(piece).collect()
    }

    fn deferral(&self, message: &Unsettled, backoff: Option<Backoff>) -> Deferral {
        let now = self.service.0.time.now().0;
        let random = &self.service.0.runtime.random;
        let delay_ms = backoff.map_or(0, |backoff| millis(backoff.with_jitter(message.receive_count, random)));
        let delay_ms = match message.expires_at {
            0 => delay_ms,
            at => delay_ms.min(millis(Duration::from_nanos(at.saturating_sub(now)) + EXPIRED_BACKOFF)),
        };

        Deferral { sequence: message.sequence, deliveries: message.receive_count, delay_ms }
    }

    /// Returns the messages that may be delivered again, and the operations that dead-letter or drop the others.
    fn apply_policies(
        &mut self,
        channel: ChannelId,
        settled: Vec<Unsettled>,
        settings: Option<&Settings>,
    ) -> (Vec<Unsettled>, Vec<Bytes>) {
        let service = &self.service.0;
        let now = service.time.now().0;
        let expiry_queue = LazyCell::new(|| self.service.expiry_queue(&self.channel));

        let mut retry = Vec::new();
        let mut expired = Vec::new();
        let mut discarded = Vec::new();
        let mut dead: BTreeMap<Arc<str>, Vec<MoveItem>> = BTreeMap::new();
        for message in settled {
            let policy = self.policies.of(&message);
            let action = match service.arrivals.judge_failure(&self.channel, &message, policy, settings, now) {
                Verdict::Retry => {
                    retry.push(message);
                    continue;
                }
                Verdict::Expired(item) => {
                    expired.push(item);
                    if expiry_queue.is_some() { "dead_letter" } else { "drop" }
                }
                Verdict::DeadLetter(queue, item) => {
                    dead.entry(queue).or_default().push(item);
                    "dead_letter"
                }
                Verdict::Discard => {
                    discarded.push(message.sequence);
                    "drop"
                }
            };

            self.spans.settle(&[message.sequence], action);
            self.moving.insert(message);
        }

        let mut operations = Vec::new();
        for (queue, items) in dead {
            operations.extend(move_operations(channel, &queue, MoveMode::DeadLetter, &items));
        }
        if !expired.is_empty()
            && let Some(queue) = &*expiry_queue
        {
            operations.extend(move_operations(channel, queue, MoveMode::Expired, &std::mem::take(&mut expired)));
        }

        // Expired messages are left here only if no queue takes them as dead letters.
        let expired = expired.iter().map(|item| item.sequence).collect();
        for (dropped, reason) in [(expired, DropReason::Expired), (discarded, DropReason::ReceiveLimit)] {
            operations.extend(split_operations(dropped, |sequences| Operation::Drop { channel, sequences, reason }));
        }
        (retry, operations)
    }

    /// Moves the messages to the queue `to` as new messages. It may be the queue that they came from. A reserved name
    /// [postpones](Self::postpone) them instead.
    pub fn requeue(&mut self, sequences: &[u64], to: Destination<'_>) -> Submitted {
        match to.wait() {
            Ok(Some((scope, delay))) => return self.postpone(sequences, scope, delay),
            Err(error) => return self.nack_unpostponed(sequences, &error),
            Ok(None) => {}
        }

        self.spans.settle(sequences, "requeue");
        let settled = self.settle(sequences);
        let Some(channel) = self.channel_id else {
            return self.service.0.proposer.submit(Vec::new());
        };

        let requeued = |message: &Unsettled| {
            let policy = self.policies.of(message);
            let Unsettled { sequence, stored, .. } = *message;
            Requeued { sequence, stored, ttl_seconds: policy.expiration_seconds, is_cleared: policy.is_cleared }
        };
        let messages = settled.iter().map(requeued).collect();
        settled.into_iter().for_each(|message| self.moving.insert(message));
        self.service.0.arrivals.requeue(channel, messages, to.queue, self.lease_token())
    }

    /// Marks messages as unsettled again after the state machine rejected their move.
    pub fn restore(&mut self, sequences: &[u64]) {
        let Some(channel) = self.channel_id else { return };
        let mut restored = self.moving.take(sequences);
        // A settlement may consist of several operations, and some of them may have succeeded.
        self.service.0.shared_state.read(|state| {
            let channel = state.channel_by_id(channel);
            restored.retain(|message| channel.is_some_and(|channel| channel.is_unsettled(message.sequence)));
            restored.retain(|message| !self.is_leased() || self.has_lease(state, message.sequence));
        });

        if !self.is_leased() {
            self.service.claim(channel, restored.iter().map(|message| message.sequence));
        }

        restored.into_iter().for_each(|message| self.unsettled.insert(message));
        self.in_flight.set(self.unsettled.len());
    }

    /// Removes the messages from this transaction, and tells the dispatcher that they are being settled.
    fn settle(&mut self, sequences: &[u64]) -> Vec<Unsettled> {
        let settled = self.unsettled.take(sequences);
        debug_assert!(
            !settled.iter().any(|message| self.holds(message.sequence)),
            "a message that is being settled must not be held any more"
        );
        self.in_flight.set(self.unsettled.len());

        if let Some(channel) = self.channel_id.filter(|_| !self.is_leased()) {
            self.service.mark_settling(channel, settled.iter().map(|message| message.sequence));
        }
        settled
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        debug_assert!(self.channel_id.is_some() || self.is_settled(), "messages without a queue cannot be released");
        if let Some(channel) = self.channel_id
            && !self.unsettled.is_empty()
        {
            self.make_ready(channel, self.unsettled.sequences().collect(), self.is_delivered);
        }
    }
}

/// Returns the item that stores a message again at the tail of its queue.
fn to_tail(message: &Unsettled) -> MoveItem {
    let Unsettled { sequence, receive_count, expires_at, stored, .. } = *message;
    MoveItem { sequence, receive_count, expires_at, stored: Some(stored), arrival: None, unique_key: None }
}

/// Splits `sequences` into operations that each stay within the size limit.
fn split_operations(
    sequences: impl IntoIterator<Item = u64>,
    operation: impl Fn(Sequences) -> Operation,
) -> Vec<Bytes> {
    let sequences: Sequences = sequences.into_iter().collect();
    if sequences.is_empty() {
        return Vec::new();
    }
    sequences.split().into_iter().map(|sequences| operation(sequences).to_bytes()).collect()
}
