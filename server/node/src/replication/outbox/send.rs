//! Sends batches to the leader, and completes their submissions when they are confirmed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kubemq_broker::Outcome;

use super::{LEASE_TIMEOUT, Outbox, Outcomes, SINGLE_SENDER_BATCHES, Unconfirmed};

impl Outbox {
    /// Sends batches until the node stops. The outbox accepts nothing after that.
    pub(crate) async fn send_batches(self: Arc<Self>) {
        let _guard = ClosedOnDrop(&self);
        let mut deadline = None;
        loop {
            match deadline {
                Some(deadline) => self.clock.timeout_at(deadline, self.work.notified()).await.unwrap_or(()),
                None => self.work.notified().await,
            }

            // A batch has a fixed cost: an fsync, and a wake-up of each thread on its path. So yield twice, first to
            // the runnable tasks and then to those whose requests arrived in the meantime. With a single sender there
            // is nothing to wait for.
            let turns = if self.inner.lock().single_batches >= SINGLE_SENDER_BATCHES { 0 } else { 2 };
            let yield_to_runnable = async {
                for _ in 0..turns {
                    tokio::task::yield_now().await;
                }
            };
            tokio::select! {
                biased;
                () = self.enough.notified() => {}
                () = yield_to_runnable => {}
            }

            self.advance();
            deadline = self.expire_waiting();
        }
    }

    /// Resends the batches that the current leader does not have, then forms and sends new ones while the window
    /// allows. Only one thread sends at a time, so that batches arrive in order; it also sends what is queued meanwhile.
    pub(super) fn advance(self: &Arc<Self>) {
        if std::mem::replace(&mut self.inner.lock().is_sending, true) {
            return;
        }

        loop {
            let now = self.clock.now();
            let mut inner = self.inner.lock();
            inner.check_invariants();

            let was_full = inner.is_full();
            let Some(batch) = inner.next_batch(self.node, now) else {
                inner.is_sending = false;
                return;
            };
            if was_full && !inner.is_full() {
                self.drained.notify_waiters();
            }

            // Release the lock before submitting, because the rejection callback may run synchronously.
            let generation = inner.generation;
            drop(inner);

            // Weak, because Raft keeps the callback while the batch is queued, and the outbox owns Raft.
            let outbox = Arc::downgrade(self);
            let number = batch.number;
            let rejection = Box::new(move |rejection| {
                if let Some(outbox) = outbox.upgrade() {
                    outbox.on_rejected(generation, number, rejection);
                }
            });

            if let Err(rejection) = self.leader.current().submit(batch, now + LEASE_TIMEOUT, rejection) {
                self.on_rejected(generation, number, rejection);
            }
        }
    }

    /// Completes the submissions of batch `number`, and triggers the sending of what was queued in the meantime.
    pub(crate) fn confirm(&self, epoch: u64, number: u64, outcomes: &Arc<[Outcome]>) {
        let now = self.clock.now();
        let mut inner = self.inner.lock();

        // A batch that was resent is confirmed twice, and one that was abandoned may still be applied.
        let is_this_batch = |first: &mut Unconfirmed| first.batch.origin.epoch == epoch && first.batch.number == number;
        let Some(confirmed) = inner.unconfirmed.pop_front_if(is_this_batch) else { return };
        debug_assert_eq!(outcomes.len(), confirmed.operations(), "callers find their outcomes by position");

        // A batch that was sent to an earlier leader may be applied before it is resent to this one.
        inner.sent = inner.sent.saturating_sub(1);

        let took = now.since(confirmed.sent);
        if confirmed.is_latency_sample() {
            // The estimate falls at once and rises slowly, so that one slow flush does not shrink the window.
            inner.commit_latency = took.min(inner.commit_latency + took / 32);
        }

        if inner.is_idle() {
            self.idle.notify_waiters();
        } else {
            self.work.notify_one();
        }
        drop(inner);

        self.recent_rejection.observe(confirmed.bytes, outcomes, now);
        self.latency.observe(took);
        self.confirmed.fetch_add(u64::try_from(confirmed.operations()).unwrap_or(u64::MAX), Ordering::Relaxed);

        let mut start = 0;
        for (count, responder) in confirmed.waiting {
            let range = start..(start + count).min(outcomes.len());
            start = range.end;
            responder.send(Ok(Outcomes { batch: Arc::clone(outcomes), range })).ok();
        }
    }
}

/// Stops the outbox however its task ends.
struct ClosedOnDrop<'a>(&'a Outbox);

impl Drop for ClosedOnDrop<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}
