//! The interface through which a binding uses a broker, in this process or over the network.
//!
//! The node implements it with a caller that has the binding's own identity, without a socket and without copying
//! bodies. For the address of another broker, a gRPC client implements the same methods.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
/// A channel's messaging pattern. It is renamed because in this crate a "kind" is a kind of source or target.
pub use kubemq_broker::Kind as Pattern;
/// What a [`QueueWait`] covers.
pub use kubemq_broker::WaitScope as QueueScope;
use kubemq_listener::ingest::IngestBudget;

use crate::dead_letter::DeadLetter;
use crate::mirror::Mirrors;
use crate::saved_value::{SavedValue, ValueKey};
use crate::trace::RequestTracer;
use crate::{Failure, Message};

/// The delivery policy of a queue message. It does not apply to other patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The TTL in seconds; 0 means that the message never expires.
    pub expiration_seconds: u32,
    /// The delivery delay in seconds.
    pub delay_seconds: u32,
    /// How many times the message may be received before it is dead-lettered; 0 means the broker's limit.
    pub max_receive_count: u32,
    /// The message's dead-letter queue; empty if it has none.
    pub dead_letter_queue: String,
}

/// A stored message that was delivered to the binding and is not settled yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The message. It is settled by its sequence.
    pub message: Message,
    /// How many times it was delivered, including this delivery.
    pub receive_count: u32,
    /// The policy that it was sent with.
    pub policy: Policy,
    /// When it expires, in nanoseconds since the Unix epoch; 0 means never.
    pub expires_at: i64,
    /// Its priority in a local queue.
    pub priority: u8,
}

/// The outcome of [`Broker::store_in_order`].
#[derive(Debug)]
pub struct StoredPrefix {
    /// How many of the first messages are stored.
    pub count: usize,
    /// Why the next one is not, unless it was not tried. If the broker is unavailable, a longer prefix may be stored.
    pub failure: Option<Failure>,
}

impl StoredPrefix {
    /// Sends only the first message.
    pub(crate) async fn send_first(
        broker: &(impl Broker + ?Sized),
        pattern: Pattern,
        messages: Vec<(Message, Policy)>,
    ) -> Self {
        let Some((message, policy)) = messages.into_iter().next() else { return Self { count: 0, failure: None } };
        let failure = broker.send(pattern, message, &policy).await.err();
        Self { count: usize::from(failure.is_none()), failure }
    }
}

/// What has happened in a local queue that concerns a consumer's prefetched messages.
#[derive(Debug, Default)]
pub struct QueueChanges {
    /// The held sequences that were purged or removed. They are listed until they are released or settled.
    pub removed: BTreeSet<u64>,
    /// An upper bound of the priorities that have arrived since the last check.
    pub new_priority: u8,
}

/// A wait that the target has asked for in its response to a queue message.
#[derive(Clone, Copy, Debug)]
pub struct QueueWait {
    /// The number by which the binding refers to it.
    pub id: u64,
    /// The message.
    pub sequence: u64,
    /// What waits.
    pub scope: QueueScope,
    /// How long.
    pub delay: Duration,
}

/// What the rule of a queue says about a message that has failed. What it does not set is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueRule {
    /// How many times a message may fail.
    pub max_receive_count: Option<u32>,
    /// The queue for messages that reach that limit, provided that the consumer may write to it.
    pub dead_letter_queue: Option<String>,
    /// How long the message waits before its next attempt.
    pub backoff: Option<Duration>,
}

/// What to consume from a channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The channel. For events, it may contain wildcards.
    pub channel: String,
    /// The consumer group, whose members share the messages; empty to receive all messages.
    pub group: String,
    /// Where a new subscriber to stored events starts.
    pub start: Start,
    /// The name of its offset in the local broker, if that is not the client id.
    pub offset_name: Option<String>,
    /// Whether it gets its group's pub/sub messages only while no other member does. Only the local broker honors this.
    pub is_standby: bool,
}

