//! Subscriptions to the messages that are not stored: events, commands and queries.

use std::task::{Context, Poll};

use kubemq_formats::Subscriber;
use kubemq_formats::codec::Encoded;
use kubemq_policy::access::Action;
use kubemq_status::traffic::Side;

use crate::permit::Permit;
use crate::pubsub::{self, Pattern};
use crate::send::Events;
use crate::traces::SubscriptionTracer;
use crate::{Error, Messaging, validate};

impl Events<'_> {
    /// Subscribes to events that are not stored. The subscriber receives events that are sent after this returns.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_events(self, subscriber: &Subscriber) -> Result<Subscription, Error> {
        self.subscribe(Pattern::Events, subscriber).await
    }

    /// Subscribes to the messages of a pattern.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe(self, pattern: Pattern, subscriber: &Subscriber) -> Result<Subscription, Error> {
        let permit = validate::subscriber(subscriber)
            .and_then(|()| self.session.permit(&subscriber.client, pattern.kind(), &subscriber.channel, Action::Read))
            .inspect_err(|_| self.session.count_rejected(pattern.kind(), Side::Receive))?;
        let gateway = &self.session.gateway;
        gateway.notices().check_wildcards(subscriber);

        // Each message is authorized again under this name, here and at the other nodes.
        let client = self.session.effective_client_id(&subscriber.client).to_owned();
        let subscriber = &Subscriber { client, ..subscriber.clone() };

        let messaging = gateway.messaging().clone();
        let subscription = messaging.subscribe(pattern, subscriber, &self.session.caller).await;
        let tracer = gateway.traces().trace_subscription(pattern.kind(), subscriber);
        Ok(Subscription { subscription, messaging, permit, tracer })
    }
}

/// A subscription to events that are not stored, to commands or to queries. Dropping it unsubscribes.
pub struct Subscription {
    subscription: pubsub::Subscription,
    messaging: Messaging,
    permit: Permit,
    tracer: Option<Box<SubscriptionTracer>>,
}

impl Subscription {
    /// Makes all nodes send no more messages for this subscription, and waits for those in transit.
    pub async fn withdraw(&mut self) {
        self.messaging.withdraw(&mut self.subscription).await;
    }

    /// Makes a standby an ordinary member of its group.
    pub fn activate(&self) {
        self.subscription.activate();
    }

    /// Polls for the next message. Fails once the subscriber may no longer read the channel.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Encoded, Error>> {
        self.permit.check()?;
        match self.subscription.poll_next(cx) {
            Poll::Ready(Some(frame)) => {
                if let Some(tracer) = &self.tracer {
                    tracer.delivered(&frame);
                }
                Poll::Ready(Ok(Encoded(frame)))
            }
            Poll::Ready(None) | Poll::Pending => self.permit.poll_ended(cx).map(Err),
        }
    }
}
