//! Queues operations, and returns their outcomes to the caller.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use kubemq_broker::{Operation, Outcome};
use kubemq_raft::batch::{MAX_OPERATION_BYTES, exceeds_limits};
use kubemq_runtime::sync::oneshot;

use super::{COMMON, LeaderScope, Outbox, OutboxInner, Outcomes, SINGLE_SENDER_BATCHES, Submission, SubmitResult};
use crate::replication::leadership::LEADER_TIMEOUT;
use crate::replication::replica::Unavailable;

/// The largest operation that a single sender sends itself. That copies it, perhaps while the sender holds a lock.
const MAX_DIRECT_BYTES: usize = 64 * 1024;

impl Outbox {
    /// Queues `operations` after everything submitted earlier in the same lane. They are in the queue when this
    /// returns.
    pub(crate) fn submit(self: &Arc<Self>, mut operations: Vec<Bytes>, lane: u64, scope: LeaderScope) -> Submitted {
        let mut chunks = SubmissionChunks::default();
        while !operations.is_empty() {
            let (count, bytes) = first_chunk(&operations);
            let rest = operations.split_off(count);
            let (responder, receiver) = oneshot::channel();
            chunks.push(receiver);
            self.enqueue(Submission { operations, bytes, responder, scope, deadline: None }, lane);
            operations = rest;
        }
        Submitted { chunks, outcomes: Vec::new() }
    }

    /// Queues `operations` for one batch. The caller keeps them near the limits of a batch.
    pub(crate) fn submit_together(self: &Arc<Self>, operations: Vec<Bytes>) -> Submitted {
        self.submit_chunk(operations, LeaderScope::Any)
    }

    /// Returns a future that completes when everything submitted earlier in the common lane is applied.
    pub(crate) fn applied(self: &Arc<Self>) -> Submitted {
        self.submit_chunk(Vec::new(), LeaderScope::Current)
    }

    fn submit_chunk(self: &Arc<Self>, operations: Vec<Bytes>, scope: LeaderScope) -> Submitted {
        let mut chunks = SubmissionChunks::default();
        let (responder, receiver) = oneshot::channel();
        chunks.push(receiver);

        let bytes = operations.iter().map(Bytes::len).sum();
        self.enqueue(Submission { operations, bytes, responder, scope, deadline: None }, COMMON);
        Submitted { chunks, outcomes: Vec::new() }
    }

    fn enqueue(self: &Arc<Self>, mut submission: Submission, lane: u64) {
        let mut inner = self.inner.lock();
        if let Err(error) = inner.check_acceptable(&submission) {
            inner.record_unsettled(&submission.operations);
            drop(inner);
            submission.responder.send(Err(error)).ok();
            return;
        }

        if !inner.is_open {
            submission.deadline = Some(self.clock.now() + LEADER_TIMEOUT);
        }
        let is_single_sender = inner.is_open
            && inner.is_idle()
            && inner.single_batches >= SINGLE_SENDER_BATCHES
            && submission.operations.len() == 1
            && submission.bytes <= MAX_DIRECT_BYTES;

        inner.pending_operations += submission.operations.len();
        inner.pending_bytes += submission.bytes;
        inner.pending.push(lane, submission.bytes, submission);

        if is_single_sender {
            drop(inner);
            return self.advance();
        }

        // While the window is full, the next confirmation wakes the sender task instead.
        if inner.has_window() || !inner.is_open {
            self.work.notify_one();
        }
        if inner.has_enough() {
            self.enough.notify_waiters();
        }
    }
}

impl OutboxInner {
    fn check_acceptable(&self, submission: &Submission) -> Result<(), Unavailable> {
        if submission.bytes > MAX_OPERATION_BYTES {
            return Err(Unavailable::TooLarge);
        }

        let needs_leader_now = submission.scope == LeaderScope::Current;
        if self.has_ended || (needs_leader_now && !self.is_open) {
            return Err(Unavailable::NotLeader);
        }
        Ok(())
    }
}

