//! Sends batches to the leader, and completes their submissions when they are confirmed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kubemq_broker::Outcome;

use super::{LEASE_TIMEOUT, Outbox, Outcomes, SINGLE_SENDER_BATCHES};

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
            // Release the lock before submitting, because the rejection callback may run synchronously.
            let (batch, generation) = {
                let mut inner = self.inner.lock();
                let may_send = inner.is_open && (inner.sent != inner.unconfirmed.len() || inner.has_window());
                let was_full = inner.is_full();
                let Some(batch) = may_send.then(|| inner.next_batch(self.node, now)).flatten() else {
                    inner.is_sending = false;
                    return;
                };
                if was_full && !inner.is_full() {
                    self.drained.notify_waiters();
                }
                (batch, inner.generation)
            };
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
        let confirmed = {
            let mut inner = self.inner.lock();
            if inner.epoch != Some(epoch) || inner.unconfirmed.front().is_none_or(|first| first.batch.number != number)
            {
                return;
            }
            let confirmed = inner.unconfirmed.pop_front();
            // A batch that was sent to an earlier leader may be applied before it is resent to this one.
            inner.sent = inner.sent.saturating_sub(1);
            if let Some(batch) = confirmed.as_ref().filter(|batch| batch.is_latency_sample()) {
                let took = now.since(batch.sent);
                inner.commit_latency = took.min(inner.commit_latency + took / 32);
            }
            if inner.is_idle() {
                self.idle.notify_waiters();
            } else {
                self.work.notify_one();
            }
            confirmed
        };
        if let Some(confirmed) = &confirmed {
            self.recent_rejection.observe(confirmed.bytes, outcomes, now);
            self.latency.observe(now.since(confirmed.sent));
            self.confirmed.fetch_add(u64::try_from(confirmed.operations()).unwrap_or(u64::MAX), Ordering::Relaxed);
        }
        let mut start = 0;
        for (count, responder) in confirmed.into_iter().flat_map(|batch| batch.waiting) {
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
