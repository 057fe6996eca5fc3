//! Sends the messages of one source to the target, and decides whose fault a failure is.
//!
//! A failure counts against a message only if the message was sent alone and the error is about that message. A failed
//! batch is halved until that is the case. Any other failure is an outage: the circuit breaker opens and the messages
//! wait.
//!
//! With `on_unclear_error: look_ahead`, an ambiguous failure counts too if the target accepts other messages. If the
//! order lets no other message go first, a [`Lookahead`] supplies that evidence.

mod rejected;

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_runtime::Backoff;
use tokio::sync::watch;

use super::backlog::Backlog;
use super::blame::{Evidence, Stall};
use super::breaker::{Breaker, OUTAGE_BACKOFF};
use super::job::{Job, Payload, RetryRule};
use super::lookahead::{self, Lookahead};
use super::outputs;
use super::skip::SKIPPED;
use super::state::State;
use super::turns::Turns;
use crate::binding::{OnUnclearError, Order};
use crate::middleware::Chain;
use crate::runtime::{self, Instant};
use crate::source::OnError;
use crate::transform::Transform;
use crate::{BatchOutcome, Batching, Failure, FailureClass, Response};

/// The backoff for a message that the target has rejected, unless the rule of its queue has one.
pub(super) const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// How the messages of a source are sent.
pub(super) struct Schedule {
    pub(super) order: Order,
    /// Maximum number of requests in flight. A batch is one request.
    pub(super) concurrency: usize,
    pub(super) batching: Batching,
    /// Whether a message for which the target was unavailable is retried before any later one, whatever `order` allows.
    /// After an ambiguous failure, later ones still go first if `concurrency` allows it: only they can show whose fault
    /// it is.
    pub(super) resumes_in_order: bool,
    pub(super) transform: Option<Arc<Transform>>,
    /// Whether the order of the messages depends only on the order in which concurrent calls of the target start.
    pub(super) calls_in_order: bool,
    pub(super) on_unclear_error: OnUnclearError,
}

/// The batches that the target gets from a source.
#[derive(Clone, Copy)]
pub(super) struct Batches {
    pub(super) size: Batching,
    /// Whether their messages succeed or fail independently.
    pub(super) are_unordered: bool,
}

/// The end of a message's attempts.
pub(super) enum Verdict {
    Confirmed(Response),
    /// It must be dead-lettered or skipped.
    GivenUp(Failure),
    /// It goes back to its source, as `on_error: requeue` specifies.
    Returned(Failure),
}

pub(super) struct Scheduler<P> {
    binding: Arc<str>,
    chain: Arc<Chain>,
    state: Arc<State>,
    concurrency: usize,
    resumes_in_order: bool,
    batches: Batches,
    transform: Option<Arc<Transform>>,
    /// For the attempts with a transform, if they must call the target in order.
    turns: Option<Turns>,
    pub(super) backlog: Backlog<P>,
    breaker: Breaker,
    in_flight: FuturesUnordered<BoxFuture<'static, Attempt<P>>>,
    /// The messages that the source must now settle.
    pub(super) verdicts: Vec<(Job<P>, Verdict)>,
    next_position: u64,
    next_request: u64,
    on_unclear_error: OnUnclearError,
    evidence: Evidence,
    pub(super) may_look_ahead: bool,
    lookahead: Lookahead,
    last_request_was_retry: bool,
    wake_at: Option<Instant>,
    /// Changes when an operator skips a message.
    skipped: watch::Receiver<()>,
}

/// A finished request.
struct Attempt<P> {
    number: u64,
    jobs: Vec<Job<P>>,
    outcome: BatchOutcome,
    /// Whether the target has confirmed a message. One that a transform drops is confirmed without it.
    is_accepted: bool,
    /// Whether anything may have taken effect at the target, even if the request failed.
    may_have_written: bool,
}

impl<P: Payload> Scheduler<P> {
    pub(super) fn new(binding: &Arc<str>, chain: &Arc<Chain>, state: &Arc<State>, schedule: Schedule) -> Self {
        Self {
            binding: Arc::clone(binding),
            chain: Arc::clone(chain),
            state: Arc::clone(state),
            concurrency: schedule.concurrency,
            resumes_in_order: schedule.resumes_in_order,
            batches: Batches { size: schedule.batching, are_unordered: chain.has_unordered_batches(&schedule.order) },
            transform: schedule.transform,
            turns: schedule.calls_in_order.then(Turns::default),
            backlog: Backlog::new(schedule.order, schedule.batching),
            breaker: Breaker::new(Arc::clone(binding), Arc::clone(chain.target()), Arc::clone(state)),
            in_flight: FuturesUnordered::new(),
            verdicts: Vec::new(),
            next_position: 0,
            next_request: 0,
            on_unclear_error: schedule.on_unclear_error,
            evidence: Evidence::default(),
            may_look_ahead: schedule.on_unclear_error == OnUnclearError::LookAhead,
            lookahead: Lookahead::default(),
            last_request_was_retry: false,
            wake_at: None,
            skipped: state.skips.subscribe(),
        }
    }

