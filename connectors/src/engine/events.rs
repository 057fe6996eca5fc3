//! Forwards events that the binding must not drop.
//!
//! The [`Scheduler`] retries them like stored messages, but no channel keeps them meanwhile. So they wait in a bounded
//! buffer. What does not fit, and what is left when the binding stops, becomes a dead letter.

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio_util::sync::CancellationToken;

use super::backlog::MAX_PENDING_MESSAGES;
use super::context::SourceContext;
use super::dead_letters::Failed;
use super::job::{Payload, RetryRule};
use super::pubsub::unsubscribe;
use super::scheduler::{Schedule, Scheduler, Verdict};
use crate::broker::{IncomingMessage, Policy, PubSubSubscriber};
use crate::request::failure_to_json;
use crate::source::OnError;
use crate::{Batching, Failure, Message, Request, runtime};

/// How many events of one source wait for a target that fails.
pub const MAX_BUFFERED_EVENTS: usize = 10_000;
/// The maximum size of those events.
pub const MAX_BUFFERED_EVENT_BYTES: usize = 16 << 20;
/// A stopping binding reads no more than this from its subscription, because another broker may keep sending.
const MAX_REMAINING_EVENTS: usize = 1 << 20;

const BUFFER_FULL: &str = "the target kept failing, and the binding's buffer of events was full";
const STOPPED: &str = "the binding stopped before the target had accepted the event";

/// Forwards events until `stop` is cancelled. Those that have arrived by then get the time that `drain_timeout` returns.
///
/// # Errors
///
/// [`Failure`] if the subscription has ended.
pub(super) async fn forward(
    context: &Arc<SourceContext>,
    mut subscriber: Box<dyn PubSubSubscriber>,
    stop: &CancellationToken,
    drain_timeout: &(dyn Fn() -> Duration + Sync),
) -> Result<(), Failure> {
    let mut buffer = Buffer::new(context);
    let mut stopped = pin!(stop.cancelled());

    let result = loop {
        tokio::task::coop::consume_budget().await;
        buffer.send();

        let has_capacity = buffer.has_capacity();
        tokio::select! {
            biased;
            () = &mut stopped => break Ok(()),
            () = buffer.advance() => {}
            arrival = subscriber.next(), if has_capacity => match arrival {
                Ok(arrival) => buffer.push(arrival),
                Err(failure) => break Err(failure),
            },
        }
    };

    let deadline = runtime::Instant::now() + drain_timeout();
    let mut remaining = VecDeque::from(unsubscribe(subscriber, MAX_REMAINING_EVENTS).await);
    tokio::select! {
        biased;
        () = runtime::sleep_until(deadline) => {}
        () = buffer.drain(&mut remaining) => {}
    }

    buffer.give_up_all(remaining).await;
    result
}

/// Ends a subscription that was never read, and dead-letters its events.
pub(super) async fn give_up_unread(context: &Arc<SourceContext>, subscriber: Box<dyn PubSubSubscriber>) {
    let remaining = unsubscribe(subscriber, MAX_REMAINING_EVENTS).await;
    Buffer::new(context).give_up_all(remaining.into()).await;
}

struct Event {
    context: Arc<SourceContext>,
    message: Arc<Message>,
}

impl Payload for Event {
    fn message(&self) -> &Arc<Message> {
        &self.message
    }

    fn request_for(&self, message: Arc<Message>) -> Result<Request, Failure> {
        self.context.request(message)
    }
}

struct Buffer {
    context: Arc<SourceContext>,
    scheduler: Scheduler<Event>,
    /// The events without a verdict, by their position in the scheduler. Those in flight are among them.
    pending: BTreeMap<u64, Arc<Message>>,
    pending_bytes: usize,
    /// The dead letters and responses that are being sent.
    finishing: FuturesUnordered<BoxFuture<'static, ()>>,
}

impl Buffer {
    fn new(context: &Arc<SourceContext>) -> Self {
        let schedule = Schedule {
            order: context.order.clone(),
            concurrency: context.concurrency,
            batching: Batching::NONE,
            resumes_in_order: context.concurrency == 1,
            transform: context.binding.transform.clone(),
            calls_in_order: false,
        };

        Self {
            context: Arc::clone(context),
            scheduler: Scheduler::new(&context.binding.name, &context.chain, &context.state, schedule),
            pending: BTreeMap::new(),
            pending_bytes: 0,
            finishing: FuturesUnordered::new(),
        }
    }

    /// Returns whether to take another event. While the target works, events wait in the subscription, where the broker
    /// sees that this member of a group is behind.
    fn has_capacity(&self) -> bool {
        let is_wanted = self.pending.len() < self.context.concurrency || self.scheduler.is_retrying();
        is_wanted && self.finishing.len() < MAX_PENDING_MESSAGES
    }

