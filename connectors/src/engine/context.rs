//! State shared by the drivers of all sources: the target with its middleware, and the binding's per-message settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_runtime::Backoff;

use super::dead_letters::Failed;
use super::job::{Payload, RetryRule};
use super::state::State;
use super::waits::WaitGroup;
use crate::binding::{Binding, Order, SourceType};
use crate::broker::{
    Broker, Delivery, HeldMessage, LocalQueue, Pattern, Policy, QueueRule, QueueScope, QueueWait, StoredConsumer,
};
use crate::dead_letter::DeadLetter;
use crate::middleware::Chain;
use crate::middleware::metrics::Metrics;
use crate::source::OnError;
use crate::source::POLICY_TAG_PREFIX;
use crate::target::InputFormat;
use crate::{Failure, FailureClass, Message, Request, path, runtime};

/// Maximum backoff between two attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The context in which one source of a binding runs.
pub(super) struct SourceContext {
    pub(super) binding: Arc<Binding>,
    pub(super) chain: Arc<Chain>,
    pub(super) metrics: Arc<Metrics>,
    /// The broker that hosts the source's channel.
    pub(super) broker: Arc<dyn Broker>,
    /// The local broker, if the source is the events of another one. Only from here can its dead letters be redriven.
    pub(super) local_broker: Option<Arc<dyn Broker>>,
    pub(super) source: SourceType,
    /// Whether the body is always the payload, even if it looks like a request.
    pub(super) is_raw_payload: bool,
    /// Whether responses are passed on unchanged, because they come from another channel.
    pub(super) passes_responses_through: bool,
    /// Empty if responses are discarded.
    pub(super) response_channel: String,
    /// The queue that receives a copy of each processed message; empty if there is none.
    pub(super) resend: String,
    pub(super) order: Order,
    pub(super) concurrency: usize,
    pub(super) state: Arc<State>,
    /// The source broker, if messages are to be tagged with their origin.
    pub(super) origin: Option<String>,
    /// Whether messages keep the policy that they were sent with.
    pub(super) keeps_policy: bool,
    /// The source broker's name in a message's path, if messages can loop back from the target.
    pub(super) path_broker: Option<String>,
}

impl SourceContext {
    /// Returns the pattern of the channel that the messages are read from. Redriven items wait in a queue.
    pub(super) fn pattern(&self) -> Pattern {
        match self.source {
            SourceType::Channel(pattern) => pattern,
            SourceType::External(_) => Pattern::Queue,
        }
    }

    /// Converts a message to a request for the target.
    pub(super) fn request(&self, mut message: Arc<Message>) -> Result<Request, Failure> {
        if self.path_broker.is_some() || self.origin.is_some() {
            self.tag_origin(Arc::make_mut(&mut message));
        }
        if self.is_raw_payload || self.chain.target().input_format() == InputFormat::Messages {
            return Ok(Request::raw(message));
        }
        Request::parse(message)
    }

    /// Tags a message with its origin.
    fn tag_origin(&self, message: &mut Message) {
        if let Some(origin) = &self.origin {
            // A message that already has origin tags keeps them.
            let mut add = |name: &str, value: String| {
                message.tags.entry(name.to_owned()).or_insert(value);
            };
            add("x-origin-cluster", origin.clone());
            add("x-origin-channel", message.channel.clone());
            if message.sequence > 0 {
                add("x-origin-sequence", message.sequence.to_string());
            }
            if message.sent_at > 0 {
                add("x-origin-timestamp", (message.sent_at / 1_000_000).to_string());
            }
        }
        if let Some(broker) = &self.path_broker {
            path::add_hop(&mut message.tags, &path::hop(broker, self.pattern(), &message.channel));
        }
    }

    /// Sends a response to the response channel. A channel that stores it is waited for while it is unavailable. After
    /// any other failure the response is lost, as in KubeMQ.
    pub(super) async fn respond(&self, to: &Message, body: Bytes) {
        let tags = [("x-kubemq-request-id", &*to.id), ("x-kubemq-binding", &*self.binding.name)];
        let response = Message {
            channel: self.response_channel.clone(),
            body,
            tags: tags.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..Message::default()
        };

        let is_stored = self.pattern() != Pattern::Events;
        let mut backoff = reconnect_backoff(Duration::from_millis(200));
        let result = loop {
            match self.broker.send(self.pattern(), response.clone(), &Policy::default()).await {
                Err(error) if is_stored && error.class() == FailureClass::Unavailable => {
                    self.state
                        .set_store_failure(Some(format!("cannot store a response in {}: {error}", response.channel)));
                    runtime::sleep(backoff.next_delay()).await;
                    self.state.set_store_failure(None);
                }
                result => break result,
            }
        };

        if let Err(error) = result {
            let binding = &*self.binding.name;
            let channel = &self.response_channel;
            tracing::warn!(binding, channel, %error, "could not send to the response channel; the response is dropped");
        }
    }

