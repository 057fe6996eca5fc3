//! The only place where a binding settles messages: after the target has confirmed them, or after they were
//! dead-lettered.
//!
//! Acknowledgements are batched while earlier ones are in flight, so that a fast target does not pay for one commit per
//! message. An ordered binding acknowledges in order: after a crash, an older message that returned alone would
//! overwrite newer ones at the target.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio_util::sync::CancellationToken;

use super::context::{SourceContext, StoredMessage};
use super::job::Job;
use crate::binding::Order;
use crate::broker::{Pattern, StoredConsumer};
use crate::request::failure_to_json;
use crate::source::OnError;
use crate::{Failure, Message, Response, runtime};

/// Maximum number of settlement commits in flight.
const MAX_COMMITS_IN_FLIGHT: usize = 2;
/// Minimum interval between commits, unless [`LARGE_BATCH_MESSAGES`] messages are waiting. A commit costs as much CPU
/// time as dozens of messages.
const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(3);
/// See [`MIN_COMMIT_INTERVAL`].
const LARGE_BATCH_MESSAGES: usize = 512;

pub(super) struct Settler {
    context: Arc<SourceContext>,
    consumer: Arc<dyn StoredConsumer>,
    /// Sequences that are confirmed but not yet settled.
    done: Vec<u64>,
    /// Sequences whose response, copy or dead letter is not stored yet.
    unfinished: BTreeSet<u64>,
    in_flight: FuturesUnordered<BoxFuture<'static, Completion>>,
    commits: usize,
    stop: CancellationToken,
}

#[derive(PartialEq, Eq)]
enum Completion {
    Commit,
    ReadyToSettle(u64),
    /// The message was handed to a dead-letter exchange, and is no longer held.
    Rejected(u64),
}

impl Settler {
    pub(super) fn new(context: Arc<SourceContext>, consumer: Arc<dyn StoredConsumer>, stop: CancellationToken) -> Self {
        Self {
            context,
            consumer,
            done: Vec::new(),
            unfinished: BTreeSet::new(),
            in_flight: FuturesUnordered::new(),
            commits: 0,
            stop,
        }
    }

    /// Returns how many messages are only waiting to be settled.
    pub(super) fn len(&self) -> usize {
        self.done.len() + self.in_flight.len()
    }

    /// Records that the target has confirmed a message.
    pub(super) fn confirmed(&mut self, stored: StoredMessage, response: &Response) {
        let context = &stored.context;
        let sequence = stored.sequence;
        if context.response_channel.is_empty() && context.resend.is_empty() {
            self.done.push(sequence);
            return;
        }

        self.unfinished.insert(sequence);
        let context = Arc::clone(context);
        let response = response.to_json();
        self.in_flight.push(
            async move {
                if !context.response_channel.is_empty() {
                    context.respond(&stored.message, response).await;
                }
                if !context.resend.is_empty() {
                    let client = String::new();
                    let message = Message { channel: context.resend.clone(), client, ..(*stored.message).clone() };
                    let send = || context.broker.send(Pattern::Queue, message.clone(), &stored.policy);
                    context.until_stored(|| (context.resend.clone(), send())).await;
                }
                Completion::ReadyToSettle(sequence)
            }
            .boxed(),
        );
    }

    /// Gives up on a message: dead-letters it, or drops it if `on_error` is `skip`.
    pub(super) fn give_up(&mut self, job: Job<StoredMessage>, failure: &Failure) {
        let context = Arc::clone(&job.payload.context);
        let reason = failure.to_string();
        context.metrics.count_dead_letter();
        let attempts = job.attempts();
        let on_error = job.rule.on_error;
        let stored = job.payload;
        let queue = (on_error != OnError::Skip).then(|| stored.dead_letter_queue());
        let goes_to_exchange = on_error != OnError::Skip && stored.goes_to_exchange();
        let binding = &*context.binding.name;
        let id = &stored.message.id;
        match &queue {
            Some(_) if goes_to_exchange => {
                tracing::warn!(
                    binding,
                    id,
                    reason,
                    "message failed at the target; sending it to the dead-letter exchange"
                );
            }
            Some(queue) => tracing::warn!(
                binding,
                id,
                queue,
                reason,
                "message failed at the target; sending it to the dead-letter queue"
            ),
            None => tracing::warn!(binding, id, reason, "message failed at the target and is dropped"),
        }

        self.unfinished.insert(stored.sequence);
        self.in_flight.push(
            async move {
                if !context.response_channel.is_empty() {
                    context.respond(&stored.message, failure_to_json(&reason)).await;
                }
                if goes_to_exchange {
                    stored.reject().await;
                    return Completion::Rejected(stored.sequence);
                }
                if on_error != OnError::Skip {
                    stored.dead_letter(attempts, &reason).await;
                }
                Completion::ReadyToSettle(stored.sequence)
            }
            .boxed(),
        );
    }

    /// Returns a failed message for redelivery after a delay, or at once if the binding stops. This counts against its
    /// receive limit.
    pub(super) fn nack(&mut self, sequence: u64, delay: Duration) {
        let consumer = Arc::clone(&self.consumer);
        let stop = self.stop.clone();
        self.in_flight.push(
            async move {
                stop.run_until_cancelled(runtime::sleep(delay)).await;
                if let Err(error) = consumer.nack(sequence).await {
                    tracing::debug!(%error, sequence, "could not nack the message; the broker will redeliver it anyway");
                }
                // The message is no longer held, so there is nothing to settle.
                Completion::ReadyToSettle(0)
            }
            .boxed(),
        );
    }

    /// Starts settling the confirmed messages, unless enough commits are already in flight.
    pub(super) fn flush(&mut self) {
        let is_large_batch = self.done.len() >= LARGE_BATCH_MESSAGES;
        if self.done.is_empty() || self.commits >= if is_large_batch { MAX_COMMITS_IN_FLIGHT } else { 1 } {
            return;
        }

        let done = match self.unfinished.first().filter(|_| self.context.order != Order::Unordered) {
            Some(first) => self.done.extract_if(.., |sequence| *sequence < *first).collect(),
            None => std::mem::take(&mut self.done),
        };
        if done.is_empty() {
            return;
        }

        self.commits += 1;
        let consumer = Arc::clone(&self.consumer);
        let context = Arc::clone(&self.context);
        self.in_flight.push(
            async move {
                let min_interval = runtime::sleep(MIN_COMMIT_INTERVAL);
                if let Err(error) = consumer.settle(&done).await {
                    let binding = &*context.binding.name;
                    tracing::warn!(binding, messages = done.len(), %error, "could not acknowledge processed messages; they may be redelivered");
                }
                if !is_large_batch {
                    min_interval.await;
                }
                Completion::Commit
            }
            .boxed(),
        );
    }

    /// Waits until a commit finishes or a message becomes ready to settle. Cancel safe.
    pub(super) async fn next(&mut self) {
        match self.in_flight.next().await {
            Some(Completion::Commit) => self.commits -= 1,
            Some(Completion::ReadyToSettle(0)) => {}
            Some(Completion::ReadyToSettle(sequence)) => {
                self.unfinished.remove(&sequence);
                self.done.push(sequence);
            }
            Some(Completion::Rejected(sequence)) => _ = self.unfinished.remove(&sequence),
            None => std::future::pending().await,
        }
    }
}
