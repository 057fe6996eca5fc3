//! Connects this node's [`pubsub`](crate::pubsub) to the other nodes, for the messages that are not stored.

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_formats::{Response, Subscriber};
use kubemq_replica::links::Links;
use kubemq_status::ChannelCounters;

use super::{Caller, validate};
use crate::pubsub::{OTHERS, Pattern, PubSub, Subscription};

/// Events, commands and queries across the cluster. Clones share them.
#[derive(Clone)]
pub struct Messaging {
    pub(super) pubsub: PubSub,
    links: Links,
}

impl Messaging {
    pub(super) fn new(pubsub: PubSub, links: Links) -> Self {
        Self { pubsub, links }
    }

    /// Waits until a node that has just started knows the subscribers of the other nodes. An event or a request that is
    /// sent before would miss them, so a shutdown does not end the wait. Cancel safe.
    pub async fn wait_for_remote_subscriptions(&self) {
        if self.links.expects_announcements() {
            // Boxed, so that the future of every later send stays small.
            Box::pin(self.links.wait_for_announcements()).await;
        }
    }

    /// Lets this node's responders finish the requests that they have from other nodes, which send them no new ones.
    /// It is a step of the shutdown, and takes at most `max_wait`.
    pub async fn drain_responders(&self, max_wait: Duration) {
        self.pubsub.drain_responders(&self.links, max_wait).await;
    }

    /// Adds an authorized subscriber, and waits until the other nodes know it.
    pub(super) async fn subscribe(&self, pattern: Pattern, subscriber: &Subscriber, caller: &Caller) -> Subscription {
        let subscription = self.pubsub.subscribe_as(pattern, &subscriber.into(), &caller.access, caller.is_standby);

        self.pubsub.wait_for_propagation(&self.links).await;
        subscription
    }

    /// Makes all nodes send no more messages for a subscription, and waits for those in transit.
    pub(super) async fn withdraw(&self, subscription: &mut Subscription) {
        subscription.withdraw();
        self.pubsub.wait_for_propagation(&self.links).await;
        subscription.detach();
    }

    /// Passes a response to its requester's node. Returns false if that is not possible now.
    pub(super) async fn respond(&self, response: Response) -> bool {
        self.pubsub.respond(&self.links, response.into()).await
    }

    /// Makes all nodes drop the counters of a channel.
    pub(super) fn forget(&self, pattern: Pattern, channel: &str) {
        self.pubsub.forget(pattern, channel);
        PubSub::forget_remotely(&self.links, pattern, channel);
    }

    /// Returns the counters of the channels, summed over all nodes. Wildcard patterns are left out.
    pub(super) async fn channel_counters(&self, pattern: Pattern) -> BTreeMap<Box<str>, ChannelCounters> {
        let mut counters = self.pubsub.channel_counters(pattern).into_iter().collect();
        self.pubsub.add_remote_counters(&self.links, pattern, &mut counters).await;

        counters.retain(|name, _| validate::channel_name(name).is_ok() && &**name != OTHERS);
        counters
    }
}