/// Where a new subscriber to stored events starts. A returning subscriber resumes at its saved offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// At the next event to be stored.
    #[default]
    New,
    /// At the oldest retained event.
    First,
    /// At the most recent event.
    Last,
    /// At this sequence.
    Sequence(u64),
    /// At the first event stored at or after this time, in seconds since the Unix epoch.
    Time(u64),
    /// At the first event stored within this many seconds before now.
    Ago(u64),
}

/// A response to a command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RpcResponse {
    /// Whether the request was executed.
    pub executed: bool,
    /// The error message; empty on success.
    pub error: String,
    /// The metadata (queries only).
    pub metadata: String,
    /// The body (queries only).
    pub body: Bytes,
    /// Tags.
    pub tags: BTreeMap<String, String>,
}

/// A message received by a subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IncomingMessage {
    /// The event, command or query.
    pub message: Message,
    /// Where to send the response; `None` for events.
    pub reply_to: Option<ReplyTo>,
}

/// The information needed to respond to a command or a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplyTo {
    /// The request id.
    pub id: String,
    /// The channel on which the requester waits for the response.
    pub reply_channel: String,
    /// How long the requester waits, measured from when it sent the request.
    pub timeout: Duration,
}

/// The local broker, in which the bindings run.
pub trait LocalBroker: Send + Sync + 'static {
    /// Returns a client of this broker with the given client id and that client's permissions.
    fn client(&self, client: &str) -> Arc<dyn Broker>;

    /// Returns this broker for one run of a binding that moves between nodes.
    fn fenced(&self, _binding: &str) -> Option<FencedBroker> {
        None
    }

    /// Returns a value that a binding keeps across restarts and failovers.
    fn saved_value(&self, key: ValueKey<'_>) -> Box<dyn SavedValue>;

    /// Opens the queue in which redriven dead letters wait for a binding whose source is not a queue.
    fn return_queue(&self, _binding: &str) -> Option<Box<dyn StoredConsumer>> {
        None
    }

    /// Returns the broker's unique, stable id.
    fn id(&self) -> String;

    /// Returns the id under which Kafka clients know the broker's cluster.
    fn cluster_id(&self) -> Option<String> {
        None
    }

    /// Returns whether `address` (`host:port`) is this broker's own.
    fn is_own_address(&self, address: &str) -> bool;

    /// Returns what the ports that bindings open share with the broker's own.
    fn port_settings(&self) -> PortSettings {
        PortSettings::default()
    }

    /// Returns the tracer for the requests of a binding, if the broker records spans.
    fn tracer(&self, _binding: &str) -> Option<Box<dyn RequestTracer>> {
        None
    }

    /// Returns a verifier for the tokens of external callers. It applies the same checks as the broker does for its own
    /// clients.
    ///
    /// # Errors
    ///
    /// A permanent failure if the key cannot verify any token.
    fn verifier(&self, tokens: &TokenRequirements) -> Result<Verifier, Failure>;
}

/// The local broker, for one run of a binding.
pub struct FencedBroker {
    /// Once it has opened a consumer or loaded a value, the acknowledgements, offsets and saves of earlier runs have no
    /// effect, on whichever node they were made.
    pub broker: Arc<dyn LocalBroker>,
    /// Completes when those of this run have no effect either. The run must then end at once.
    pub ended: BoxFuture<'static, Failure>,
}

/// What the ports that bindings open share with the broker's own.
#[derive(Clone, Default)]
pub struct PortSettings {
    /// The memory budget for incoming requests.
    pub ingest: IngestBudget,
    /// The accepted host names, in addition to addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Whether the broker's clients must authenticate.
    pub authenticates: bool,
    /// The address on which the broker serves its clients; `None` if it serves only its own machine.
    pub interface: Option<IpAddr>,
}

/// The requirements for a valid token.
#[derive(Default)]
pub struct TokenRequirements {
    /// The verification key: a shared secret, a public key in PEM, or a key set in JSON.
    pub key: String,
    /// The signature algorithm, such as HS256. Only a key set names its own algorithms.
    pub algorithm: Option<String>,
    /// The accepted issuers; empty accepts any.
    pub issuers: Vec<String>,
    /// The accepted audiences; empty accepts any.
    pub audiences: Vec<String>,
}

