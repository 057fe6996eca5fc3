//! An in-memory broker, for testing code that uses the broker interface.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{Notify, mpsc, oneshot};

use kubemq_connectors::broker::{
    Broker, Delivery, IncomingMessage, LocalBroker, Pattern, Policy, PubSubSubscriber, QueueRule, ReplyTo, RpcResponse,
    StoredConsumer, StoredPrefix, Subscription, TokenRequirements, Verifier,
};
use kubemq_connectors::saved_value::{Content, SavedValue, ValueKey};
use kubemq_connectors::{Failure, Message};

/// The broker. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct MemoryBroker(Arc<Inner>);

#[derive(Default)]
struct Inner {
    state: Mutex<MemoryState>,
    changed: Notify,
}

#[derive(Default)]
struct MemoryState {
    /// The stored messages by channel and sequence, and whether each is in flight.
    stored: BTreeMap<String, BTreeMap<u64, (Delivery, bool)>>,
    sequence: u64,
    subscribers: Vec<(Pattern, String, mpsc::UnboundedSender<IncomingMessage>)>,
    pending_requests: BTreeMap<String, oneshot::Sender<RpcResponse>>,
    /// Whether sends are rejected.
    is_full: bool,
    /// The failure of each send of a body.
    rejections: BTreeMap<Bytes, Failure>,
    /// The number of messages in each call of `store_in_order`.
    ordered_calls: Vec<usize>,
    /// Every save of a value with its key, in order.
    saves: Vec<([String; 3], Content)>,
    /// The rule of all queues.
    rule: QueueRule,
}

impl MemoryBroker {
    fn state(&self) -> MutexGuard<'_, MemoryState> {
        self.0.state.lock().unwrap()
    }

    /// Makes the broker reject sends, or accept them again.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Makes the broker reject a body, except as a dead letter.
    pub(crate) fn reject(&self, body: &'static str, failure: Failure) {
        self.state().rejections.insert(body.into(), failure);
    }

    /// Returns the number of messages in each call of `store_in_order`.
    pub(crate) fn ordered_calls(&self) -> Vec<usize> {
        self.state().ordered_calls.clone()
    }

    /// Gives all queues this rule.
    pub(crate) fn set_rule(&self, rule: QueueRule) {
        self.state().rule = rule;
    }

    /// Returns the bodies of all values that were ever saved, in order.
    pub(crate) fn saves(&self) -> Vec<String> {
        self.state().saves.iter().map(|(_, content)| content.body.clone()).collect()
    }

    /// Stores a message.
    pub(crate) fn put(&self, channel: &str, body: &str, tags: &[(&str, &str)]) {
        let tags = tags.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let message = Message { channel: channel.into(), body: body.to_owned().into(), tags, ..Message::default() };
        self.store(message, &Policy::default());
    }

    /// Stores a message with a policy.
    pub(crate) fn store(&self, mut message: Message, policy: &Policy) {
        let mut state = self.state();
        state.sequence += 1;
        message.sequence = state.sequence;
        let channel = state.stored.entry(message.channel.clone()).or_default();
        channel.insert(message.sequence, (Delivery { message, policy: policy.clone(), ..Delivery::default() }, false));
        drop(state);
        self.0.changed.notify_waiters();
    }

    /// Returns a channel's stored messages, including those in flight.
    pub(crate) fn stored(&self, channel: &str) -> Vec<Message> {
        let state = self.state();
        let all = state.stored.get(channel).into_iter().flat_map(BTreeMap::values);
        all.map(|(delivery, _)| delivery.message.clone()).collect()
    }

    /// Waits until a channel has exactly `count` messages.
    pub(crate) async fn wait_for_count(&self, channel: &str, count: usize) -> Vec<Message> {
        let waiting = async {
            loop {
                let changed = self.0.changed.notified();
                let stored = self.stored(channel);
                if stored.len() == count {
                    return stored;
                }
                // The timeout covers changes that send no notification.
                tokio::time::timeout(Duration::from_millis(20), changed).await.ok();
            }
        };
        let stored = tokio::time::timeout(Duration::from_secs(3600), waiting).await;
        stored.unwrap_or_else(|_| panic!("{channel} holds {:?}", self.stored(channel)))
    }

    /// Sends a command or a query and waits for the response.
    pub(crate) async fn call(&self, pattern: Pattern, channel: &str, body: &str) -> RpcResponse {
        let message = Message { channel: channel.into(), body: body.to_owned().into(), ..Message::default() };
        self.request(pattern, message, Duration::from_secs(60)).await.unwrap()
    }
}

