//! The in-process implementation of the broker interface that bindings use.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::poll_fn;
use kubemq_access::Security;
use kubemq_access::tokens::{SignatureAlgorithm, TokenRules};
use kubemq_connectors::broker::{
    Broker, FencedBroker, IncomingMessage, LocalBroker, Pattern, Policy, PortSettings, PubSubSubscriber, ReplyTo,
    RpcResponse, Start, StoredConsumer, StoredPrefix, Subscription, TokenRequirements, Verifier,
};
use kubemq_connectors::dead_letter::DeadLetter;
use kubemq_connectors::mirror::Mirrors;
use kubemq_connectors::saved_value::{SavedValue, ValueKey};
use kubemq_connectors::trace::RequestTracer;
use kubemq_connectors::{Failure, Message};
use kubemq_formats::{Enqueue, Request, RequestKind, Response, Subscriber, names};
use kubemq_gateway::{Caller, Gateway, IdempotencyKey, Identity, Relay, Session};
use kubemq_listener::ingest::IngestBudget;
use kubemq_policy::access::Access;
use kubemq_port_kafka::Kafka;
use kubemq_proto::subscribe::{CompatibilityMode, Position};
use kubemq_raft::Status;
use kubemq_replica::connection::Connection;
use kubemq_replica::{NodeStatus, Proposer, Replica, StateReader};
use kubemq_runtime::sync::watch;

use super::failure::{classify, classify_stored};
use super::mirror::NodeMirrors;
use super::own_address;
use super::queue_waits::QueueWaits;
use super::saved_value::ReplicatedValue;
use super::stored::{QueueConsumer, StoredEvents};
use super::tenure::Tenure;
use super::traces::BindingTracer;
use crate::state::BindingStore;

/// The local node, its authorization policy and its gRPC address.
#[derive(Clone)]
pub struct NodeBroker {
    gateway: Gateway,
    /// Fills mirror topics.
    kafka: Kafka,
    store: BindingStore,
    state: StateReader,
    proposer: Proposer,
    status: NodeStatus,
    access: Access,
    address: SocketAddr,
    raft_status: watch::Receiver<Status>,
    ports: PortSettings,
    /// Set if this serves one run of one binding.
    tenure: Option<Arc<Tenure>>,
}

impl NodeBroker {
    /// Creates the interface for a node with the given gRPC address.
    #[must_use]
    pub fn new(replica: &Replica, gateway: Gateway, kafka: Kafka, access: Access, address: SocketAddr) -> Self {
        Self {
            store: BindingStore::new(replica, &gateway),
            state: replica.state(),
            proposer: replica.proposer(),
            status: replica.status(),
            gateway,
            kafka,
            access,
            address,
            raft_status: replica.raft().watch(),
            ports: PortSettings::default(),
            tenure: None,
        }
    }

    /// Makes the ports of bindings share the node's ingest budget and security settings.
    #[must_use]
    pub fn with_ports(self, security: &Security, ingest: IngestBudget) -> Self {
        let ports = PortSettings {
            ingest,
            hosts: security.hosts().to_vec(),
            authenticates: security.authenticates(),
            interface: (!security.is_local_only(kubemq_access::Audience::Clients)).then(|| self.address.ip()),
        };
        Self { ports, ..self }
    }
}

impl LocalBroker for NodeBroker {
    fn client(&self, client: &str) -> Arc<dyn Broker> {
        let caller = Caller { identity: Identity::of(client), access: self.access.clone(), ..Caller::default() };
        let session = self.gateway.session(caller);
        Arc::new(Client {
            relay: session.sender().relay(),
            session,
            kafka: self.kafka.clone(),
            state: self.state.clone(),
            proposer: self.proposer.clone(),
            status: self.status.clone(),
            name: client.into(),
            tenure: self.tenure.clone(),
        })
    }

    fn fenced(&self, binding: &str) -> Option<FencedBroker> {
        let tenure = Arc::new(Tenure::new(self.store.clone(), binding));
        let broker = Arc::new(Self { tenure: Some(Arc::clone(&tenure)), ..self.clone() });

        Some(FencedBroker { broker, ended: Box::pin(async move { tenure.ended().await }) })
    }

