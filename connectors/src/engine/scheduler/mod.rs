//! Sends the messages of one source to the target, and decides whose fault a failure is.
//!
//! A failure counts against a message only if the message was sent alone and the error is about that message. A failed
//! batch is halved until that is the case. Any other failure is an outage: the circuit breaker opens and the messages
//! wait. That includes an ambiguous failure, whatever the target does with other messages: an outage can be partial.
//!
//! A request starts only when it can call the target at once. Until then its messages stay in the backlog, where a pause,
//! a purge or a `Retry-After` still reaches them.

mod rejected;
mod stalled;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kubemq_runtime::Backoff;
use tokio::sync::watch;

use super::backlog::Backlog;
use super::batches::{Batches, confirmed_first};
use super::breaker::Breaker;
use super::call::Caller;
use super::job::{Job, Payload, RetryRule};
use super::outputs;
use super::skip::{SKIPPED, SkipOutcome};
use super::state::State;
use super::turns::Turns;
use super::waits::WaitGroup;
use crate::binding::Order;
use crate::broker::HeldMessage;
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
    /// After an ambiguous failure, later ones still go first if `concurrency` allows it, because it may affect only
    /// this message.
    pub(super) resumes_in_order: bool,
    pub(super) transform: Option<Arc<Transform>>,
    /// Whether the order of the messages depends only on the order in which concurrent calls of the target start.
    pub(super) calls_in_order: bool,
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
    order: Arc<Order>,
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
    last_request_was_retry: bool,
    wake_at: Option<Instant>,
    /// Changes when an operator skips a message.
    skipped: watch::Receiver<()>,
    /// Changes when a wait ends early, which may be that of another source's message.
    wait_ended: watch::Receiver<()>,
    rate_slot: RateSlot,
}

/// What the scheduler knows about the next slot of the rate limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RateSlot {
    Unknown,
    /// Only the rate limit keeps another request from starting.
    Awaited,
    Free,
}

/// A finished request.
struct Attempt<P> {
    jobs: Vec<Job<P>>,
    outcome: BatchOutcome,
    /// Whether the target has confirmed a message. One that a transform drops is confirmed without it.
    is_accepted: bool,
}

impl<P: Payload> Scheduler<P> {
    pub(super) fn new(binding: &Arc<str>, chain: &Arc<Chain>, state: &Arc<State>, schedule: Schedule) -> Self {
        Self {
            binding: Arc::clone(binding),
            chain: Arc::clone(chain),
            state: Arc::clone(state),
            order: Arc::new(schedule.order.clone()),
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
            last_request_was_retry: false,
            wake_at: None,
            skipped: state.skips.subscribe(),
            wait_ended: state.waits.subscribe(),
            rate_slot: RateSlot::Unknown,
        }
    }

    /// Adds a message behind all others, and returns its position.
    pub(super) fn push(&mut self, payload: P, rule: RetryRule) -> u64 {
        let position = self.next_position;
        self.push_with_priority(payload, rule, 0);
        position
    }

    /// Adds a message behind all others of the same or a higher priority.
    pub(super) fn push_with_priority(&mut self, payload: P, rule: RetryRule, priority: u8) {
        self.backlog.insert(Job { priority, ..Job::new(payload, rule, self.next_position) });
        self.next_position += 1;
    }

    /// Returns whether no request is in flight, and the target is down or has asked for a wait.
    pub(super) fn is_waiting_for_target(&self) -> bool {
        self.in_flight.is_empty()
            && (self.breaker.capacity(1) == 0 || self.backlog.has_postponed() || self.state.waits.covers_all())
    }

