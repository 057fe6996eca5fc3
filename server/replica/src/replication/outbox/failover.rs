//! Takes the outbox through leader changes: what is resent, what is abandoned, and when a new epoch starts.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{ChannelId, DropReason, JobOperation, Operation, Sequences, Step};
use kubemq_runtime::Instant;
use kubemq_runtime::sync::oneshot;

use super::{LeaderScope, Outbox, OutboxInner, Submission, SubmitResult, Unconfirmed};
use crate::replication::leader::LEADER_TIMEOUT;
use crate::replication::stalls::{STALL_CHECK_INTERVAL, STALL_THRESHOLD};
use crate::replication::unavailable::Unavailable;

/// The maximum random increase from one epoch to the next. A `u64` holds as many such steps.
const MAX_EPOCH_STEP: u64 = 1 << 32;

impl Outbox {
    /// Starts sending to a new leader, beginning with the unconfirmed batches in order. `known` is this node's epoch
    /// and last batch number, from a state that includes everything that earlier leaders committed.
    pub fn open(&self, known: Option<(u64, u64)>) {
        let abandoned = {
            let mut inner = self.inner.lock();
            inner.is_open = true;
            inner.generation += 1;
            inner.sent = 0;

            let can_continue = inner.can_continue(known);
            let abandoned = if can_continue { VecDeque::new() } else { inner.abandon_unconfirmed() };
            if !can_continue {
                let latest = known.map_or(0, |(epoch, _)| epoch).max(inner.epoch.unwrap_or(0));
                // Batches from an earlier incarnation of this node may be in the leader's log but not applied yet. With
                // the same epoch, our first batches would be mistaken for those and never be applied. A random step
                // separates incarnations, which a clock cannot do because it can be set back. If the earlier
                // incarnation drew a higher epoch, the state machine retires this one.
                inner.epoch = Some(latest + 1 + self.random.below(MAX_EPOCH_STEP));
                inner.next_number = 1;
                inner.needs_new_epoch = false;
            }
            abandoned
        };

        fail_all(abandoned.into_iter().flat_map(|batch| batch.waiting), &Unavailable::Unknown);
        self.work.notify_one();
    }

    /// Returns the messages whose settlements were abandoned since the last call. Each settlement has either been
    /// applied already or never will be.
    pub(crate) fn take_unsettled(&self) -> Vec<(ChannelId, Sequences)> {
        std::mem::take(&mut self.inner.lock().unsettled)
    }

    /// Stops sending because there is no leader. Unconfirmed batches and queued submissions go to the next leader,
    /// except submissions meant only for the current one.
    pub fn close(&self) {
        let deadline = self.clock.now() + LEADER_TIMEOUT;
        let canceled = {
            let mut inner = self.inner.lock();
            inner.is_open = false;
            inner.unconfirmed.iter_mut().for_each(|batch| batch.deadline = batch.deadline.or(Some(deadline)));
            inner.withdraw_overflow_drops();
            inner.take_pending(|waiting| {
                waiting.deadline = waiting.deadline.or(Some(deadline));
                waiting.scope == LeaderScope::Current
            })
        };

        fail_all(canceled, &Unavailable::NotLeader);
        self.notify_capacity();
        // Wake the sender task, so that it starts the timeouts.
        self.work.notify_one();
    }

    /// Restarts the timeouts for finding a leader, because there is one and this node is catching up with it.
    pub fn restart_timeouts(&self) {
        self.inner.lock().restart_timeouts(self.clock.now());
    }

