//! Decides what happens to a message that the target has rejected: it is retried, returned, given up or held.

use super::{RETRY_BACKOFF, Scheduler, Verdict};
use crate::engine::job::{Job, Payload};
use crate::engine::rejections::{REJECTIONS_OF_A_FAULT, Rejection};
use crate::runtime::Instant;
use crate::source::OnError;
use crate::{Failure, FailureClass};

impl<P: Payload> Scheduler<P> {
    pub(super) fn reject(&mut self, mut job: Job<P>, failure: Failure) {
        let fingerprint = job.fingerprint();
        let rejection = Rejection {
            fingerprint: Some(fingerprint),
            is_final: false,
            is_expected: job.is_at_fault,
            failure: &failure,
        };

        job.is_at_fault |= !self.state.doubts_rejection(fingerprint);
        if !job.is_at_fault {
            let context = format!("more than {REJECTIONS_OF_A_FAULT} messages in a row were rejected");
            self.stall(vec![job], &failure.clone().with_context(context));
            return self.state.record_rejection(&rejection);
        }

        job.hold = None;
        job.failures = job.failures.saturating_add(1);
        let is_final = failure.class() == FailureClass::Permanent || job.is_limit(job.attempts());
        if is_final && matches!(job.rule.on_error, OnError::Skip | OnError::DeadLetter) {
            self.give_up(job, failure.clone());
            return self.state.record_rejection(&Rejection { is_final, ..rejection });
        }

        if is_final {
            tracing::warn!(
                binding = &*self.binding,
                id = job.payload.message().id,
                failure = %failure.one_line(),
                "target keeps rejecting the message; retrying with backoff"
            );
        }
        self.retry(job, &failure);
        self.state.record_rejection(&rejection);
    }

    fn give_up(&mut self, job: Job<P>, failure: Failure) {
        if self.breaker.is_closed() {
            self.report_given_up(&job, &failure);
        }

        self.conclude(job, Verdict::GivenUp(failure));
    }

    pub(super) fn report_given_up(&self, job: &Job<P>, failure: &Failure) {
        let id = &job.payload.message().id;
        self.state.set_target_healthy(format!("gave up on the last message (id {id}): {failure}"));
    }

    /// Returns the message to its source, or keeps it until its backoff has passed.
    fn retry(&mut self, job: Job<P>, failure: &Failure) {
        let queue_rule = job.payload.queue_rule(job.attempts());
        let is_returned = job.rule.on_error == OnError::Requeue;

        // The queue removes a message that is returned at its limit, and then nothing waits.
        let is_removed = is_returned && queue_rule.max_receive_count.is_some_and(|limit| job.attempts() >= limit);
        if is_removed && self.breaker.is_closed() {
            self.report_given_up(&job, failure);
        } else {
            let id = &job.payload.message().id;
            self.state.set_target_failure(format!("the target rejected a message (id {id}): {failure}"));
        }
        self.state.skips.set_blocker(job.to_blocker(failure));

        if is_returned {
            return self.conclude(job, Verdict::Returned(failure.clone()));
        }
        let backoff = queue_rule.backoff.unwrap_or_else(|| RETRY_BACKOFF.delay_after(job.failures));
        self.backlog.back_off(vec![job], Instant::now() + backoff);
    }
}
