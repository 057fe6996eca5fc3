//! Forwards messages from a queue or from stored events to the target. A message is settled only after the target has
//! confirmed it.
//!
//! Messages are prefetched while others are in flight. The [`Scheduler`] sends them, and the [`Settler`] settles them.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use super::backlog::{MAX_PENDING_MESSAGES, Volume};
use super::context::{SourceContext, StoredMessage};
use super::job::{Job, RetryRule};
use super::priorities::Priorities;
use super::scheduler::{RETRY_BACKOFF, Schedule, Scheduler, Verdict};
use super::settle::Settler;
use crate::binding::Order;
use crate::broker::{Delivery, LocalQueue, RemoteQueue, StoredConsumer};
use crate::runtime::{self, Instant};
use crate::{Batching, Failure};

/// Fetching stops while this many messages wait behind their keys or for a `Retry-After`.
pub const MAX_SET_ASIDE_MESSAGES: usize = 20_000;
/// Fetching stops while those messages take this much memory.
pub const MAX_SET_ASIDE_BYTES: usize = 32 << 20;
/// Fetching stops while this many bytes are backing off.
const MAX_BACKING_OFF_BYTES: usize = 64 << 20;
/// Fetching stops while this many bytes are prefetched, unless the target takes larger batches.
const MAX_PREFETCH_BYTES: usize = 1 << 20;
/// Maximum number of messages in one fetch.
const MAX_FETCH_MESSAGES: usize = 1024;
/// How often the prefetched messages are checked for a pause, a removal and expiry while they wait.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long after its expiry a prefetched message is released.
const EXPIRY_MARGIN_NANOS: u64 = 100_000_000;

/// How a source's messages are fetched.
#[derive(Clone, Copy)]
pub(super) struct Fetching {
    /// How many messages are fetched at once.
    pub(super) batch_size: usize,
    /// Whether the user chose that size, which then also limits the batches for the target.
    pub(super) is_explicit: bool,
    /// How long one poll waits.
    pub(super) wait: Duration,
}

/// Forwards messages until `stop` is cancelled, then finishes those in flight and returns. `accept` prepares each
/// delivery for the scheduler.
///
/// # Errors
///
/// [`Failure`] if the channel can no longer be read.
pub(super) async fn forward(
    context: &Arc<SourceContext>,
    consumer: &Arc<dyn StoredConsumer>,
    fetching: Fetching,
    accept: &(dyn Fn(Delivery) -> (StoredMessage, RetryRule) + Sync),
    stop: &CancellationToken,
) -> Result<(), Failure> {
    context.state.waits.follow(consumer);

    let mut pipeline = Pipeline::new(context, consumer, fetching, stop);
    let mut fetch: Option<BoxFuture<'static, Result<Vec<Delivery>, Failure>>> = None;
    let mut stopped = pin!(stop.cancelled());
    let mut is_stopping = false;
    let mut review = pin!(runtime::sleep(Duration::ZERO));

    loop {
        if pipeline.release_if_paused() {
            // What it has already received would overtake the released messages.
            fetch = None;
        }
        let is_outranked = pipeline.follow_queue();
        let has_advanced = !is_stopping && !is_outranked && pipeline.send_requests().await;
        pipeline.settle_verdicts();
        if is_stopping {
            pipeline.release_unstarted();
            if pipeline.scheduler.is_idle() && pipeline.settler.len() == 0 {
                return Ok(());
            }
        } else if let Some(queue) = consumer.as_remote_queue().filter(|queue| pipeline.must_release(*queue)) {
            fetch = None;
            let Some(new) = stop.run_until_cancelled(pipeline.wait_without_holding(queue).boxed()).await else {
                return Ok(());
            };
            pipeline.add(new?, accept);
            continue;
        } else if fetch.is_none()
            && let Some(max_messages) = pipeline.messages_to_fetch(is_outranked)
        {
            let consumer = Arc::clone(consumer);
            let wait = if is_outranked { Duration::ZERO } else { fetching.wait };
            pipeline.is_fetch_urgent = is_outranked;
            pipeline.priorities.begin_fetch();
            fetch = Some(receive(consumer, max_messages, wait, pipeline.takes_successors).boxed());
        }
        pipeline.settler.flush();
        tokio::select! {
            biased;
            () = &mut stopped, if !is_stopping => {
                is_stopping = true;
                fetch = None;
            }
            () = &mut review, if !pipeline.scheduler.backlog.is_empty() => {
                review.set(runtime::sleep(REVIEW_INTERVAL));
                pipeline.review()?;
            }
            () = pipeline.settler.next() => {}
            // Before the requests, so that a target that responds at once still gets full batches.
            deliveries = await_if_some(&mut fetch) => {
                fetch = None;
                pipeline.add(deliveries?, accept);
            }
            () = pipeline.scheduler.advance() => {}
            () = ready(()), if has_advanced => {}
        }
    }
}