    /// Sends a dead letter to the queue that it names, locally if possible.
    pub(super) async fn send_dead_letter(&self, dead_letter: DeadLetter, policy: &Policy) -> Result<(), Failure> {
        if let Some(local_broker) = &self.local_broker {
            match local_broker.send_dead_letter(dead_letter.clone(), policy).await {
                // The policy may be one that only allows the binding to use the other broker.
                Err(failure) if failure.is_denied() => {}
                result => return result,
            }
        }
        self.broker.send_dead_letter(dead_letter, policy).await
    }

    /// Repeats a send until it succeeds. Otherwise the message that it was copied from would be lost. `send` returns the
    /// channel with each attempt.
    pub(super) async fn until_stored<F: Future<Output = Result<(), Failure>>>(&self, send: impl Fn() -> (String, F)) {
        let mut backoff = reconnect_backoff(Duration::from_millis(200));
        let mut has_failed = false;
        loop {
            let (channel, sending) = send();
            let Err(error) = sending.await else { break };
            has_failed = true;
            self.state.set_store_failure(Some(format!("cannot store a message in {channel}: {error}")));
            let binding = &*self.binding.name;
            tracing::error!(binding, channel, %error, "cannot store the message; retrying, and the source message stays in its channel until then");
            runtime::sleep(backoff.next_delay()).await;
        }
        if has_failed {
            self.state.set_store_failure(None);
        }
    }
}

/// A stored message that the binding has received and not yet settled.
pub(super) struct StoredMessage {
    pub(super) context: Arc<SourceContext>,
    consumer: Arc<dyn StoredConsumer>,
    /// The sequence by which it is settled. A redriven message shows the target another one.
    pub(super) sequence: u64,
    pub(super) message: Arc<Message>,
    /// The channel suffix and the policy of a redriven item.
    pub(super) request_metadata: BTreeMap<String, String>,
    pub(super) policy: Policy,
    expires_at: i64,
    /// Its key under [`Order::SourceKey`], which must not change with the queue's rule. Those without one share the empty key.
    ordering_key: Option<Box<str>>,
}

impl Payload for StoredMessage {
    fn message(&self) -> &Arc<Message> {
        &self.message
    }

    fn request_for(&self, message: Arc<Message>) -> Result<Request, Failure> {
        let mut request = self.context.request(message)?;
        request.metadata.extend(self.request_metadata.clone());
        if self.context.keeps_policy {
            self.add_policy(&mut request);
        }
        Ok(request)
    }

    fn source_key(&self) -> Option<&str> {
        self.ordering_key.as_deref().or_else(|| self.consumer.key_of(&self.message))
    }

    fn held(&self) -> Option<HeldMessage<'_>> {
        Some(HeldMessage { consumer: &*self.consumer, sequence: self.sequence })
    }

    fn share_wait(&self, id: u64, group: &WaitGroup, delay: Duration) {
        let Some(queue) = self.consumer.as_local_queue() else { return };
        let context = &self.context;

        // The queue's wait outlasts this run, and the next run must not get messages that have to stay behind this one.
        let scope = match (group, &context.order) {
            (WaitGroup::All, _) => QueueScope::Queue,
            _ if context.concurrency == 1 => return,
            (WaitGroup::Message, Order::Unordered) => QueueScope::Message,
            (WaitGroup::Key(_), Order::Unordered) | (WaitGroup::Message | WaitGroup::Key(_), Order::SourceKey) => {
                QueueScope::Key
            }
            (WaitGroup::Message | WaitGroup::Key(_), Order::Key(tag)) if queue.is_keyed_by(tag) => QueueScope::Key,
            _ => return,
        };
        queue.postpone(QueueWait { id, sequence: self.sequence, scope, delay });
    }

    fn end_shared_wait(&self, id: u64) {
        if let Some(queue) = self.consumer.as_local_queue() {
            queue.end_wait(id);
        }
    }

    fn queue_rule(&self, attempts: u32) -> QueueRule {
        let binding = &self.context.binding;
        let rule = self.consumer.rule(attempts);
        let limit = rule.max_receive_count.filter(|_| !binding.has_own_receive_limit);
        QueueRule {
            // As with any other consumer, the message's own limit applies if it is lower.
            max_receive_count: limit.map(|limit| match self.policy.max_receive_count {
                0 => limit,
                own => limit.min(own),
            }),
            dead_letter_queue: rule.dead_letter_queue.filter(|_| !binding.has_own_dead_letter_queue),
            backoff: rule.backoff,
        }
    }
}

