//! Checks bindings without a running node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kubemq_connectors::broker::{
    Broker, LocalBroker, Pattern, Policy, PortSettings, PubSubSubscriber, ReplyTo, RpcResponse, StoredConsumer,
    Subscription, TokenRequirements, Verifier,
};
use kubemq_connectors::saved_value::{Content, SavedValue, ValueKey};
use kubemq_connectors::{Binding, Failure, Message};
use kubemq_formats::Subscriber;
use kubemq_gateway::{Error, validate};
use kubemq_runtime::Clock;

/// Returns what would prevent these bindings from running, as far as it shows without connecting to anything.
#[must_use]
pub fn check(bindings: &[Binding]) -> Vec<String> {
    kubemq_connectors::check::problems(bindings, &offline_broker(PortSettings::default()))
}

pub(crate) fn offline_broker(ports: PortSettings) -> Arc<dyn LocalBroker> {
    Arc::new(OfflineBroker { client: String::new(), ports })
}

/// A broker that validates names and keys like a node, and is otherwise unavailable.
struct OfflineBroker {
    client: String,
    ports: PortSettings,
}

impl OfflineBroker {
    fn subscriber(&self, Subscription { channel, group, .. }: &Subscription) -> Subscriber {
        Subscriber { client: self.client.clone(), channel: channel.clone(), group: group.clone() }
    }
}

fn unavailable<T>(validated: Result<(), Error>) -> Result<T, Failure> {
    validated.map_err(Failure::permanent)?;
    Err(Failure::unavailable("no node is running"))
}

impl LocalBroker for OfflineBroker {
    fn client(&self, client: &str) -> Arc<dyn Broker> {
        Arc::new(Self { client: client.to_owned(), ports: self.ports.clone() })
    }

    fn port_settings(&self) -> PortSettings {
        self.ports.clone()
    }

    fn saved_value(&self, _: ValueKey<'_>) -> Box<dyn SavedValue> {
        Box::new(NothingSaved)
    }

    fn id(&self) -> String {
        "offline".to_owned()
    }

    fn is_own_address(&self, _: &str) -> bool {
        false
    }

    fn verifier(&self, tokens: &TokenRequirements) -> Result<Verifier, Failure> {
        super::broker::verifier(tokens, Clock::real())
    }
}

/// Lets a source go on to check the rest of its settings.
struct NothingSaved;

#[async_trait]
impl SavedValue for NothingSaved {
    async fn load(&self) -> Result<Option<Content>, Failure> {
        Ok(None)
    }

    async fn save(&self, _: Content) -> Result<(), Failure> {
        unavailable(Ok(()))
    }
}

#[async_trait]
impl Broker for OfflineBroker {
    async fn open(&self, pattern: Pattern, subscription: &Subscription) -> Result<Box<dyn StoredConsumer>, Failure> {
        let channel = &subscription.channel;
        unavailable(match pattern {
            Pattern::Queue => validate::queue_name(channel).and_then(|()| validate::queue_source(channel)),
            _ => validate::stored_subscriber_names(&self.subscriber(subscription)),
        })
    }

    async fn subscribe(&self, _: Pattern, subscription: &Subscription) -> Result<Box<dyn PubSubSubscriber>, Failure> {
        unavailable(validate::subscriber_names(&self.subscriber(subscription)))
    }

    async fn send(&self, _: Pattern, _: Message, _: &Policy) -> Result<(), Failure> {
        unavailable(Ok(()))
    }

    async fn request(&self, _: Pattern, _: Message, _: Duration) -> Result<RpcResponse, Failure> {
        unavailable(Ok(()))
    }

    async fn respond(&self, _: &ReplyTo, _: RpcResponse) -> Result<(), Failure> {
        unavailable(Ok(()))
    }

    async fn probe(&self) -> Result<(), Failure> {
        unavailable(Ok(()))
    }
}