    fn saved_value(&self, ValueKey { binding, address, name }: ValueKey<'_>) -> Box<dyn SavedValue> {
        let state = self.store.binding_state(binding, address, name);
        Box::new(ReplicatedValue { state, tenure: self.tenure.clone() })
    }

    /// The queue belongs to the binding, so no permission is needed, and the consumer is not listed as a client.
    fn return_queue(&self, binding: &str) -> Option<Box<dyn StoredConsumer>> {
        let consumer =
            self.gateway.session(Caller::default()).receiver().consumer(String::new(), names::return_queue(binding));
        Some(Box::new(QueueConsumer::without_traffic(consumer.ok()?, self.state.clone())))
    }

    fn id(&self) -> String {
        // All nodes of a cluster return the same value: the lowest member id, which rarely changes.
        let status = self.raft_status.borrow();
        let first = status.voters.keys().chain(status.learners.keys()).min().copied();
        format!("{:x}", first.unwrap_or_else(|| self.gateway.node_id()))
    }

    fn cluster_id(&self) -> Option<String> {
        self.gateway.catalog().cluster_id()
    }

    fn is_own_address(&self, address: &str) -> bool {
        own_address::matches(self.address, address)
    }

    fn port_settings(&self) -> PortSettings {
        self.ports.clone()
    }

    fn tracer(&self, binding: &str) -> Option<Box<dyn RequestTracer>> {
        Some(Box::new(BindingTracer { tracer: self.gateway.traces().tracer()?.clone(), binding: binding.to_owned() }))
    }

    fn verifier(&self, tokens: &TokenRequirements) -> Result<Verifier, Failure> {
        verifier(tokens, self.gateway.runtime().clock.clone())
    }
}

/// Returns the verifier for the callers of a binding that has its own token key.
///
/// # Errors
///
/// A permanent [`Failure`] if the key or the algorithm is invalid.
pub(super) fn verifier(tokens: &TokenRequirements, clock: kubemq_runtime::Clock) -> Result<Verifier, Failure> {
    let TokenRequirements { key, algorithm, issuers, audiences } = tokens;
    let signature_algorithm =
        algorithm.as_deref().map(SignatureAlgorithm::from_name).transpose().map_err(Failure::permanent)?;
    let rules = TokenRules { audience: audiences.clone(), issuer: issuers.clone(), ..TokenRules::default() };
    let verifier = kubemq_access::tokens::Verifier::with_key(key, signature_algorithm, rules);
    let verifier = verifier.map_err(|error| Failure::permanent(format_args!("invalid token key: {error}")))?;
    Ok(Arc::new(move |token| verifier.client_of(token, clock.wall()).map_err(|error| error.to_string())))
}

/// The client that one binding acts as.
struct Client {
    session: Session,
    kafka: Kafka,
    /// Sends the messages that already have a client id.
    relay: Relay,
    state: StateReader,
    proposer: Proposer,
    status: NodeStatus,
    name: String,
    tenure: Option<Arc<Tenure>>,
}

impl Client {
    /// Fails while the node is out of service, so that the caller of an `http` source tries another one.
    fn check_in_service(&self) -> Result<(), Failure> {
        let outage = self.status.outage();
        outage.map_or(Ok(()), |outage| Err(classify(kubemq_gateway::Error::Unavailable(outage.into()))))
    }

    /// Converts a message to send. It is from this client unless it names another.
    fn outgoing(&self, message: Message) -> kubemq_formats::Message {
        let Message { id, client, channel, metadata, body, tags, .. } = message;
        let client = if client.is_empty() { self.name.clone() } else { client };
        kubemq_formats::Message { id, client, channel, metadata, body, tags }
    }

    fn outgoing_all(&self, messages: Vec<(Message, Policy)>) -> Vec<Enqueue> {
        messages.into_iter().map(|(message, policy)| queue_message(self.outgoing(message), &policy)).collect()
    }