/// Verifies a token. Returns its subject, if it has one, or the reason for rejecting it.
pub type Verifier = Arc<dyn Fn(&str) -> Result<Option<Arc<str>>, String> + Send + Sync>;

/// A client of a broker. Every method runs with that client's permissions.
#[async_trait]
pub trait Broker: Send + Sync + 'static {
    /// Sends a queue message, an event or a stored event to its channel. A stored message is durable when this returns.
    /// The message keeps its id, or is assigned one. If it names a client, it is sent under that client id, but with
    /// this client's permissions.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the message was not sent. If the broker is unavailable, the outcome is unknown.
    async fn send(&self, pattern: Pattern, message: Message, policy: &Policy) -> Result<(), Failure>;

    /// Sends queue messages or stored events that name no client, each with its policy, and returns the result of each
    /// as [`send`](Broker::send) would. The local broker stores them in order, with one commit.
    async fn store_all(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> Vec<Result<(), Failure>> {
        let mut results = Vec::with_capacity(messages.len());
        for (message, policy) in messages {
            results.push(self.send(pattern, message, &policy).await);
        }
        results
    }

    /// Stores a prefix of queue messages or stored events that name no client: none is stored unless all before it are.
    /// The first one is always tried.
    async fn store_in_order(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> StoredPrefix {
        StoredPrefix::send_first(self, pattern, messages).await
    }

    /// Stores a dead letter. The local broker applies no rule to it, and keeps `policy` for when it is redriven. For
    /// another broker it is an ordinary message.
    ///
    /// # Errors
    ///
    /// As [`send`](Broker::send).
    async fn send_dead_letter(&self, dead_letter: DeadLetter, _policy: &Policy) -> Result<(), Failure> {
        self.send(Pattern::Queue, dead_letter.into_tagged_message(), &Policy::default()).await
    }

    /// Sends a command or a query to the responders of its channel, and waits for the response.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the request could not be sent or timed out.
    async fn request(&self, pattern: Pattern, message: Message, timeout: Duration) -> Result<RpcResponse, Failure>;

    /// Opens a consumer on a queue or on stored events.
    ///
    /// # Errors
    ///
    /// [`Failure`] if this client lacks permission, or the channel cannot be read now.
    async fn open(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure>;

    /// Gives a subscriber to stored events an offset, unless it has one: at the channel's end, or at the time `since`, in
    /// nanoseconds since the Unix epoch. Only the local broker does this.
    ///
    /// # Errors
    ///
    /// As [`open`](Broker::open).
    async fn create_offset(&self, _subscription: &Subscription, _since: Option<u64>) -> Result<(), Failure> {
        Ok(())
    }

    /// Like [`create_offset`](Broker::create_offset), but just after the event with this sequence.
    async fn create_offset_after(&self, _subscription: &Subscription, _sequence: u64) -> Result<(), Failure> {
        Ok(())
    }

    /// Marks a subscription's saved offset as used, so that retention spares the events after it. Only the local broker
    /// does that.
    async fn refresh_offset(&self, _subscription: &Subscription) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the sequence after which a subscription resumes. Only the local broker knows it.
    fn saved_offset(&self, _subscription: &Subscription) -> Option<u64> {
        None
    }

    /// Moves a subscription's saved offset before the first event. Only the local broker does that.
    async fn rewind_offset(&self, _subscription: &Subscription) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the id of a channel of stored events, which changes when the channel is deleted and created again. Only the
    /// local broker knows it.
    fn events_store_id(&self, _channel: &str) -> Option<u64> {
        None
    }

    /// Like [`events_store_id`](Broker::events_store_id), but only if the subscription has an offset in that channel.
    fn subscribed_events_store_id(&self, _subscription: &Subscription) -> Option<u64> {
        None
    }

    /// Like [`send`](Broker::send), with the `Idempotency-Key` of the HTTP request that became the message, or an
    /// empty key. Returns whether the channel's `dedupBy` rule took it for a duplicate, which only the local broker reports.
    ///
    /// # Errors
    ///
    /// The same.
    async fn send_keyed(
        &self,
        pattern: Pattern,
        message: Message,
        policy: &Policy,
        _key: &str,
    ) -> Result<bool, Failure> {
        self.send(pattern, message, policy).await.map(|()| false)
    }

    /// Subscribes to events, commands or queries. Messages sent after this returns are received.
    ///
    /// # Errors
    ///
    /// [`Failure`] if this client lacks permission, or cannot subscribe now.
    async fn subscribe(
        &self,
        pattern: Pattern,
        subscription: &Subscription,
    ) -> Result<Box<dyn PubSubSubscriber>, Failure>;

    /// Responds to a command or a query.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the response is invalid. It is not an error if the requester has stopped waiting.
    async fn respond(&self, reply_to: &ReplyTo, response: RpcResponse) -> Result<(), Failure>;

    /// Returns the mirrors that this client may write. Only the local broker has them.
    fn mirrors(&self) -> Option<Arc<dyn Mirrors>> {
        None
    }

    /// Checks that the broker is reachable and accepts messages.
    ///
    /// # Errors
    ///
    /// [`Failure`] if it is unreachable, does not accept messages, or rejects this client.
    async fn probe(&self) -> Result<(), Failure>;
}

/// Consumes a channel's stored messages. Dropping it releases its unsettled messages to other consumers.
#[async_trait]
pub trait StoredConsumer: Send + Sync + 'static {
    /// Receives messages in order: waits for one, then adds those that are already available, up to the limit. Returns
    /// an empty list when `wait` elapses. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the channel cannot be read now. No message was received in that case.
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure>;

    /// Returns whether the channel is known to deliver one message of each key at a time.
    fn is_ordered_by_key(&self) -> bool {
        false
    }

    /// Returns the key that the channel's rule gives a message. Only a local queue has one.
    fn key_of<'a>(&self, _message: &'a Message) -> Option<&'a str> {
        None
    }

    /// Like [`receive`](StoredConsumer::receive), but also receives later messages of the keys that this consumer
    /// holds, and may return an empty list early. The caller must keep them in order.
    ///
    /// # Errors
    ///
    /// The same.
    async fn receive_with_successors(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        self.receive(max_messages, wait).await
    }

    /// Acknowledges messages by sequence, so that they are never redelivered. Ignores sequences that this consumer does
    /// not hold.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the outcome is unknown. The messages may be redelivered.
    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure>;

    /// Returns a failed message for redelivery. The delivery counts against its receive limit, and the message keeps
    /// its position. If this was its last allowed delivery, its own policy decides where it goes.
    ///
    /// # Errors
    ///
    /// As [`settle`](StoredConsumer::settle).
    async fn nack(&self, sequence: u64) -> Result<(), Failure>;

    /// Counts another attempt at a held message against the rate limits of its queue. Returns `None` once the attempt may
    /// start, or else after what time to call this again. Only a local queue has such limits.
    async fn take_retry_turn(&self, _sequence: u64) -> Option<Duration> {
        None
    }

    /// Returns the current rule for a message that has failed this many times. Only a local queue has one.
    fn rule(&self, _attempts: u32) -> QueueRule {
        QueueRule::default()
    }

    /// Returns how many messages are waiting behind those already received, if known.
    fn lag(&self) -> Option<u64> {
        None
    }

    /// Returns what only a consumer of a queue in the local broker can do.
    fn as_local_queue(&self) -> Option<&dyn LocalQueue> {
        None
    }

    /// Returns what only a consumer of a queue in another broker can do.
    fn as_remote_queue(&self) -> Option<&dyn RemoteQueue> {
        None
    }
}