async fn receive(
    consumer: Arc<dyn StoredConsumer>,
    max_messages: usize,
    wait: Duration,
    takes_successors: bool,
) -> Result<Vec<Delivery>, Failure> {
    if takes_successors && consumer.is_ordered_by_key() {
        consumer.receive_with_successors(max_messages, wait).await
    } else {
        consumer.receive(max_messages, wait).await
    }
}

async fn await_if_some<T>(future: &mut Option<BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => pending().await,
    }
}

/// All messages that the binding has received and not yet settled.
struct Pipeline {
    context: Arc<SourceContext>,
    scheduler: Scheduler<StoredMessage>,
    settler: Settler,
    consumer: Arc<dyn StoredConsumer>,
    batching: Batching,
    /// Whether it fetches several messages of one key, whose order it then keeps itself.
    takes_successors: bool,
    /// How many messages are prefetched.
    window: usize,
    /// Whether the user chose that number.
    is_window_explicit: bool,
    priorities: Priorities,
    /// Whether the last fetch was for a higher priority, and so could exceed the window.
    is_fetch_urgent: bool,
    /// Whether it has logged that it can set no more messages aside.
    has_logged_limit: bool,
}

impl Pipeline {
    fn new(
        context: &Arc<SourceContext>,
        consumer: &Arc<dyn StoredConsumer>,
        fetching: Fetching,
        stop: &CancellationToken,
    ) -> Self {
        let mut batching = context.chain.batching(&context.order);
        if fetching.is_explicit && batching.max_age.is_zero() {
            batching.max_messages = batching.max_messages.min(fetching.batch_size);
        }

        // One message of each key would never fill a batch, so the binding takes more and keeps their order itself.
        let may_take_successors = batching.is_collecting() && context.binding.on_error != crate::OnError::Requeue;
        let order =
            if may_take_successors && consumer.is_ordered_by_key() { Order::Strict } else { context.order.clone() };
        let takes_successors = may_take_successors && order == Order::Strict;

        let concurrency = context.concurrency;
        let transform = context.binding.transform.clone();
        let schedule = Schedule {
            order,
            concurrency,
            batching,
            resumes_in_order: concurrency == 1,
            transform,
            calls_in_order: false,
        };
        Self {
            context: Arc::clone(context),
            scheduler: Scheduler::new(&context.binding.name, &context.chain, &context.state, schedule),
            settler: Settler::new(Arc::clone(context), Arc::clone(consumer), stop.clone()),
            consumer: Arc::clone(consumer),
            priorities: Priorities::default(),
            is_fetch_urgent: false,
            has_logged_limit: false,
            batching,
            takes_successors,
            is_window_explicit: fetching.is_explicit,
            window: fetching.batch_size.max(2 * concurrency).max(2 * batching.max_messages),
        }
    }

    /// Passes fetched messages to the scheduler, and returns those that they displace to their queue.
    fn add(&mut self, deliveries: Vec<Delivery>, accept: &(dyn Fn(Delivery) -> (StoredMessage, RetryRule) + Sync)) {
        self.priorities.end_fetch(deliveries.last().map_or(0, |delivery| delivery.priority));
        for delivery in deliveries {
            // The age of a collected batch is that of its first message.
            let priority = if self.batching.is_collecting() { 0 } else { delivery.priority };
            let (message, rule) = accept(delivery);
            self.scheduler.push_with_priority(message, rule, priority);
        }

        if self.is_fetch_urgent
            && let Some(queue) = self.consumer.as_local_queue()
        {
            let max = Volume { messages: self.window, bytes: MAX_PREFETCH_BYTES.max(self.batching.max_bytes) };
            let jobs = self.scheduler.backlog.take_excess(max);
            self.release(queue, &jobs);
        }
    }