    /// Adds a message behind all others.
    pub(super) fn push(&mut self, payload: P, rule: RetryRule) {
        self.push_with_priority(payload, rule, 0);
    }

    /// Adds a message behind all others of the same or a higher priority.
    pub(super) fn push_with_priority(&mut self, payload: P, rule: RetryRule, priority: u8) {
        self.backlog.insert(Job { priority, ..Job::new(payload, rule, self.next_position) });
        self.next_position += 1;
    }

    /// Returns whether no request is in flight, and the circuit breaker lets none start.
    pub(super) fn is_waiting_for_target(&self) -> bool {
        self.in_flight.is_empty() && self.breaker.capacity(1) == 0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether another request could start if there were a message for it.
    pub(super) fn has_capacity(&self) -> bool {
        let capacity = self.breaker.capacity(self.concurrency) + usize::from(self.bypasses_breaker());
        !self.lookahead.is_active() && self.in_flight.len() < capacity.min(self.concurrency)
    }

    /// Returns whether one request may exceed the limit of the circuit breaker, if its messages are not held. Held ones
    /// can fail for days, and each failure would otherwise delay all other keys by a backoff.
    fn bypasses_breaker(&self) -> bool {
        self.waits()
            && self.breaker.limits_on_suspicion()
            && self.in_flight.len() >= self.breaker.capacity(self.concurrency)
    }

    /// Starts as many requests as the order, the concurrency and the circuit breaker allow. Returns whether a batch is
    /// among them. They are sent once [`advance`](Self::advance) is called.
    pub(super) fn start_requests(&mut self) -> bool {
        self.wake_at = None;
        self.continue_lookahead();

        let now = Instant::now();
        let mut has_batch = false;
        while self.has_capacity() {
            let Some(mut jobs) = self.next_batch(now) else {
                // A retry that is due must still wait for the circuit breaker.
                if !self.bypasses_breaker() {
                    self.wake_at = self.backlog.next_deadline(now);
                }
                break;
            };
            for withdrawn in jobs.extract_if(.., |job| job.payload.is_withdrawn()) {
                self.backlog.release(&withdrawn);
            }
            has_batch |= jobs.len() > 1;
            if let [job] = jobs.as_mut_slice()
                && let Some(early) = job.early_confirmation.take_if(|early| !early.is_overwritten)
            {
                self.confirm_without_request(jobs, early.response);
            } else if !jobs.is_empty() {
                self.start_request(jobs);
            }
        }
        has_batch
    }

    fn start_request(&mut self, mut jobs: Vec<Job<P>>) {
        let chain = Arc::clone(&self.chain);
        let batches = self.batches;
        let transform = self.transform.clone().map(|transform| {
            let turn = OptionFuture::from(self.turns.as_mut().map(Turns::next));
            (transform, Arc::clone(&self.binding), turn)
        });
        let number = self.next_request;
        self.next_request += 1;

        self.in_flight.push(Box::pin(async move {
            let started_at = Instant::now();
            let parts_done = jobs.first().map(Job::parts_done);

            let (outcome, is_accepted) = match transform {
                Some((transform, binding, turn)) => {
                    let turn = turn.await;
                    outputs::Attempt::new(&chain, batches, &mut jobs, turn).run(&binding, &transform).boxed().await
                }
                None => {
                    let outcome = send(&chain, batches, &mut jobs).await;
                    let is_accepted = !outcome.confirmed.is_empty();
                    (outcome, is_accepted)
                }
            };

            let is_unknown = |failure| lookahead::is_outcome_unknown(failure, started_at.elapsed());
            let may_have_written = is_accepted
                || jobs.len() > 1
                || jobs.first().map(Job::parts_done) != parts_done
                || outcome.failure.as_ref().is_some_and(is_unknown);
            Attempt { number, jobs, outcome, is_accepted, may_have_written }
        }));
    }

    /// Confirms a message in its turn with the response that it got in a lookahead. That says nothing about the target now.
    fn confirm_without_request(&mut self, jobs: Vec<Job<P>>, response: Response) {
        let outcome = BatchOutcome::confirmed(vec![response]);
        let attempt = Attempt { number: self.next_request, jobs, outcome, is_accepted: false, may_have_written: false };
        self.in_flight.push(ready(attempt).boxed());
    }

    /// Takes the messages that are not in flight, because the binding is stopping or its queue is paused.
    pub(super) fn take_unstarted(&mut self) -> Vec<Job<P>> {
        self.wake_at = None;
        // The message in flight would otherwise come first, and be confirmed before those that it has overtaken.
        if self.lookahead.is_active() && !self.is_idle() {
            return Vec::new();
        }

        self.lookahead.cancel();
        self.backlog.take_all()
    }

    /// Takes the place of [`start_requests`](Self::start_requests) while no request may start.
    pub(super) fn defer_requests(&mut self, until: Instant) {
        self.wake_at = Some(until);
    }

    /// Stops reporting the failed ones among messages that went back to their queue, because they may never return.
    pub(super) fn forget_released(&self, jobs: &[Job<P>]) {
        for job in jobs.iter().filter(|job| job.has_failed()) {
            self.state.skips.forget(job.fingerprint());
        }
        if let Some(job) = jobs.iter().rfind(|job| job.failures > 0)
            && self.breaker.is_closed()
            && self.backlog.backing_off().messages == 0
        {
            let id = &job.payload.message().id;
            self.state.set_target_healthy(format!("returned the last rejected message (id {id}) to its queue"));
        }
        self.end_idle_outage();
    }

    /// Stops reporting an outage once the target passes its probe, if no message is left that could show more.
    fn end_idle_outage(&self) {
        if self.breaker.has_just_responded() && self.backlog.is_empty() && self.in_flight.is_empty() {
            self.state.set_target_healthy("the last request failed, but the target responds again".to_owned());
        }
    }

    /// Retries take turns with new messages, and an open breaker is tested with a new one. Otherwise messages that keep
    /// failing, such as those for one unavailable partition, would hold up all others.
    fn next_batch(&mut self, now: Instant) -> Option<Vec<Job<P>>> {
        let is_next_held = || self.backlog.unblocked().next().is_some_and(|job| job.hold.is_some());
        if self.bypasses_breaker() {
            return if is_next_held() { None } else { self.backlog.take_waiting(now) };
        }

        // A held message is no new one, and may depend on an earlier one that is backing off.
        let takes_turns = self.breaker.is_closed() || is_next_held();
        let prefers_retry = takes_turns && !self.last_request_was_retry;

        if !prefers_retry && let Some(jobs) = self.backlog.take_waiting(now) {
            self.last_request_was_retry = false;
            return Some(jobs);
        }
        let retry = self.backlog.take_retry(now);
        self.last_request_was_retry = retry.is_some();
        retry.or_else(|| if prefers_retry { self.backlog.take_waiting(now) } else { None })
    }

    /// Waits until there may be new verdicts, or new requests may start. Cancel safe.
    pub(super) async fn advance(&mut self) {
        let wake_at = self.wake_at;
        let deadline = async {
            match wake_at {
                Some(wake_at) => runtime::sleep_until(wake_at).await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            Some(attempt) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                self.finish(attempt);
                // Collect the other finished requests, so that their messages are settled together.
                while let Some(Some(attempt)) = self.in_flight.next().now_or_never() {
                    self.finish(attempt);
                }
            }
            Ok(()) = self.skipped.changed() => {}
            () = self.breaker.half_opened() => self.end_idle_outage(),
            () = deadline => {}
        }
        for mark in self.state.skips.marks() {
            if let Some(job) = self.backlog.take_one(|job| job.has_failed() && job.fingerprint() == mark) {
                let failure = self.state.skips.forget(mark);
                self.give_up_skipped(job, failure.unwrap_or_else(|| Failure::retryable(SKIPPED)));
            }
        }
    }

    /// Dead-letters a message that an operator has skipped, whatever `on_error` says.
    fn give_up_skipped(&mut self, mut job: Job<P>, failure: Failure) {
        self.lookahead.forget_outage();
        job.rule.on_error = OnError::DeadLetter;
        self.report_given_up(&job, &failure);
        self.verdicts.push((job, Verdict::GivenUp(failure)));
    }

    fn finish(&mut self, Attempt { number, jobs, outcome, is_accepted, may_have_written }: Attempt<P>) {
        let is_alone = jobs.len() == 1;
        if may_have_written {
            self.lookahead.record_write(&jobs, is_accepted, &mut self.backlog);
        }
        if is_accepted {
            self.state.record_acceptance();
            self.record_working_target(number);
        }
        if self.lookahead.is_active() {
            return self.finish_in_lookahead(number, jobs, outcome, is_accepted);
        }

        if !self.state.skips.is_empty() {
            for job in jobs.iter().take(outcome.confirmed.len()) {
                self.state.skips.forget(job.fingerprint());
            }
        }
        let mut jobs = jobs.into_iter();
        for (response, job) in outcome.confirmed.into_iter().zip(&mut jobs) {
            self.conclude(job, Verdict::Confirmed(response));
        }
        let jobs: Vec<Job<P>> = jobs.collect();
        let Some(failure) = outcome.failure else {
            self.backlog.put_back(jobs);
            return self.end_idle_outage();
        };

        let failure = self.reclassify(failure);
        if is_alone {
            jobs.into_iter().for_each(|job| self.fail_alone(job, failure.clone()));
        } else {
            self.fail_batch(jobs, &failure, outcome.blames_first);
        }
    }

    /// A command or query times out if its responder is down, so a binding that waits must not count that. It also
    /// treats a partial outage as ambiguous, in order to find the affected messages and hold only those.
    fn reclassify(&self, failure: Failure) -> Failure {
        let is_counted_timeout = failure.is_timeout() && failure.class() == FailureClass::Retryable;

        if self.waits() && (is_counted_timeout || failure.is_partial()) { Failure::ambiguous(failure) } else { failure }
    }

    fn waits(&self) -> bool {
        self.on_unclear_error == OnUnclearError::Wait
    }

    fn fail_alone(&mut self, mut job: Job<P>, failure: Failure) {
        let is_blamed = failure.class() != FailureClass::Unavailable || failure.is_ambiguous() && self.judge(&mut job);
        if !is_blamed && !self.state.skips.covers(&failure) {
            return self.stall(vec![job], &failure);
        }

        self.breaker.record_rejection();
        if let Some(reason) = self.state.skips.claim(job.fingerprint(), &failure) {
            job.failures = job.failures.saturating_add(1);
            self.backlog.release(&job);
            self.give_up_skipped(job, reason);
        } else if is_blamed {
            self.reject(job, failure);
        } else {
            self.stall(vec![job], &failure);
        }
    }

    fn fail_batch(&mut self, mut jobs: Vec<Job<P>>, failure: &Failure, blames_first: bool) {
        if failure.class() == FailureClass::Unavailable && !self.state.skips.covers(failure) {
            return self.stall(jobs, failure);
        }

        self.breaker.record_rejection();
        if blames_first {
            jobs.iter_mut().take(1).for_each(|job| job.max_batch = 1);
            self.backlog.put_back(jobs);
        } else {
            self.split(jobs);
        }
    }

    fn record_working_target(&mut self, request: u64) {
        self.lookahead.forget_outage();
        self.evidence.record_confirmation(request);
        self.breaker.record_success();
        if self.breaker.is_closed() {
            self.state.set_target_healthy(String::new());
        }
    }

    /// Decides whether an ambiguous failure counts against its message.
    fn judge(&self, job: &mut Job<P>) -> bool {
        if self.waits() || !self.evidence.blames(job.suspect_since) {
            return false;
        }
        if self.may_look_ahead && lookahead::needs_recheck(job, &self.backlog) {
            let since = job.recheck_since.get_or_insert(self.next_request);
            return self.evidence.has_confirmation_since(*since);
        }

        // A new outage cannot be ruled out, so dropping the message could lose a good one.
        let is_uncertain = job.is_last_attempt() && !self.evidence.has_confirmation_since(job.blamed_since);
        if is_uncertain && job.rule.on_error == OnError::Skip {
            job.rule.on_error = OnError::DeadLetter;
        }

        job.blamed_since = self.next_request;
        true
    }

    fn conclude(&mut self, job: Job<P>, verdict: Verdict) {
        self.backlog.release(&job);
        self.verdicts.push((job, verdict));
    }

    /// Sends the messages of a failed batch again in two halves.
    fn split(&mut self, mut jobs: Vec<Job<P>>) {
        let half = jobs.len().div_ceil(2);
        jobs.iter_mut().for_each(|job| job.max_batch = job.max_batch.min(half));
        self.backlog.put_back(jobs);
    }

    /// Holds messages for which the target was unavailable.
    fn stall(&mut self, mut jobs: Vec<Job<P>>, failure: &Failure) {
        let is_ambiguous = failure.is_ambiguous();
        let is_trial = self.breaker.is_half_open();
        let was_reachable = self.breaker.has_just_responded();
        let stall = Stall { is_ambiguous, is_trial, next_request: self.next_request };
        self.breaker.record_outage(failure);
        // A binding that waits offers only its held messages for a skip.
        if !self.waits()
            && let Some(first) = jobs.first()
        {
            self.state.skips.set_blocker(first.to_blocker(failure));
        }
        match jobs.as_mut_slice() {
            [job] => job.suspect_since = Some(self.evidence.record_stall(job.suspect_since, &stall)),
            _ => drop(self.evidence.record_stall(None, &Stall { is_trial: false, ..stall })),
        }
        jobs.iter_mut().for_each(|job| job.stalls = job.stalls.saturating_add(1));

        if self.waits() {
            self.hold_first(&mut jobs, failure);
        } else if is_ambiguous && let [job] = jobs.as_mut_slice() {
            job.ambiguous_failures = job.ambiguous_failures.saturating_add(1);
            job.failing_since.get_or_insert_with(Instant::now);
            // A target that fails its probe is down, which needs no further evidence.
            if was_reachable && self.needs_lookahead(job) {
                return self.lookahead.start(jobs.remove(0), &mut self.backlog);
            }
        }

        if failure.is_ambiguous() && jobs.len() > 1 {
            self.split(jobs);
        } else if self.resumes_in_order && (self.concurrency == 1 || !is_ambiguous) {
            self.backlog.put_back(jobs);
        } else {
            let stalls = jobs.first().map_or(1, |job| job.stalls);
            self.backlog.back_off(jobs, Instant::now() + OUTAGE_BACKOFF.delay_after(stalls));
        }
    }

    /// Shows operators the first of these stalled messages, unless their batch must be halved to find the one that fails.
    fn hold_first(&self, jobs: &mut [Job<P>], failure: &Failure) {
        let Some((job, others)) = jobs.split_first_mut() else { return };
        if !lookahead::is_outage(failure) {
            if !others.is_empty() {
                return;
            }
            job.max_batch = 1;
        }

        let blocker = job.to_blocker(failure);
        let hold = job.hold.get_or_insert_with(|| self.state.held.new_hold());
        hold.record(&self.binding, blocker);
    }

    /// Returns whether the messages behind one that has just failed are tried now.
    fn needs_lookahead(&self, job: &Job<P>) -> bool {
        if !self.may_look_ahead || !self.is_idle() {
            return false;
        }
        // Messages that may go first anyway show whose fault it is.
        if self.concurrency > 1 && self.backlog.unblocked().next().is_some() {
            return false;
        }

        self.lookahead.is_due(job, &self.backlog)
    }

    /// Sends the next message of a lookahead, although the circuit breaker is open.
    fn continue_lookahead(&mut self) {
        while self.lookahead.is_active() && self.is_idle() {
            if let Some(job) = self.lookahead.take_next(&mut self.backlog)
                && !job.payload.is_withdrawn()
            {
                self.start_request(vec![job]);
            }
        }
    }

    /// Handles the outcome of a message that was sent before its turn.
    fn finish_in_lookahead(&mut self, number: u64, mut jobs: Vec<Job<P>>, outcome: BatchOutcome, is_accepted: bool) {
        let Some(job) = jobs.pop() else { return };

        match outcome.into_single() {
            Ok(response) if is_accepted => self.lookahead.record_success(job, response, &mut self.backlog),
            // A message that the transform drops has no order to keep.
            Ok(response) => self.verdicts.push((job, Verdict::Confirmed(response))),
            Err(failure) => {
                if failure.class() == FailureClass::Unavailable {
                    self.evidence.record_failed_lookahead();
                } else if lookahead::is_recognized(&job, &failure) {
                    self.record_working_target(number);
                }
                if lookahead::is_outage(&failure) {
                    self.breaker.record_outage(&failure);
                }
                self.lookahead.record_failure(job, &failure, &mut self.backlog);
            }
        }
    }
}

/// Sends messages that have no transform.
async fn send<P: Payload>(chain: &Chain, batches: Batches, jobs: &mut Vec<Job<P>>) -> BatchOutcome {
    if let [job] = jobs.as_mut_slice() {
        match job.payload.request() {
            Ok(request) => chain.resume(request, &mut job.progress).await.into(),
            Err(failure) => BatchOutcome::failed(failure),
        }
    } else {
        let requests: Result<Vec<_>, _> = jobs.iter().map(|job| job.payload.request()).collect();
        match requests {
            Ok(requests) if batches.are_unordered => {
                let results = chain.execute_unordered(requests).await;
                let is_accepted = results.iter().any(Result::is_ok);
                confirmed_first(jobs, results, is_accepted)
            }
            Ok(requests) => chain.execute_batch(requests).await,
            Err(failure) => BatchOutcome::failed(failure),
        }
    }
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