impl LocalBroker for MemoryBroker {
    fn client(&self, _: &str) -> Arc<dyn Broker> {
        Arc::new(self.clone())
    }

    fn saved_value(&self, ValueKey { binding, address, name }: ValueKey<'_>) -> Box<dyn SavedValue> {
        Box::new(MemoryValue { memory: self.clone(), key: [binding, address, name].map(str::to_owned) })
    }

    fn return_queue(&self, binding: &str) -> Option<Box<dyn StoredConsumer>> {
        let channel = format!("{binding}..redrive");
        Some(Box::new(MemoryConsumer { memory: self.clone(), channel, held: Mutex::default() }))
    }

    fn id(&self) -> String {
        "here".to_owned()
    }

    fn is_own_address(&self, address: &str) -> bool {
        address == "here:1"
    }

    fn verifier(&self, _: &TokenRequirements) -> Result<Verifier, Failure> {
        Err(Failure::permanent("tokens are not supported"))
    }
}

#[async_trait]
impl Broker for MemoryBroker {
    async fn send(&self, pattern: Pattern, message: Message, policy: &Policy) -> Result<(), Failure> {
        if self.state().is_full {
            return Err(Failure::unavailable("no space"));
        }
        if let Some(failure) = self.state().rejections.get(&message.body)
            && !message.channel.ends_with(".dead-letters")
        {
            return Err(failure.clone());
        }
        if pattern != Pattern::Events {
            self.store(message, policy);
            return Ok(());
        }
        self.deliver(pattern, &IncomingMessage { message, reply_to: None });
        Ok(())
    }

    async fn store_in_order(&self, pattern: Pattern, messages: Vec<(Message, Policy)>) -> StoredPrefix {
        self.state().ordered_calls.push(messages.len());
        let mut count = 0;
        for (message, policy) in messages {
            if let Err(failure) = self.send(pattern, message, &policy).await {
                return StoredPrefix { count, failure: Some(failure) };
            }
            count += 1;
        }
        StoredPrefix { count, failure: None }
    }

    async fn request(&self, pattern: Pattern, message: Message, timeout: Duration) -> Result<RpcResponse, Failure> {
        let (sender, response) = oneshot::channel();
        let id = {
            let mut state = self.state();
            state.sequence += 1;
            let id = state.sequence.to_string();
            state.pending_requests.insert(id.clone(), sender);
            id
        };
        let reply_to = Some(ReplyTo { id: id.clone(), reply_channel: id, timeout });
        while !self.deliver(pattern, &IncomingMessage { message: message.clone(), reply_to: reply_to.clone() }) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let response = tokio::time::timeout(timeout, response).await;
        response.map_err(|_| Failure::retryable("timeout"))?.map_err(Failure::retryable)
    }

    async fn open(&self, _: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure> {
        Ok(Box::new(MemoryConsumer {
            memory: self.clone(),
            channel: subscription.channel.clone(),
            held: Mutex::default(),
        }))
    }

    async fn subscribe(
        &self,
        pattern: Pattern,
        subscription: &Subscription,
    ) -> Result<Box<dyn PubSubSubscriber>, Failure> {
        let (sender, arrivals) = mpsc::unbounded_channel();
        self.state().subscribers.push((pattern, subscription.channel.clone(), sender));
        Ok(Box::new(MemorySubscriber(arrivals)))
    }

    async fn respond(&self, reply_to: &ReplyTo, response: RpcResponse) -> Result<(), Failure> {
        if let Some(waiting) = self.state().pending_requests.remove(&reply_to.id) {
            waiting.send(response).ok();
        }
        Ok(())
    }

    async fn probe(&self) -> Result<(), Failure> {
        if self.state().is_full { Err(Failure::unavailable("no space")) } else { Ok(()) }
    }
}

impl MemoryBroker {
    /// Delivers a message to a subscriber. Returns whether there was one.
    fn deliver(&self, pattern: Pattern, arrival: &IncomingMessage) -> bool {
        let mut state = self.state();
        state.subscribers.retain(|(_, _, sender)| !sender.is_closed());
        let mut matching = state.subscribers.iter().filter(|(subscribed_pattern, subscribed_channel, _)| {
            *subscribed_pattern == pattern && *subscribed_channel == arrival.message.channel
        });
        matching.any(|(_, _, sender)| sender.send(arrival.clone()).is_ok())
    }
}

struct MemoryValue {
    memory: MemoryBroker,
    key: [String; 3],
}

#[async_trait]
impl SavedValue for MemoryValue {
    async fn load(&self) -> Result<Option<Content>, Failure> {
        Ok(self.memory.state().saves.iter().rfind(|(key, _)| *key == self.key).map(|(_, content)| content.clone()))
    }