/// Returns how many of `operations` fit into one batch, at least one, and their bytes. An atomic group is never split:
/// one that exceeds the limits gets a batch of its own, as a large operation does.
fn first_chunk(operations: &[Bytes]) -> (usize, usize) {
    let mut count = 0;
    let mut bytes = 0;
    while let Some(first) = operations.get(count) {
        let end = (count + 1 + Operation::followers(first)).min(operations.len());
        let more = bytes + operations[count..end].iter().map(Bytes::len).sum::<usize>();
        if count > 0 && exceeds_limits(end, more) {
            break;
        }
        count = end;
        bytes = more;
    }
    (count, bytes)
}

/// The receivers for the chunks of one submission. There is nearly always just one.
#[derive(Debug, Default)]
struct SubmissionChunks {
    first: Option<oneshot::Receiver<SubmitResult>>,
    rest: VecDeque<oneshot::Receiver<SubmitResult>>,
}

impl SubmissionChunks {
    fn push(&mut self, receiver: oneshot::Receiver<SubmitResult>) {
        if self.first.is_none() {
            self.first = Some(receiver);
        } else {
            self.rest.push_back(receiver);
        }
    }
}

/// Submitted operations. Resolves to their outcomes after they are committed and applied.
///
/// Dropping it does not cancel the operations.
#[derive(Debug)]
#[must_use = "the operations may fail"]
pub struct Submitted {
    chunks: SubmissionChunks,
    outcomes: Vec<Outcome>,
}

impl Submitted {
    /// Ignores the outcomes. The operations are still executed.
    pub fn forget(self) {}

    /// Returns a submission that resolves when its [`Completion`] is given the outcomes, for work that must happen
    /// between a commit and its confirmation.
    pub(crate) fn pending() -> (Completion, Self) {
        let (responder, receiver) = oneshot::channel();
        let chunks = SubmissionChunks { first: Some(receiver), rest: VecDeque::new() };
        (Completion(responder), Self { chunks, outcomes: Vec::new() })
    }
}

/// See [`Submitted::pending`]. If it is dropped, the outcome is unknown.
pub(crate) struct Completion(oneshot::Sender<SubmitResult>);

impl Completion {
    pub(crate) fn complete(self, result: Result<Vec<Outcome>, Unavailable>) {
        // The caller may have stopped waiting.
        self.0.send(result.map(|outcomes| Outcomes { range: 0..outcomes.len(), batch: outcomes.into() })).ok();
    }
}

impl Future for Submitted {
    type Output = Result<Vec<Outcome>, Unavailable>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let this = &mut *self;
            let Some(chunk) = &mut this.chunks.first else {
                return Poll::Ready(Ok(std::mem::take(&mut this.outcomes)));
            };
            let Poll::Ready(result) = Pin::new(chunk).poll(cx) else { return Poll::Pending };

            let outcomes = match result {
                Ok(Ok(outcomes)) => outcomes,
                // Earlier chunks are already committed, so "nothing was done" would be false. Report the
                // outcome as unknown.
                Ok(Err(Unavailable::NotLeader | Unavailable::TooLarge)) if !this.outcomes.is_empty() => {
                    return Poll::Ready(Err(Unavailable::Unknown));
                }
                // Later chunks are still executed.
                Ok(Err(Unavailable::TooLarge)) if !this.chunks.rest.is_empty() => {
                    return Poll::Ready(Err(Unavailable::Unknown));
                }
                Ok(Err(unavailable)) => return Poll::Ready(Err(unavailable)),
                // The outbox was dropped with its node.
                Err(_) => return Poll::Ready(Err(Unavailable::Unknown)),
            };

            this.outcomes.extend(outcomes.batch.get(outcomes.range).into_iter().flatten().cloned());
            this.chunks.first = this.chunks.rest.pop_front();
        }
    }
}
