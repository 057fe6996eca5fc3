//! The future through which a caller gets the outcomes of its operations.

use std::collections::VecDeque;
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use kubemq_broker::Outcome;
use kubemq_runtime::sync::oneshot;

use crate::replication::unavailable::Unavailable;

pub(super) type SubmitResult = Result<Outcomes, Unavailable>;

/// The outcomes of one submission: a slice of those of its batch.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcomes {
    pub(super) batch: Arc<[Outcome]>,
    pub(super) range: Range<usize>,
}

/// The receivers for the chunks of one submission. There is nearly always just one.
#[derive(Debug, Default)]
struct SubmissionChunks {
    first: Option<oneshot::Receiver<SubmitResult>>,
    rest: VecDeque<oneshot::Receiver<SubmitResult>>,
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
    /// Returns a submission without chunks, which resolves at once.
    pub(super) fn empty() -> Self {
        Self { chunks: SubmissionChunks::default(), outcomes: Vec::new() }
    }

    /// Adds a chunk after the others, and returns the sender of its result.
    pub(super) fn add_chunk(&mut self) -> oneshot::Sender<SubmitResult> {
        let (responder, receiver) = oneshot::channel();
        if self.chunks.first.is_none() {
            self.chunks.first = Some(receiver);
        } else {
            self.chunks.rest.push_back(receiver);
        }
        responder
    }

    /// Ignores the outcomes. The operations are still executed.
    pub fn forget(self) {}

    /// Returns a submission that resolves when its `Completion` is given the outcomes, for work that must happen
    /// between a commit and its confirmation.
    pub fn pending() -> (Completion, Self) {
        let mut submitted = Self::empty();
        (Completion(submitted.add_chunk()), submitted)
    }
}

/// See [`Submitted::pending`]. If it is dropped, the outcome is unknown.
pub struct Completion(oneshot::Sender<SubmitResult>);

impl Completion {
    pub fn complete(self, result: Result<Vec<Outcome>, Unavailable>) {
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