    /// Discards the messages that were removed from a local queue. Returns whether requests must wait for a message with
    /// a higher priority.
    fn follow_queue(&mut self) -> bool {
        let Some(queue) = self.consumer.as_local_queue() else { return false };
        let changes = queue.changes();

        if !changes.removed.is_empty() {
            let is_removed = |job: &Job<StoredMessage>| changes.removed.contains(&job.payload.sequence);
            let mut jobs = self.scheduler.backlog.take_matching(is_removed);
            // A removed message must not come back as a dead letter.
            let given_up = self
                .scheduler
                .verdicts
                .extract_if(.., |(job, verdict)| matches!(verdict, Verdict::GivenUp(_)) && is_removed(job));
            jobs.extend(given_up.map(|(job, _)| job));
            self.release(queue, &jobs);
        }

        self.priorities.record_arrival(changes.new_priority);
        let next = self.scheduler.backlog.first_priority().filter(|_| !self.batching.is_collecting());
        let Some(until) = self.priorities.wait_until(next) else { return false };
        self.scheduler.defer_requests(until);
        true
    }

    /// Starts the next requests. A batch is sent right away, so that the target works on it while this task settles the
    /// previous one and fetches the next. Returns whether the scheduler has advanced meanwhile, and may start more.
    async fn send_requests(&mut self) -> bool {
        if !self.scheduler.start_requests() {
            return false;
        }
        tokio::select! {
            biased;
            () = self.scheduler.advance() => true,
            // Some drivers write to their socket from a task of their own.
            () = tokio::task::yield_now() => false,
        }
    }

    /// Returns how many messages to fetch now, if any. Those that are set aside do not count against the window, so
    /// that it reads past them to the messages that can be sent.
    fn messages_to_fetch(&self, is_outranked: bool) -> Option<usize> {
        let backlog = &self.scheduler.backlog;
        let waiting = backlog.waiting();
        let is_full =
            waiting.messages > self.window / 2 || waiting.bytes >= MAX_PREFETCH_BYTES.max(self.batching.max_bytes);
        if is_full && !is_outranked || self.is_set_aside_full() {
            return None;
        }

        let backing_off = backlog.backing_off();
        let has_capacity = backing_off.messages + self.settler.len() < MAX_PENDING_MESSAGES
            && backing_off.bytes < MAX_BACKING_OFF_BYTES;

        // Prefetched messages would later be sent faster than their queue's rate allows, or ahead of another key's turn.
        let forbids_prefetch = |queue: &dyn LocalQueue| queue.has_rate() || !self.is_window_explicit && queue.is_fair();
        if self.batching.max_messages == 1 && self.consumer.as_local_queue().is_some_and(forbids_prefetch) {
            let free = self.scheduler.free_requests().saturating_sub(waiting.messages);
            return Some(free).filter(|free| has_capacity && *free > 0);
        }

        let missing = self.window.saturating_sub(waiting.messages).max(self.window / 2);
        // The longer a key's backlog turns out to be, the larger the steps.
        has_capacity.then(|| missing.max(backlog.set_aside().messages).min(MAX_FETCH_MESSAGES))
    }

    fn is_set_aside_full(&self) -> bool {
        let set_aside = self.scheduler.backlog.set_aside();
        set_aside.messages >= MAX_SET_ASIDE_MESSAGES || set_aside.bytes >= MAX_SET_ASIDE_BYTES
    }

    fn settle_verdicts(&mut self) {
        for (job, verdict) in self.scheduler.verdicts.drain(..) {
            let attempts = job.attempts();
            match verdict {
                Verdict::Confirmed(response) => self.settler.confirmed(job.payload, &response),
                Verdict::GivenUp(failure) => self.settler.give_up(job, &failure),
                Verdict::Returned(_) => {
                    // The broker applies the backoff of a rule itself.
                    let has_rule = self.consumer.rule(attempts).backoff.is_some();
                    let delay = if has_rule { Duration::ZERO } else { RETRY_BACKOFF.delay_after(attempts) };
                    self.settler.nack(job.payload.sequence, delay);
                }
            }
        }
    }

    /// Returns the prefetched messages to a paused queue, where operators can reach them. Returns whether there were any.
    fn release_if_paused(&mut self) -> bool {
        let Some(queue) = self.consumer.as_local_queue() else { return false };
        if self.scheduler.backlog.is_empty() || !queue.is_paused() {
            return false;
        }
        let jobs = self.scheduler.take_unstarted();
        self.release(queue, &jobs);
        true
    }