/// A stored message that a consumer holds.
#[derive(Clone, Copy)]
pub(crate) struct HeldMessage<'a> {
    pub(crate) consumer: &'a dyn StoredConsumer,
    pub(crate) sequence: u64,
}

impl HeldMessage<'_> {
    /// See [`StoredConsumer::take_retry_turn`].
    pub(crate) async fn take_retry_turn(self) -> Option<Duration> {
        self.consumer.take_retry_turn(self.sequence).await
    }
}

/// A consumer of a queue in another broker.
#[async_trait]
pub trait RemoteQueue: Sync {
    /// Returns whether the broker may count a crash or a timeout against the messages that this consumer holds.
    fn counts_held_messages(&self) -> bool;

    /// Returns all unsettled messages to their positions in the queue, without counting the delivery.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the connection is lost.
    async fn release_all(&self) -> Result<(), Failure>;

    /// Receives the released messages again, and up to `extra` more, in polls of at most `poll_size`.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the queue cannot be read now.
    async fn reacquire(&self, extra: usize, poll_size: usize) -> Result<Reacquired, Failure>;
}

/// How a remote queue has changed while a consumer's messages were released.
#[derive(Debug)]
pub struct Reacquired {
    /// The sequences that did not return, for example because another consumer has them.
    pub gone: BTreeSet<u64>,
    /// The messages that the consumer did not have before.
    pub new: Vec<Delivery>,
}