    /// Fails the submissions that timed out waiting for a leader. Returns when to call this again, or `None` if there is
    /// a leader or nothing is waiting.
    pub(super) fn expire_waiting(&self) -> Option<Instant> {
        let now = self.clock.now();
        let mut inner = self.inner.lock();
        if inner.is_open {
            return None;
        }

        // This node's own stall says nothing about the cluster.
        if now.since(std::mem::replace(&mut inner.checked_at, now)) >= STALL_THRESHOLD {
            inner.restart_timeouts(now);
        }

        let not_done = inner.take_pending(|waiting| waiting.deadline.is_some_and(|deadline| deadline <= now));

        // All batches are abandoned together, because one that follows an abandoned one would not be applied.
        let is_expired = inner.unconfirmed.front().is_some_and(|batch| batch.deadline.is_some_and(|it| it <= now));
        let unknown = if is_expired { inner.abandon_unconfirmed() } else { VecDeque::new() };
        inner.needs_new_epoch |= is_expired;

        let of_batches = inner.unconfirmed.front().and_then(|batch| batch.deadline);
        let next = inner.pending.iter().filter_map(|waiting| waiting.deadline).chain(of_batches).min();
        drop(inner);

        fail_all(not_done, &Unavailable::NotLeader);
        fail_all(unknown.into_iter().flat_map(|batch| batch.waiting), &Unavailable::Unknown);
        self.notify_capacity();
        next.map(|next| next.min(now + STALL_CHECK_INTERVAL))
    }

    /// Fails the submissions that are waiting, because their clients are being sent to other nodes. They would otherwise
    /// be stored when a leader returns, after those clients have sent them again.
    pub fn give_up(&self) {
        let mut inner = self.inner.lock();
        let not_done = inner.take_pending(|_| true);
        let epoch = inner.unconfirmed.front().map(|first| first.batch.origin.epoch);
        drop(inner);

        fail_all(not_done, &Unavailable::NotLeader);
        if let Some(epoch) = epoch {
            self.retire(epoch);
        }
        self.notify_capacity();
    }

    /// Fails all submissions and accepts no more.
    pub(super) fn end(&self) {
        let ended = OutboxInner { has_ended: true, ..OutboxInner::default() };
        let OutboxInner { mut pending, unconfirmed, .. } = std::mem::replace(&mut *self.inner.lock(), ended);
        let pending = std::iter::from_fn(|| pending.pop()).map(|waiting| (waiting.operations.len(), waiting.responder));
        fail_all(pending, &Unavailable::NotLeader);
        fail_all(unconfirmed.into_iter().flat_map(|batch| batch.waiting), &Unavailable::Unknown);

        self.drained.notify_waiters();
        self.idle.notify_waiters();
    }

    /// Handles a batch that the leader rejected, or that was in flight during a leader change.
    pub(super) fn on_rejected(&self, generation: u64, number: u64, error: kubemq_raft::ProposeError) {
        tracing::debug!(number, error = %error, "batch rejected");
        let mut inner = self.inner.lock();
        // The leader also rejects the other batches in flight. Only the first rejection matters.
        if inner.generation == generation && inner.is_open {
            inner.is_open = false;
            drop(inner);
            self.broken.notify_one();
        }
    }

    /// Handles a gap: the state machine expects batch `expected` next. Resends the missing batches before all later
    /// ones. If the state machine has forgotten this node, it will never accept this epoch again.
    pub(crate) fn on_gap(&self, epoch: u64, expected: u64) {
        let mut inner = self.inner.lock();
        if inner.epoch != Some(epoch) {
            return;
        }

        if expected < inner.first_number() {
            drop(inner);
            return self.retire(epoch);
        }
        inner.sent = 0;
        drop(inner);
        self.work.notify_one();
    }

    /// Resends all unconfirmed batches after a snapshot was installed. The snapshot may include batches whose
    /// confirmations this node never saw, and the state machine returns their remembered outcomes.
    pub(crate) fn resend_unconfirmed(&self) {
        self.inner.lock().sent = 0;
        self.work.notify_one();
    }

    /// Abandons the epoch, because the state machine accepts no more of its batches.
    pub fn retire(&self, epoch: u64) {
        let unknown = {
            let mut inner = self.inner.lock();
            if inner.epoch != Some(epoch) {
                return;
            }
            inner.is_open = false;
            inner.needs_new_epoch = true;
            inner.sent = 0;
            inner.abandon_unconfirmed()
        };
        fail_all(unknown.into_iter().flat_map(|batch| batch.waiting), &Unavailable::Unknown);
        self.broken.notify_one();
    }
}

fn fail_all(waiting: impl IntoIterator<Item = (usize, oneshot::Sender<SubmitResult>)>, reason: &Unavailable) {
    for (_, responder) in waiting {
        // The caller may have stopped waiting.
        responder.send(Err(reason.clone())).ok();
    }
}

