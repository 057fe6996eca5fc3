//! Decides how long messages wait after a failure that is not their fault, and which others wait with them.

use std::collections::BTreeSet;

use super::Scheduler;
use crate::engine::breaker::OUTAGE_BACKOFF;
use crate::engine::job::{Job, Payload};
use crate::engine::waits::WaitGroup;
use crate::runtime::Instant;
use crate::{Failure, FailureClass};

impl<P: Payload> Scheduler<P> {
    /// Holds messages for which the target was unavailable.
    pub(super) fn stall(&mut self, mut jobs: Vec<Job<P>>, failure: &Failure) {
        jobs.iter_mut().for_each(|job| job.stalls = job.stalls.saturating_add(1));
        self.hold_first(&mut jobs, failure);

        let Some(first) = jobs.first() else { return };
        let retry_at = Instant::now() + OUTAGE_BACKOFF.delay_after(first.stalls);
        if let Some(delay) = failure.retry_after() {
            let cause = first.fingerprint();
            let end = self.state.waits.begin(first.wait_group.clone(), cause, delay, self.concurrency == 1);
            if first.shares_wait {
                first.payload.share_wait(cause, &first.wait_group, end - Instant::now());
            }
            if first.wait_group != WaitGroup::All {
                return self.wait_without_outage(jobs, failure, end.max(retry_at));
            }
        }

        let is_ambiguous = failure.is_ambiguous();
        self.breaker.record_outage(failure);
        if is_ambiguous && jobs.len() > 1 {
            self.split(jobs);
        } else if self.resumes_in_order && (self.concurrency == 1 || !is_ambiguous) {
            self.backlog.put_back(jobs);
        } else {
            self.backlog.back_off(jobs, retry_at);
        }
    }

    /// Ends the waits that the messages with these fingerprints have caused, because their queue has ended them.
    pub(in crate::engine) fn end_waits(&mut self, causes: &BTreeSet<u64>) {
        if causes.is_empty() {
            return;
        }

        causes.iter().for_each(|cause| self.state.waits.end(*cause));
        self.backlog.resume_matching(|job| job.has_failed() && causes.contains(&job.fingerprint()));
    }

    /// Postpones messages for which the target has asked for a wait. It is available for the others.
    fn wait_without_outage(&mut self, jobs: Vec<Job<P>>, failure: &Failure, end: Instant) {
        self.state.waits.log(&self.binding, failure);
        self.breaker.record_rejection();
        if self.breaker.is_closed() {
            self.state.set_target_healthy(String::new());
        }

        self.backlog.postpone(jobs, end);
    }

    /// Shows operators the first of these stalled messages, unless their batch must be halved to find the one that fails.
    fn hold_first(&self, jobs: &mut [Job<P>], failure: &Failure) {
        let Some((job, others)) = jobs.split_first_mut() else { return };
        if failure.class() != FailureClass::Unavailable || failure.is_ambiguous() {
            if !others.is_empty() {
                return;
            }
            job.max_batch = 1;
        }

        let blocker = job.to_blocker(failure);
        let hold = job.hold.get_or_insert_with(|| self.state.held.new_hold());
        hold.record(&self.binding, blocker);
    }
}