    /// Returns the session for a subscription to stored events.
    fn session_for(&self, subscription: &Subscription) -> Session {
        let mut session = self.session.clone();
        session.caller.offset_name = subscription.offset_name.as_deref().map(Arc::from);
        session
    }

    fn subscriber(&self, Subscription { channel, group, .. }: &Subscription) -> Subscriber {
        Subscriber { client: self.name.clone(), channel: channel.clone(), group: group.clone() }
    }
}

/// Converts a binding's start. Its time is in seconds, even if strict mode reads the times of clients as nanoseconds.
fn position(start: Start) -> Position {
    match start {
        Start::New => Position::New,
        Start::First => Position::First,
        Start::Last => Position::Last,
        Start::Sequence(sequence) => Position::Sequence(sequence),
        Start::Time(seconds) => Position::at_time(seconds, CompatibilityMode::Lenient),
        Start::Ago(seconds) => Position::seconds_ago(seconds),
    }
}

#[async_trait]
impl Broker for Client {
    async fn send(&self, pattern: Pattern, message: Message, policy: &Policy) -> Result<(), Failure> {
        self.send_keyed(pattern, message, policy, "").await.map(drop)
    }

    async fn send_keyed(
        &self,
        pattern: Pattern,
        message: Message,
        policy: &Policy,
        key: &str,
    ) -> Result<bool, Failure> {
        self.check_in_service()?;

        let mut session = Cow::Borrowed(&self.session);
        if let Some(key) = IdempotencyKey::new(key) {
            session.to_mut().caller.idempotency_key = Some(key.with_generated_ids());
        }
        let is_relayed = !message.client.is_empty();
        let message = self.outgoing(message);
        let published = match pattern {
            Pattern::Queue => {
                let message = queue_message(message, policy);
                if is_relayed {
                    self.relay.send(message).await.map_err(classify)?
                } else {
                    session.sender().send(message).await
                }
            }
            Pattern::EventsStore if is_relayed => self.relay.store_event(message).await.map_err(classify)?,
            Pattern::EventsStore => session.events().store_event(message).await.map_err(classify)?,
            Pattern::Events if is_relayed => self.relay.send_event(message).await.map_err(classify)?,
            Pattern::Events => self.session.events().send_event(message).await.map_err(classify)?,
            Pattern::Exchange => return Err(Failure::permanent("a binding cannot send to an exchange")),
            Pattern::Commands | Pattern::Queries => {
                return Err(Failure::permanent(
                    "commands and queries must be sent as requests, not as one-way messages",
                ));
            }
        };
        published.result.map(|receipt| receipt.is_duplicate).map_err(classify_stored)
    }