    /// Returns whether the target is down, and another broker could count the wait against the prefetched messages.
    fn must_release(&self, queue: &dyn RemoteQueue) -> bool {
        self.scheduler.is_waiting_for_target()
            && !self.scheduler.backlog.is_empty()
            && self.settler.len() == 0
            && queue.counts_held_messages()
    }

    /// Leaves the messages in their queue until the target is tried again, and returns the new ones that came back with
    /// them. Their jobs stay, so that neither their attempts nor the confirmations of some of several targets are lost.
    async fn wait_without_holding(&mut self, queue: &dyn RemoteQueue) -> Result<Vec<Delivery>, Failure> {
        queue.release_all().await?;
        self.scheduler.advance().await;

        let extra = self.messages_to_fetch(false).unwrap_or(0);
        let reacquired = queue.reacquire(extra, self.window.min(MAX_FETCH_MESSAGES)).await?;

        let is_gone = |job: &Job<StoredMessage>| reacquired.gone.contains(&job.payload.sequence);
        let jobs = self.scheduler.backlog.take_matching(is_gone);
        self.scheduler.forget_released(&jobs);
        Ok(reacquired.new)
    }

    /// Checks the prefetched messages and the waits of a local queue, and reports their backoffs. Fails if the queue was deleted.
    fn review(&mut self) -> Result<(), Failure> {
        self.release_expired();
        self.log_limit();

        let Some(queue) = self.consumer.as_local_queue() else { return Ok(()) };
        self.scheduler.end_waits(&queue.take_ended_waits());

        let paused = queue.of_paused_keys();
        if !paused.is_empty() {
            let jobs = self.scheduler.backlog.take_matching(|job| paused.contains(&job.payload.sequence));
            self.release(queue, &jobs);
        }

        let now = Instant::now();
        let mut backoffs = BTreeMap::new();
        for (job, retry_at) in self.scheduler.backlog.retries() {
            backoffs.insert(job.payload.sequence, retry_at.saturating_duration_since(now));
        }
        queue.show_backoffs(&backoffs);
        queue.check_exists()
    }

    /// Logs that other keys may have to wait. It does so again only after all set-aside messages have been sent.
    fn log_limit(&mut self) {
        let messages = self.scheduler.backlog.set_aside().messages;
        self.has_logged_limit &= messages > 0;

        if self.is_set_aside_full() && !self.has_logged_limit {
            self.has_logged_limit = true;
            tracing::warn!(
                binding = &*self.context.binding.name,
                messages,
                "too many messages wait behind their keys or for Retry-After, so later ones wait too; give a source \
                 queue a rule with `orderBy`"
            );
        }
    }

    /// Returns the prefetched messages that have expired to their queue, which drops or dead-letters them.
    fn release_expired(&mut self) {
        let Some(queue) = self.consumer.as_local_queue() else { return };
        // With this margin, the broker agrees that they have expired, and does not deliver them again.
        let before = runtime::wall().0.saturating_sub(EXPIRY_MARGIN_NANOS);
        let has_expired = |job: &Job<StoredMessage>| job.payload.has_expired(before);
        let jobs = self.scheduler.backlog.take_matching(has_expired);
        self.release(queue, &jobs);
    }

    fn release(&self, queue: &dyn LocalQueue, jobs: &[Job<StoredMessage>]) {
        if jobs.is_empty() {
            return;
        }

        self.scheduler.forget_released(jobs);
        let sequences: Vec<u64> = jobs.iter().map(|job| job.payload.sequence).collect();
        queue.release(&sequences);
    }

    /// Releases the messages that are not in flight to the target. Those that have failed are nacked, so that the
    /// failure counts, unless the queue would then remove a message that the binding has not given up on, or let later
    /// ones overtake it during its backoff.
    fn release_unstarted(&mut self) {
        for job in self.scheduler.take_unstarted().into_iter().filter(|job| job.failures > 0) {
            let deliveries = job.rule.earlier_attempts.saturating_add(1);
            let rule = self.consumer.rule(deliveries);
            let own_limit = Some(job.payload.policy.max_receive_count).filter(|limit| *limit > 0);
            let is_last = rule.max_receive_count.into_iter().chain(own_limit).any(|limit| deliveries >= limit);
            let breaks_order = rule.backoff.is_some() && self.context.order != Order::Unordered;
            // Another broker's limit is not known, and it stores a nacked message behind all others.
            let is_remote = self.consumer.as_remote_queue().is_some();
            if !is_last && !breaks_order && !is_remote {
                self.settler.nack(job.payload.sequence, Duration::ZERO);
            }
        }
    }
}