/// A consumer of a queue in the local broker. Its prefetched messages follow the queue's pause and their TTL.
pub trait LocalQueue {
    /// Checks this node's copy of the queue, without a request to the leader.
    fn changes(&self) -> QueueChanges;

    /// Returns whether it holds messages of a queue that is paused.
    fn is_paused(&self) -> bool;

    /// Checks that the queue of the messages that it holds still exists.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the queue was deleted. The consumer must then be dropped, together with its messages.
    fn check_exists(&self) -> Result<(), Failure>;

    /// Shows operators which held messages back off. `backoffs` has the time until each next attempt, by sequence.
    fn show_backoffs(&self, backoffs: &BTreeMap<u64, Duration>);

    /// Returns messages to their positions in the queue. The delivery is not counted.
    fn release(&self, sequences: &[u64]);

    /// Returns whether the queue was declared with a dead-letter exchange.
    fn has_dead_letter_exchange(&self) -> bool;

    /// Hands a message to that exchange. After a failure the message is redelivered.
    fn reject(&self, sequence: u64) -> BoxFuture<'static, Result<(), Failure>>;

    /// Returns whether the queue's rule limits the rate of its deliveries.
    fn has_rate(&self) -> bool;

    /// Returns whether the queue's rule makes its keys take turns.
    fn is_fair(&self) -> bool;

    /// Returns whether the queue's rule gives its messages keys.
    fn has_keys(&self) -> bool;

    /// Returns the held messages whose keys an operator has paused.
    fn of_paused_keys(&self) -> BTreeSet<u64>;

    /// Returns whether the queue's rule takes the keys of its messages from this tag.
    fn is_keyed_by(&self, tag: &str) -> bool;

    /// Makes the queue itself wait, for all consumers, if it can. The message stays held.
    fn postpone(&self, wait: QueueWait);

    /// Returns how much longer the whole queue waits, if a consumer has postponed it.
    fn remaining_wait(&self) -> Option<Duration>;

    /// Ends a wait of [`Self::postpone`], because its message is skipped.
    fn end_wait(&self, id: u64);

    /// Returns the ids of the waits that have ended early since the last call, as `kubemq queues resume` ends them.
    fn take_ended_waits(&self) -> BTreeSet<u64>;
}

/// Receives pub/sub messages, which are not stored. Dropping it ends the subscription.
#[async_trait]
pub trait PubSubSubscriber: Send + 'static {
    /// Waits for the next message. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Failure`] if the subscription has ended.
    async fn next(&mut self) -> Result<IncomingMessage, Failure>;

    /// Makes a standby an ordinary member of its group.
    fn activate(&self) {}

    /// Makes the local broker send no more messages, and waits for those in transit.
    async fn withdraw(&mut self) {}
}