    async fn store_all(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> Vec<Result<(), Failure>> {
        if let Err(failure) = self.check_in_service() {
            return vec![Err(failure); messages.len()];
        }

        let messages = self.outgoing_all(messages);
        let all = match pattern {
            Pattern::Queue => self.session.sender().send_all(messages).await,
            _ => self.session.events().store_events(messages.into_iter().map(|event| event.message).collect()).await,
        };
        all.into_iter().map(|published| published.result.map(drop).map_err(classify_stored)).collect()
    }

    async fn store_in_order(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> StoredPrefix {
        if let Err(failure) = self.check_in_service() {
            return StoredPrefix { count: 0, failure: Some(failure) };
        }

        let mut results = self.session.sender().store_in_order(pattern, self.outgoing_all(messages)).await;
        let error = results.pop_if(|last| last.result.is_err()).and_then(|last| last.result.err());
        StoredPrefix { count: results.len(), failure: error.map(classify_stored) }
    }

    async fn send_dead_letter(&self, dead_letter: DeadLetter, policy: &Policy) -> Result<(), Failure> {
        let DeadLetter { message, reason, attempts, pattern, origin, binding } = dead_letter;
        let origin = kubemq_gateway::send::Origin {
            kind: pattern,
            channel: origin,
            binding: Some(binding),
            is_kind_unknown: false,
        };
        let record = kubemq_gateway::send::DeadLetter { reason, attempts: Some(attempts), origin };
        let published =
            self.session.sender().send_dead_letter(queue_message(self.outgoing(message), policy), &record).await;
        published.result.map(drop).map_err(classify_stored)
    }

    async fn request(&self, pattern: Pattern, message: Message, timeout: Duration) -> Result<RpcResponse, Failure> {
        self.check_in_service()?;

        let is_relayed = !message.client.is_empty();
        let kind = if pattern == Pattern::Queries { RequestKind::Query } else { RequestKind::Command };
        let request = Request { kind, message: self.outgoing(message), timeout, ..Request::default() };
        let response =
            if is_relayed { self.relay.request(request).await } else { self.session.requests().request(request).await };
        let Response { executed, reason, message, .. } = response.map_err(classify)?;
        Ok(RpcResponse { executed, error: reason, metadata: message.metadata, body: message.body, tags: message.tags })
    }

    async fn open(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure> {
        let connection = match &self.tenure {
            Some(tenure) => Connection::fenced(tenure.fence().await?.clone()),
            None => Connection::with_explicit_confirmation(),
        };

        if pattern == Pattern::Queue {
            let consumer =
                self.session.receiver().consumer(self.name.clone(), subscription.channel.clone()).map_err(classify)?;
            let clock = self.session.runtime().clock.clone();
            let waits = QueueWaits::new(self.state.clone(), self.proposer.clone(), clock);
            let consumer = QueueConsumer::new(consumer, self.state.clone(), waits);
            return Ok(Box::new(consumer.with_tenure(self.tenure.clone())));
        }

        // Events that were received but not processed when the binding stops are delivered again.
        let mut session = self.session_for(subscription);
        session.caller.connection = connection;
        let events = session
            .stored_events()
            .subscribe_stored(&self.subscriber(subscription), position(subscription.start))
            .await;
        Ok(Box::new(StoredEvents::new(events.map_err(classify_stored)?, self.session.runtime().clock.clone())))
    }

    async fn create_offset(&self, subscription: &Subscription, since: Option<u64>) -> Result<(), Failure> {
        // An age does not depend on how far this node's clock is from the leader's.
        let now = self.session.runtime().clock.wall().0;
        let position = since.map_or(Position::New, |since| Position::Ago(now.saturating_sub(since).max(1)));

        self.session_for(subscription)
            .stored_events()
            .create_offset(&self.subscriber(subscription), position)
            .await
            .map_err(classify_stored)
    }

    async fn create_offset_after(&self, subscription: &Subscription, sequence: u64) -> Result<(), Failure> {
        let position = Position::Sequence(sequence + 1);
        self.session_for(subscription)
            .stored_events()
            .create_offset(&self.subscriber(subscription), position)
            .await
            .map_err(classify_stored)
    }

    async fn refresh_offset(&self, subscription: &Subscription) -> Result<(), Failure> {
        self.session_for(subscription)
            .stored_events()
            .refresh_offset(&self.subscriber(subscription))
            .await
            .map_err(classify_stored)
    }

    fn saved_offset(&self, subscription: &Subscription) -> Option<u64> {
        self.session_for(subscription).stored_events().saved_offset(&self.subscriber(subscription))
    }

    async fn rewind_offset(&self, subscription: &Subscription) -> Result<(), Failure> {
        self.session_for(subscription)
            .stored_events()
            .rewind_offset(&self.subscriber(subscription))
            .await
            .map_err(classify_stored)
    }

    fn events_store_id(&self, channel: &str) -> Option<u64> {
        self.state.read_local(|state| Some(state.channel(Pattern::EventsStore, channel)?.id().0))
    }

    fn subscribed_events_store_id(&self, subscription: &Subscription) -> Option<u64> {
        Some(self.session_for(subscription).stored_events().channel_with_offset(&self.subscriber(subscription))?.0)
    }

    async fn subscribe(
        &self,
        pattern: Pattern,
        subscription: &Subscription,
    ) -> Result<Box<dyn PubSubSubscriber>, Failure> {
        let subscriber = self.subscriber(subscription);
        let mut session = self.session.clone();
        session.caller.is_standby = subscription.is_standby;

        let subscription = match pattern {
            Pattern::Commands => session.requests().subscribe_requests(RequestKind::Command, &subscriber).await,
            Pattern::Queries => session.requests().subscribe_requests(RequestKind::Query, &subscriber).await,
            _ => session.events().subscribe_events(&subscriber).await,
        };
        let expects_response = matches!(pattern, Pattern::Commands | Pattern::Queries);
        Ok(Box::new(PubSubSubscription { subscription: subscription.map_err(classify)?, expects_response }))
    }

    async fn respond(&self, request: &ReplyTo, response: RpcResponse) -> Result<(), Failure> {
        let RpcResponse { executed, error, metadata, body, tags } = response;
        let id = request.id.clone();
        let channel = request.reply_channel.clone();
        let message = kubemq_formats::Message { id, client: self.name.clone(), channel, metadata, body, tags };
        self.session
            .requests()
            .respond(Response { message, executed, reason: error, ..Response::default() })
            .await
            .map_err(classify)
    }

    fn mirrors(&self) -> Option<Arc<dyn Mirrors>> {
        Some(Arc::new(NodeMirrors::new(&self.kafka, &self.session, &self.name)))
    }

    /// Without a leader or free space nothing can be stored. Such an outage must not count against a message's retry
    /// limit.
    async fn probe(&self) -> Result<(), Failure> {
        self.session.sender().can_store().map_err(classify)
    }
}

/// A pub/sub subscription to events, commands or queries.
struct PubSubSubscription {
    subscription: kubemq_gateway::events::Subscription,
    expects_response: bool,
}

impl PubSubSubscription {
    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<IncomingMessage, Failure>> {
        let encoded = match self.subscription.poll_next(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(encoded)) => encoded,
            Poll::Ready(Err(error)) => return Poll::Ready(Err(classify(error))),
        };
        let event_arrival = |event: kubemq_formats::DeliveredEvent| IncomingMessage {
            message: to_message(event.message, 0, 0),
            reply_to: None,
        };
        let arrival = if self.expects_response {
            encoded.into_request().map(request_arrival)
        } else {
            encoded.into_event().map(event_arrival)
        };
        Poll::Ready(arrival.map_err(Failure::retryable))
    }
}

#[async_trait]
impl PubSubSubscriber for PubSubSubscription {
    async fn next(&mut self) -> Result<IncomingMessage, Failure> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn activate(&self) {
        self.subscription.activate();
    }

    async fn withdraw(&mut self) {
        self.subscription.withdraw().await;
    }
}

/// Converts a delivered message. The sequence and the time are 0 if it was not stored.
pub(super) fn to_message(message: kubemq_formats::Message, sequence: u64, sent_at: i64) -> Message {
    let kubemq_formats::Message { id, client, channel, metadata, body, tags } = message;
    Message { id, channel, sequence, sent_at, client, metadata, body, tags, ..Message::default() }
}

fn request_arrival(Request { message, reply_to, timeout, .. }: Request) -> IncomingMessage {
    let pending = ReplyTo { id: message.id.clone(), reply_channel: reply_to, timeout };
    IncomingMessage { message: to_message(message, 0, 0), reply_to: Some(pending) }
}

fn queue_message(message: kubemq_formats::Message, policy: &Policy) -> Enqueue {
    Enqueue { policy: (*policy != Policy::default()).then(|| session_policy(policy)), ..message.into() }
}

fn session_policy(policy: &Policy) -> kubemq_formats::Policy {
    let Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue } = policy.clone();
    kubemq_formats::Policy { expiration_seconds, delay_seconds, max_receive_count, dead_letter_queue }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_is_in_seconds() {
        assert_eq!(position(Start::Time(1_700_000_000)), Position::Time(1_700_000_000_000_000_000));
    }
}
