//! Subscribes to a binding's pub/sub sources before it can read them, so that it misses nothing meanwhile: while its
//! target connects, and while its predecessor stops.
//!
//! The two overlap as members of one group. The successor is a standby, so each sender switches to it once, when the
//! predecessor withdraws. No message goes to both.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::join_all;

use super::Worker;
use crate::binding::SourceType;
use crate::broker::{PubSubSubscriber, Subscription};
use crate::engine::events;
use crate::middleware::Chain;
use crate::{Failure, Request, Response, Target};

impl Worker {
    /// Subscribes to each source that has no early subscription yet. The sources must be pub/sub channels.
    pub(in crate::engine) async fn subscribe_early(&self, is_standby: bool) -> Result<(), Failure> {
        for (index, source) in self.binding.sources.iter().enumerate() {
            let SourceType::Channel(pattern) = source.kind else { continue };
            if self.early_subscribers.lock().contains_key(&index) {
                continue;
            }

            let subscription = Subscription { is_standby, ..self.subscription(index, pattern).await? };
            let subscriber = self.broker(&source.values)?.subscribe(pattern, &subscription).await?;
            self.early_subscribers.lock().insert(index, subscriber);
        }

        Ok(())
    }

    /// Returns whether a standby can take over from `predecessor`, because they subscribe in the same groups.
    pub(in crate::engine) fn can_succeed(&self, predecessor: &Self) -> bool {
        if !self.binding.has_pubsub_source() || !predecessor.binding.has_pubsub_source() {
            return false;
        }

        let sources = |worker: &Self| -> Vec<_> {
            let sources = worker.binding.sources.iter().enumerate();
            sources
                .map(|(index, source)| (source.kind.about().name, source.masked.clone(), worker.pubsub_group(index)))
                .collect()
        };

        let own = sources(self);
        own.iter().all(|(.., group)| !group.is_empty()) && own == sources(predecessor)
    }

    /// Takes the subscriptions of a standby for the same binding.
    pub(in crate::engine) fn adopt_subscribers(&self, standby: &Self) {
        let subscribers = std::mem::take(&mut *standby.early_subscribers.lock());
        subscribers.values().for_each(|subscriber| subscriber.activate());

        *self.early_subscribers.lock() = subscribers;
    }

    /// Ends the subscriptions that will not be read. Their events become dead letters, unless the binding may drop them.
    pub(in crate::engine) async fn end_early_subscriptions(&self) {
        let subscribers = std::mem::take(&mut *self.early_subscribers.lock());
        if self.binding.keeps_events() {
            join_all(subscribers.into_iter().map(|(index, subscriber)| self.give_up_unread(index, subscriber))).await;
        }
    }

    async fn give_up_unread(&self, index: usize, subscriber: Box<dyn PubSubSubscriber>) {
        let binding = &self.binding;
        let chain = Chain::new(&binding.name, &binding.properties, Arc::clone(&self.metrics), Arc::new(Unconnected));

        match self.source_context(&binding.sources[index], &Arc::new(chain)) {
            Ok(context) => events::give_up_unread(&Arc::new(context), subscriber).await,
            Err(error) => {
                tracing::warn!(binding = &*binding.name, %error, "cannot keep the unread events; they are dropped")
            }
        }
    }
}

/// The target of a binding that has not connected its own.
struct Unconnected;

#[async_trait]
impl Target for Unconnected {
    async fn execute(&self, _: Request) -> Result<Response, Failure> {
        self.probe().await.map(|()| Response::done())
    }

    async fn probe(&self) -> Result<(), Failure> {
        Err(Failure::unavailable("the target is not connected"))
    }
}