    async fn save(&self, content: Content) -> Result<(), Failure> {
        self.memory.state().saves.push((self.key.clone(), content));
        Ok(())
    }
}

struct MemorySubscriber(mpsc::UnboundedReceiver<IncomingMessage>);

#[async_trait]
impl PubSubSubscriber for MemorySubscriber {
    async fn next(&mut self) -> Result<IncomingMessage, Failure> {
        self.0.recv().await.ok_or_else(|| Failure::unavailable("the broker is gone"))
    }
}

struct MemoryConsumer {
    memory: MemoryBroker,
    channel: String,
    held: Mutex<Vec<u64>>,
}

#[async_trait]
impl StoredConsumer for MemoryConsumer {
    async fn receive(&self, max_messages: usize, wait: Duration) -> Result<Vec<Delivery>, Failure> {
        let deadline = tokio::time::Instant::now() + wait;
        loop {
            let changed = self.memory.0.changed.notified();
            let deliveries: Vec<Delivery> = {
                let mut state = self.memory.state();
                let channel = state.stored.entry(self.channel.clone()).or_default();
                let free = channel.values_mut().filter(|(_, is_held)| !*is_held).take(max_messages);
                let deliveries = free.map(|(delivery, is_held)| {
                    *is_held = true;
                    delivery.receive_count += 1;
                    delivery.clone()
                });
                deliveries.collect()
            };
            if !deliveries.is_empty() {
                self.held.lock().unwrap().extend(deliveries.iter().map(|delivery| delivery.message.sequence));
                return Ok(deliveries);
            }
            if tokio::time::timeout_at(deadline, changed).await.is_err() {
                return Ok(Vec::new());
            }
        }
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        self.held.lock().unwrap().retain(|held| !sequences.contains(held));
        let mut state = self.memory.state();
        state.stored.entry(self.channel.clone()).or_default().retain(|sequence, _| !sequences.contains(sequence));
        drop(state);
        self.memory.0.changed.notify_waiters();
        Ok(())
    }

    async fn nack(&self, sequence: u64) -> Result<(), Failure> {
        self.held.lock().unwrap().retain(|held| *held != sequence);
        if let Some((_, is_held)) =
            self.memory.state().stored.entry(self.channel.clone()).or_default().get_mut(&sequence)
        {
            *is_held = false;
        }
        Ok(())
    }

    fn key_of<'a>(&self, message: &'a Message) -> Option<&'a str> {
        message.tags.get("key").map(String::as_str)
    }

    fn rule(&self, _: u32) -> QueueRule {
        self.memory.state().rule.clone()
    }
}

impl Drop for MemoryConsumer {
    fn drop(&mut self) {
        let mut state = self.memory.state();
        let channel = state.stored.entry(self.channel.clone()).or_default();
        for sequence in self.held.lock().unwrap().drain(..) {
            if let Some((delivery, is_held)) = channel.get_mut(&sequence) {
                *is_held = false;
                delivery.receive_count -= 1;
            }
        }
    }
}

/// Returns the message bodies as text.
pub(crate) fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message: &Message| text(&message.body)).collect()
}

fn text(body: &Bytes) -> String {
    String::from_utf8_lossy(body).into_owned()
}
