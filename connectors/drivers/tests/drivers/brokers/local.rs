//! A local broker that has only queues, in which sources keep their state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kubemq_connectors::broker::{
    Broker, Delivery, LocalBroker, Pattern, Policy, PubSubSubscriber, ReplyTo, RpcResponse, StoredConsumer,
    Subscription, TokenRequirements, Verifier,
};
use kubemq_connectors::{Failure, Message};

/// The messages of all queues, by sequence. Clones share them.
#[derive(Clone, Default)]
pub struct Queues(Arc<Mutex<BTreeMap<u64, Message>>>);

impl Queues {
    /// Waits until a queue holds a message with this body.
    pub async fn wait_for(&self, body: &str) {
        let waiting = async {
            while !self.0.lock().unwrap().values().any(|message| message.body == body) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(super::EXPECT_TIMEOUT, waiting).await.expect("the source saves its state");
    }
}

fn unsupported<T>() -> Result<T, Failure> {
    Err(Failure::permanent("this broker has only queues"))
}

impl LocalBroker for Queues {
    fn client(&self, _: &str) -> Arc<dyn Broker> {
        Arc::new(self.clone())
    }

    fn id(&self) -> String {
        "here".to_owned()
    }

    fn is_own_address(&self, _: &str) -> bool {
        false
    }

    fn verifier(&self, _: &TokenRequirements) -> Result<Verifier, Failure> {
        unsupported()
    }
}

#[async_trait]
impl Broker for Queues {
    async fn send(&self, _: Pattern, message: Message, _: &Policy) -> Result<(), Failure> {
        let mut messages = self.0.lock().unwrap();
        let sequence = messages.keys().next_back().map_or(1, |last| last + 1);
        messages.insert(sequence, Message { sequence, ..message });
        Ok(())
    }

    async fn request(&self, _: Pattern, _: Message, _: Duration) -> Result<RpcResponse, Failure> {
        unsupported()
    }

    async fn open(&self, _: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure> {
        Ok(Box::new(Consumer { queues: self.clone(), channel: subscription.channel.clone(), held: Mutex::default() }))
    }

    async fn subscribe(&self, _: Pattern, _: &Subscription) -> Result<Box<dyn PubSubSubscriber>, Failure> {
        unsupported()
    }

    async fn respond(&self, _: &ReplyTo, _: RpcResponse) -> Result<(), Failure> {
        unsupported()
    }

    async fn probe(&self) -> Result<(), Failure> {
        Ok(())
    }
}

struct Consumer {
    queues: Queues,
    channel: String,
    held: Mutex<BTreeSet<u64>>,
}

#[async_trait]
impl StoredConsumer for Consumer {
    async fn receive(&self, max_messages: usize, _: Duration) -> Result<Vec<Delivery>, Failure> {
        let messages = self.queues.0.lock().unwrap();
        let mut held = self.held.lock().unwrap();
        let new = messages.values().filter(|message| message.channel == self.channel && held.insert(message.sequence));
        Ok(new.take(max_messages).map(|message| Delivery { message: message.clone(), ..Delivery::default() }).collect())
    }

    async fn settle(&self, sequences: &[u64]) -> Result<(), Failure> {
        self.queues.0.lock().unwrap().retain(|sequence, _| !sequences.contains(sequence));
        Ok(())
    }

    async fn nack(&self, _: u64) -> Result<(), Failure> {
        unsupported()
    }
}