    fn push(&mut self, IncomingMessage { message, .. }: IncomingMessage) {
        let message = Arc::new(message);
        let event = Event { context: Arc::clone(&self.context), message: Arc::clone(&message) };
        let max_attempts = self.context.binding.max_receive_count;
        let position =
            self.scheduler.push(event, RetryRule { on_error: OnError::DeadLetter, max_attempts, earlier_attempts: 0 });

        self.pending_bytes += size(&message);
        self.pending.insert(position, message);
    }

    fn is_overfull(&self) -> bool {
        self.pending.len() > MAX_BUFFERED_EVENTS
            || self.pending.len() > 1 && self.pending_bytes > MAX_BUFFERED_EVENT_BYTES
    }

    /// Acts on the verdicts, frees space if the target fails, and starts the next requests.
    fn send(&mut self) {
        self.finish_verdicts();
        while self.is_overfull() && self.scheduler.is_retrying() && self.scheduler.give_up_oldest(BUFFER_FULL) {
            self.finish_verdicts();
        }

        self.scheduler.start_requests();
    }

    fn finish_verdicts(&mut self) {
        for (job, verdict) in self.scheduler.verdicts.drain(..) {
            self.pending.remove(&job.position);
            self.pending_bytes -= size(&job.payload.message);

            let attempts = job.attempts();
            let Event { context, message } = job.payload;
            match verdict {
                Verdict::Confirmed(_) if context.response_channel.is_empty() => {}
                Verdict::Confirmed(response) => {
                    self.finishing.push(async move { context.respond(&message, response.to_json()).await }.boxed());
                }
                Verdict::GivenUp(failure) | Verdict::Returned(failure) => {
                    let reason = failure.to_string();
                    // A full buffer gives up an event for each that arrives.
                    if reason != BUFFER_FULL || context.state.may_log_overflow() {
                        let binding = &*context.binding.name;
                        tracing::warn!(binding, id = message.id, reason, "sending an event to the dead-letter queue");
                    }
                    self.finishing.push(dead_letter(context, message, attempts, reason).boxed());
                }
            }
        }
    }

    /// Waits until there may be more to do. Cancel safe.
    async fn advance(&mut self) {
        tokio::select! {
            biased;
            Some(()) = self.finishing.next(), if !self.finishing.is_empty() => {}
            () = self.scheduler.advance() => {}
        }
    }

    /// Sends the buffered events and then `remaining`. Cancel safe.
    async fn drain(&mut self, remaining: &mut VecDeque<IncomingMessage>) {
        loop {
            self.send();
            if self.has_capacity()
                && let Some(arrival) = remaining.pop_front()
            {
                self.push(arrival);
            } else if self.pending.is_empty() && remaining.is_empty() {
                return;
            } else {
                self.advance().await;
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Abandons the requests in flight, and dead-letters the buffered events and then `remaining`.
    async fn give_up_all(mut self, remaining: VecDeque<IncomingMessage>) {
        self.finish_verdicts();
        let Self { context, scheduler, pending, mut finishing, .. } = self;
        drop(scheduler);

        let mut messages: Vec<Arc<Message>> = pending.into_values().collect();
        messages.extend(remaining.into_iter().map(|arrival| Arc::new(arrival.message)));
        if !messages.is_empty() {
            tracing::warn!(
                binding = &*context.binding.name,
                events = messages.len(),
                "binding stops with events that its target has not accepted; sending them to the dead-letter queue"
            );
        }

        for message in messages {
            if finishing.len() >= MAX_PENDING_MESSAGES {
                finishing.next().await;
            }
            finishing.push(dead_letter(Arc::clone(&context), message, 0, STOPPED.to_owned()).boxed());
        }
        finishing.count().await;
    }
}

fn size(message: &Message) -> usize {
    let tags: usize = message.tags.iter().map(|(name, value)| name.len() + value.len()).sum();
    message.body.len() + message.metadata.len() + tags
}

async fn dead_letter(context: Arc<SourceContext>, message: Arc<Message>, attempts: u32, reason: String) {
    context.metrics.count_dead_letter();

    let failed = Failed {
        binding: &context.binding,
        source: context.source,
        message: &message,
        request_metadata: &BTreeMap::new(),
        attempts,
        reason: &reason,
    };
    let queue = &context.binding.dead_letter_queue;
    let policy = Policy::default();
    context
        .until_stored(|| (queue.clone(), context.send_dead_letter(failed.dead_letter(queue.clone()), &policy)))
        .await;

    if !context.response_channel.is_empty() {
        context.respond(&message, failure_to_json(&reason)).await;
    }
}