impl StoredMessage {
    pub(super) fn new(context: &Arc<SourceContext>, consumer: &Arc<dyn StoredConsumer>, delivery: Delivery) -> Self {
        let Delivery { message, policy, expires_at, .. } = delivery;
        let is_keyed = context.order == Order::SourceKey;
        Self {
            ordering_key: is_keyed.then(|| consumer.key_of(&message).unwrap_or_default().into()),
            context: Arc::clone(context),
            consumer: Arc::clone(consumer),
            sequence: message.sequence,
            message: Arc::new(message),
            request_metadata: BTreeMap::new(),
            policy,
            expires_at,
        }
    }

    /// Returns a source's message and its retry rule. A message with its own dead-letter queue is always dead-lettered,
    /// and its own receive limit applies.
    pub(super) fn with_retry_rule(
        context: &Arc<SourceContext>,
        consumer: &Arc<dyn StoredConsumer>,
        delivery: Delivery,
    ) -> (Self, RetryRule) {
        let binding = &context.binding;
        let has_own_queue = !delivery.policy.dead_letter_queue.is_empty();
        let own_limit = Some(delivery.policy.max_receive_count).filter(|limit| has_own_queue && *limit > 0);
        let rule = RetryRule {
            on_error: if has_own_queue { OnError::DeadLetter } else { binding.on_error },
            max_attempts: own_limit.unwrap_or(binding.max_receive_count),
            earlier_attempts: delivery.receive_count.saturating_sub(1),
        };
        (Self::new(context, consumer, delivery), rule)
    }

    /// Returns whether it had expired at `time`, in nanoseconds since the Unix epoch.
    pub(super) fn has_expired(&self, time: u64) -> bool {
        self.expires_at > 0 && self.expires_at.unsigned_abs() < time
    }

    /// Returns whether the dead-letter exchange of its queue takes it. Only the binding's own setting overrides that.
    pub(super) fn goes_to_exchange(&self) -> bool {
        let has_exchange = self.consumer.as_local_queue().is_some_and(LocalQueue::has_dead_letter_exchange);

        has_exchange && !self.context.binding.has_own_dead_letter_queue
    }

    /// Hands it to the dead-letter exchange of its queue, which settles it.
    pub(super) async fn reject(&self) {
        let Some(rejection) = self.consumer.as_local_queue().map(|queue| queue.reject(self.sequence)) else { return };

        if let Err(error) = rejection.await {
            let binding = &*self.context.binding.name;
            let id = &self.message.id;
            tracing::warn!(binding, id, %error, "could not dead-letter the message; it may be redelivered");
        }
    }

    /// Stores its dead letter. The queue is chosen for each attempt, because the rule or a permission may change.
    pub(super) async fn dead_letter(&self, attempts: u32, reason: &str) {
        let send = || (self.dead_letter_queue(), self.try_dead_letter(attempts, reason));
        self.context.until_stored(send).await;
    }

    /// Makes one attempt to store its dead letter.
    async fn try_dead_letter(&self, attempts: u32, reason: &str) -> Result<(), Failure> {
        let context = &self.context;
        let failed = Failed {
            binding: &context.binding,
            source: context.source,
            message: &self.message,
            request_metadata: &self.request_metadata,
            attempts,
            reason,
        };
        context.send_dead_letter(failed.dead_letter(self.dead_letter_queue()), &self.policy).await
    }

    /// Returns the queue for its dead letter: the message's own, or else that of the binding or of the queue's rule.
    pub(super) fn dead_letter_queue(&self) -> String {
        if !self.policy.dead_letter_queue.is_empty() {
            return self.policy.dead_letter_queue.clone();
        }
        self.queue_rule(0).dead_letter_queue.unwrap_or_else(|| self.context.binding.dead_letter_queue.clone())
    }

    /// Adds the message's policy and remaining TTL to a request. The delay is omitted because it has already elapsed.
    fn add_policy(&self, request: &mut Request) {
        let mut add =
            |name: &str, value: String| drop(request.metadata.insert(format!("{POLICY_TAG_PREFIX}{name}"), value));
        if self.expires_at > 0 {
            let remaining = self.expires_at.saturating_sub_unsigned(runtime::wall().0);
            // Use at least one second, because 0 means that the message never expires.
            add("expiration_seconds", (remaining / 1_000_000_000).max(1).to_string());
        }
        if self.policy.max_receive_count > 0 {
            add("max_receive_count", self.policy.max_receive_count.to_string());
        }
        if !self.policy.dead_letter_queue.is_empty() {
            add("dead_letter_queue", self.policy.dead_letter_queue.clone());
        }
    }
}

/// Returns the backoff for reconnecting to a source or target.
pub(super) fn reconnect_backoff(initial: Duration) -> Backoff {
    Backoff::new(initial, MAX_BACKOFF).with_jitter(25, runtime::random())
}