impl OutboxInner {
    fn restart_timeouts(&mut self, now: Instant) {
        let deadline = Some(now + LEADER_TIMEOUT);

        self.unconfirmed.iter_mut().for_each(|batch| batch.deadline = batch.deadline.and(deadline));
        self.pending.iter_mut().for_each(|waiting| waiting.deadline = waiting.deadline.and(deadline));
    }

    /// Returns whether this epoch can continue after the state's last batch, whose epoch and number are `known`.
    fn can_continue(&self, known: Option<(u64, u64)>) -> bool {
        let Some(epoch) = self.epoch else { return false };
        if self.needs_new_epoch {
            return false;
        }

        let first = self.first_number();
        match known.filter(|(known, _)| *known == epoch) {
            // Some batches may have been applied in the meantime. The state remembers their outcomes.
            Some((_, last)) => first <= last + 1,
            // No batch of this epoch was applied, or the state has forgotten this node.
            None => first == 1 && known.is_none_or(|(known, _)| known < epoch),
        }
    }

    /// Returns the number of the first batch that is not confirmed.
    fn first_number(&self) -> u64 {
        self.unconfirmed.front().map_or(self.next_number, |first| first.batch.number)
    }

    /// Removes and returns the queued submissions that satisfy the predicate.
    fn take_pending(
        &mut self,
        predicate: impl FnMut(&mut Submission) -> bool,
    ) -> Vec<(usize, oneshot::Sender<SubmitResult>)> {
        let taken = self.pending.take(predicate);
        taken.iter().for_each(|waiting| self.record_unsettled(&waiting.operations));
        self.pending_operations -= taken.iter().map(|waiting| waiting.operations.len()).sum::<usize>();
        self.pending_bytes -= taken.iter().map(|waiting| waiting.bytes).sum::<usize>();
        debug_assert_eq!(
            self.pending_operations,
            self.pending.iter().map(|waiting| waiting.operations.len()).sum::<usize>(),
            "the count of queued operations has drifted"
        );

        taken.into_iter().map(|waiting| (waiting.operations.len(), waiting.responder)).collect()
    }

    /// Abandons all unconfirmed batches.
    fn abandon_unconfirmed(&mut self) -> VecDeque<Unconfirmed> {
        let abandoned = std::mem::take(&mut self.unconfirmed);
        abandoned.iter().for_each(|batch| self.record_unsettled(&batch.batch.operations));
        abandoned
    }

    /// Empties the drops for overflow in the unconfirmed batches, because the next leader may deliver those messages
    /// before it gets the batch. If the batch is in the log already, its number makes the leader ignore this version.
    fn withdraw_overflow_drops(&mut self) {
        for Unconfirmed { batch, .. } in &mut self.unconfirmed {
            for operation in Arc::make_mut(&mut batch.operations) {
                if let Ok(Operation::Drop { channel, sequences, reason: reason @ DropReason::Overflow }) =
                    Operation::decode(operation)
                {
                    *operation = Operation::Drop { channel, sequences: Sequences::default(), reason }.to_bytes();
                    self.unsettled.extend((!sequences.is_empty()).then_some((channel, sequences)));
                }
            }
        }
    }

    pub(super) fn record_unsettled(&mut self, operations: &[Bytes]) {
        let decoded = operations.iter().filter_map(|operation| Operation::decode(operation).ok());
        let steps = decoded.flat_map(|operation| match operation {
            Operation::Chain { steps } => steps.into_iter().filter_map(Step::into_operation).collect(),
            operation => vec![operation],
        });

        self.unsettled.extend(steps.filter_map(|operation| match operation {
            Operation::Ack { channel, sequences }
            | Operation::Drop { channel, sequences, .. }
            | Operation::FailDelivery { channel, sequences } => Some((channel, sequences)),
            Operation::Move { from, items, .. } => Some((from, items.iter().map(|item| item.sequence).collect())),
            Operation::Defer { channel, items } => Some((channel, items.iter().map(|item| item.sequence).collect())),
            Operation::Job { channel, operation } => match *operation {
                JobOperation::Postpone { sequences, .. } => Some((channel, sequences)),
                _ => None,
            },
            _ => None,
        }));
    }
}