    /// Returns whether the target is unavailable, or a message waits for its retry.
    pub(super) fn is_retrying(&self) -> bool {
        !self.breaker.is_closed() || self.backlog.retries().next().is_some() || self.state.waits.covers_all()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns how many more requests could start as far as the concurrency and the target allow.
    pub(super) fn free_requests(&self) -> usize {
        if !self.has_capacity() || self.state.waits.covers_all() {
            return 0;
        }

        self.breaker.capacity(self.concurrency).saturating_sub(self.in_flight.len()).max(1)
    }

    /// Returns whether another request could start if there were a message for it.
    fn has_capacity(&self) -> bool {
        // With one request at a time, no message overtakes another.
        if self.concurrency == 1 && self.backlog.has_postponed() {
            return false;
        }

        let capacity = self.breaker.capacity(self.concurrency) + usize::from(self.bypasses_breaker());
        self.in_flight.len() < capacity.min(self.concurrency)
    }

    /// Returns whether one request may exceed the limit of the circuit breaker, if its messages are not held. Held ones
    /// can fail for days, and each failure would otherwise delay all other keys by a backoff.
    fn bypasses_breaker(&self) -> bool {
        self.breaker.limits_on_suspicion() && self.in_flight.len() >= self.breaker.capacity(self.concurrency)
    }

    /// Starts as many requests as the order, the concurrency, the rate limit and the target allow. Returns whether a batch
    /// is among them. They are sent once [`advance`](Self::advance) is called.
    pub(super) fn start_requests(&mut self) -> bool {
        let now = Instant::now();
        let is_limited = self.chain.rate().is_limited();
        let mut has_slot = std::mem::replace(&mut self.rate_slot, RateSlot::Unknown) == RateSlot::Free;

        self.wake_at = self.state.waits.end_of(&WaitGroup::All);
        if self.wake_at.is_some() {
            return false;
        }
        self.backlog.resume_due(now);

        let mut has_batch = false;
        while self.has_capacity() {
            if is_limited && !has_slot {
                self.rate_slot = RateSlot::Awaited;
                break;
            }
            let Some(jobs) = self.next_batch(now) else {
                // A retry that is due must still wait for the circuit breaker.
                if !self.bypasses_breaker() {
                    self.wake_at = self.backlog.next_deadline(now);
                }
                break;
            };
            let Some(jobs) = self.keep_sendable(jobs) else { continue };

            has_batch |= jobs.len() > 1;
            has_slot = false;
            self.start_request(jobs);
        }

        self.wake_at = self.wake_at.into_iter().chain(self.backlog.next_resumption()).min();
        has_batch
    }

    /// Drops the withdrawn messages of a batch, and postpones it if a wait is known to cover it. Returns what is left.
    fn keep_sendable(&mut self, mut jobs: Vec<Job<P>>) -> Option<Vec<Job<P>>> {
        for withdrawn in jobs.extract_if(.., |job| job.payload.is_withdrawn()) {
            self.backlog.release(&withdrawn);
        }

        let Some(end) = self.state.waits.end_of(&jobs.first()?.wait_group) else { return Some(jobs) };
        self.backlog.postpone(jobs, end);
        None
    }

    fn start_request(&mut self, mut jobs: Vec<Job<P>>) {
        let chain = Arc::clone(&self.chain);
        let state = Arc::clone(&self.state);
        let order = Arc::clone(&self.order);
        let batches = self.batches;
        let transform = self.transform.clone().map(|transform| {
            let turn = OptionFuture::from(self.turns.as_mut().map(Turns::next));
            (transform, Arc::clone(&self.binding), turn)
        });

        self.in_flight.push(Box::pin(async move {
            if let Some(delay) = take_retry_turns(&mut jobs).await {
                let outcome = BatchOutcome::failed(Failure::deferred("the queue's rate limit is reached", delay));
                return Attempt { jobs, outcome, is_accepted: false };
            }

            let caller = Caller { chain: &chain, waits: &state.waits, order: &order };
            let (outcome, is_accepted) = match transform {
                Some((transform, binding, turn)) => {
                    let turn = turn.await;
                    outputs::Attempt::new(caller, batches, &mut jobs, turn).run(&binding, &transform).boxed().await
                }
                None => {
                    let outcome = send(caller, batches, &mut jobs).await;
                    let is_accepted = !outcome.confirmed.is_empty();
                    (outcome, is_accepted)
                }
            };

            Attempt { jobs, outcome, is_accepted }
        }));
    }

    /// Takes the messages that are not in flight, because the binding is stopping or its queue is paused.
    pub(super) fn take_unstarted(&mut self) -> Vec<Job<P>> {
        self.wake_at = None;
        self.backlog.take_matching(|_| true)
    }

    /// Gives up on a message that is backing off, or else on the first that waits. Returns whether there was one.
    pub(super) fn give_up_oldest(&mut self, reason: &str) -> bool {
        let Some(job) = self.backlog.take_one(|_| true) else { return false };
        if job.has_failed() {
            self.state.skips.forget(job.fingerprint(), SkipOutcome::Skipped);
        }

        self.verdicts.push((job, Verdict::GivenUp(Failure::unavailable(reason))));
        true
    }

    /// Takes the place of [`start_requests`](Self::start_requests) while no request may start.
    pub(super) fn defer_requests(&mut self, until: Instant) {
        self.wake_at = Some(until);
    }

    /// Stops reporting the failed ones among messages that went back to their queue, because they may never return.
    pub(super) fn forget_released(&self, jobs: &[Job<P>]) {
        for job in jobs.iter().filter(|job| job.has_failed()) {
            self.state.skips.forget(job.fingerprint(), SkipOutcome::Canceled);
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
            Ok(()) = self.wait_ended.changed() => {
                // Those that another wait covers are postponed again.
                self.backlog.resume_matching(|job| job.wait_group != WaitGroup::Message);
            }
            () = self.breaker.half_opened() => self.end_idle_outage(),
            // After the requests, so that the one that has just started has taken its slot.
            () = self.chain.rate().until_free(), if self.rate_slot == RateSlot::Awaited => {
                self.rate_slot = RateSlot::Free;
            }
            () = deadline => {}
        }
        for mark in self.state.skips.marks() {
            if let Some(job) = self.backlog.take_one(|job| job.has_failed() && job.fingerprint() == mark) {
                let failure = self.state.skips.forget(mark, SkipOutcome::Skipped);
                self.give_up_skipped(job, failure.unwrap_or_else(|| Failure::retryable(SKIPPED)));
            }
        }
    }

    /// Dead-letters a message that an operator has skipped, whatever `on_error` says.
    fn give_up_skipped(&mut self, mut job: Job<P>, failure: Failure) {
        job.rule.on_error = OnError::DeadLetter;
        let fingerprint = job.fingerprint();
        self.state.waits.end(fingerprint);
        job.payload.end_shared_wait(fingerprint);

        self.report_given_up(&job, &failure);
        self.verdicts.push((job, Verdict::GivenUp(failure)));
    }

    fn finish(&mut self, Attempt { jobs, outcome, is_accepted }: Attempt<P>) {
        let is_alone = jobs.len() == 1;
        if is_accepted {
            self.state.record_acceptance();
            self.record_working_target();
        }

        if !self.state.skips.is_empty() {
            for job in jobs.iter().take(outcome.confirmed.len()) {
                self.state.skips.forget(job.fingerprint(), SkipOutcome::Delivered);
            }
        }
        let mut jobs = jobs.into_iter();
        for (response, job) in outcome.confirmed.into_iter().zip(&mut jobs) {
            self.conclude(job, Verdict::Confirmed(response));
        }
        let mut jobs: Vec<Job<P>> = jobs.collect();
        let Some(failure) = outcome.failure else {
            self.backlog.put_back(jobs);
            return self.end_idle_outage();
        };

        if let Some(delay) = failure.deferral() {
            return self.backlog.postpone(jobs, Instant::now() + delay);
        }

        jobs.iter_mut().for_each(|job| job.needs_retry_turn = true);

        let failure = reclassify(failure);
        if is_alone {
            jobs.into_iter().for_each(|job| self.fail_alone(job, failure.clone()));
        } else {
            self.fail_batch(jobs, &failure, outcome.blames_first);
        }
    }

    fn fail_alone(&mut self, mut job: Job<P>, failure: Failure) {
        let is_blamed = failure.class() != FailureClass::Unavailable;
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

    fn record_working_target(&mut self) {
        self.breaker.record_success();
        if self.breaker.is_closed() {
            self.state.set_target_healthy(String::new());
        }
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
}

/// A command or query times out if its responder is down, so that must not count against a message. A partial outage is
/// treated as ambiguous too, in order to find the affected messages and hold only those.
fn reclassify(failure: Failure) -> Failure {
    let is_counted_timeout = failure.is_timeout() && failure.class() == FailureClass::Retryable;

    if is_counted_timeout || failure.is_partial() { Failure::ambiguous(failure) } else { failure }
}

/// Counts the retries among `jobs` against the rate limits of their queue. Returns how long they must wait, if at all.
async fn take_retry_turns<P: Payload>(jobs: &mut [Job<P>]) -> Option<Duration> {
    for job in jobs.iter_mut().filter(|job| job.needs_retry_turn) {
        let turn = OptionFuture::from(job.payload.held().map(HeldMessage::take_retry_turn));
        if let Some(delay) = turn.await.flatten() {
            return Some(delay);
        }
        job.needs_retry_turn = false;
    }
    None
}

/// Sends messages that have no transform.
async fn send<P: Payload>(caller: Caller<'_>, batches: Batches, jobs: &mut Vec<Job<P>>) -> BatchOutcome {
    if let [job] = jobs.as_mut_slice() {
        match job.payload.request() {
            Ok(request) => caller.send_alone(job, request).await.into(),
            Err(failure) => BatchOutcome::failed(failure),
        }
    } else {
        let requests: Result<Vec<_>, _> = jobs.iter().map(|job| job.payload.request()).collect();
        match requests {
            Ok(requests) if batches.are_unordered => {
                let results = caller.chain.execute_unordered(requests).await;
                let is_accepted = results.iter().any(Result::is_ok);
                confirmed_first(jobs, results, is_accepted)
            }
            Ok(requests) => caller.chain.execute_batch(requests).await,
            Err(failure) => BatchOutcome::failed(failure),
        }
    }
}
