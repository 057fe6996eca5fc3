//! The batches of a source, and what the results of an unordered one mean for its messages.

use super::job::Job;
use crate::{BatchOutcome, Batching, Failure, FailureClass, Response};

/// The batches that the target gets from a source.
#[derive(Clone, Copy)]
pub(super) struct Batches {
    pub(super) size: Batching,
    /// Whether their messages succeed or fail independently.
    pub(super) are_unordered: bool,
}

/// Moves the failed messages of an unordered batch to its end, so that no confirmed one is sent again.
pub(super) fn confirmed_first<P>(
    jobs: &mut Vec<Job<P>>,
    results: Vec<Result<Response, Failure>>,
    accepts_others: bool,
) -> BatchOutcome {
    let mut outcome = BatchOutcome::confirmed(Vec::with_capacity(jobs.len()));
    let mut results = results.into_iter();
    let has_failed = |job: &mut Job<P>| match results.next() {
        Some(Ok(response)) => {
            outcome.confirmed.push(response);
            false
        }
        Some(Err(failure)) if failure.class() == FailureClass::Unavailable => {
            outcome.failure = Some(failure);
            true
        }
        Some(Err(failure)) => {
            job.max_batch = 1;
            // The rejected messages are retried one after another, which must not look like a run of rejections.
            job.is_at_fault |= accepts_others;
            outcome.blames_first = true;
            outcome.failure.get_or_insert(failure);
            true
        }
        None => true,
    };
    let failed: Vec<Job<P>> = jobs.extract_if(.., has_failed).collect();
    jobs.extend(failed);
    outcome
}
