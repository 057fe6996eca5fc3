//! Sending events and subscribing to them. Live events pass through `pubsub`, and stored ones are read
//! from the log by a [`subscription`].
//!
//! Events that are not stored go to their subscribers at once, and the sender does not learn whether they were
//! delivered.

pub(crate) mod departures;
pub(crate) mod remote_events;
pub mod subscription;

use std::task::{Context, Poll};

use kubemq_broker::Kind;
use kubemq_proto::id;
use kubemq_proto::validate::is_deliverable;
use prost::Message as _;

use super::client_limits::Sent;
use super::notices::Rejected;
use super::permit::Permit;
use super::traces::SubscriptionTracer;
use super::{Encoded, Error, Gateway, Message, Producer, Published, Receipt, Session, Subscriber, validate};
use crate::policy::access::Action;
use crate::pubsub::{self, Pattern};
use crate::status::traffic::Side;
use crate::types::codec::EventRecord;

/// The caller's operations that send events and subscribe to live ones.
#[derive(Clone, Copy)]
pub struct Events<'a> {
    session: &'a Session,
}

impl Session {
    /// Returns the caller's operations that send events and subscribe to live ones.
    #[must_use]
    pub fn events(&self) -> Events<'_> {
        Events { session: self }
    }
}

impl Events<'_> {
    /// Sends one event that is not to be stored, and waits while the link to a node with subscribers is full.
    ///
    /// # Errors
    ///
    /// If the event is invalid or not allowed. That it is too large is reported in the result.
    pub async fn send_event(self, event: Message) -> Result<Published, Error> {
        self.check_event(&event, Kind::Events)?;
        let record = self.event_record(event);
        let bytes = record.encoded_len();
        let is_deliverable = self.is_deliverable(bytes);
        self.session.gateway.traces().trace_event(&record, is_deliverable);
        if !is_deliverable {
            self.log_rejected_event(Kind::Events, &record, &Error::MessageTooLarge);
            return Ok(Published { id: record.event_id, result: Err(Error::MessageTooLarge) });
        }

        self.session.pace(&record.client_id, Sent::one(bytes), None).await?;
        self.wait_for_remote_subscriptions().await;

        let published = Published { id: record.event_id.clone(), result: Ok(Receipt::default()) };
        let mut publisher = self.session.gateway.pubsub().publisher();
        publisher.send(record);
        publisher.flush();
        publisher.wait_for_links().await;
        Ok(published)
    }

    /// Waits until a node that has just started knows the subscribers of the other nodes. An event or a request that is
    /// sent before would miss them, so a shutdown does not end the wait. Cancel safe.
    pub async fn wait_for_remote_subscriptions(self) {
        let links = self.session.gateway.replica().links();
        if links.expects_announcements() {
            // Boxed, so that the future of every later send stays small.
            Box::pin(links.wait_for_announcements()).await;
        }
    }

    /// Stores one event.
    ///
    /// # Errors
    ///
    /// If the event is invalid or not allowed. That it could not be stored is reported in the result.
    pub async fn store_event(self, event: Message) -> Result<Published, Error> {
        self.check_event(&event, Kind::EventsStore)?;
        self.session.gateway.arrivals().wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        producer.store_checked_event(event);
        producer.pace().await;

        let (operations, batch) = producer.take_batch();
        let mut outcomes = Ok(Vec::new());
        if !operations.is_empty() {
            self.session.gateway.wait_for_capacity().await;
            outcomes = self.session.gateway.replica().submit(operations).await;
        }
        Ok(Published::only(batch.finish(&self.session.gateway, outcomes)))
    }

    /// Stores events and returns one result for each, in order. They succeed or fail independently.
    pub async fn store_events(self, events: Vec<Message>) -> Vec<Published> {
        self.session.gateway.arrivals().wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        for event in events {
            producer.store_event(event);
        }
        producer.commit().await
    }

    /// Subscribes to events that are not stored. The subscriber receives events that are sent after this returns.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_events(self, subscriber: &Subscriber) -> Result<Subscription, Error> {
        self.subscribe(Pattern::Events, subscriber).await
    }

    pub(super) async fn subscribe(self, pattern: Pattern, subscriber: &Subscriber) -> Result<Subscription, Error> {
        let permit = validate::subscriber(subscriber)
            .and_then(|()| self.session.permit(&subscriber.client, pattern.kind(), &subscriber.channel, Action::Read))
            .inspect_err(|_| self.session.count_rejected(pattern.kind(), Side::Receive))?;
        self.session.gateway.0.notices.check_wildcards(subscriber);

        let caller = &self.session.caller;
        // Each message is authorized again under this name, here and at the other nodes.
        let client = self.session.effective_client_id(&subscriber.client).to_owned();
        let subscriber = &Subscriber { client, ..subscriber.clone() };
        let subscription =
            self.session.gateway.pubsub().subscribe_as(pattern, &subscriber.into(), &caller.access, caller.is_standby);
        self.session.gateway.pubsub().wait_for_propagation(self.session.gateway.replica().links()).await;
        Ok(Subscription {
            subscription,
            permit,
            tracer: self.session.gateway.traces().trace_subscription(pattern.kind(), subscriber),
        })
    }

    /// Validates and authorizes an event, and counts a rejection.
    pub(super) fn check_event(self, event: &Message, kind: Kind) -> Result<(), Error> {
        validate::event(event)
            .and_then(|()| self.session.check(&event.client, kind, &event.channel, Action::Send))
            .and_then(|()| self.session.check_connection(&event.client))
            .and_then(|()| self.session.gateway.check_rules(kind, &event.channel))
            .inspect(|()| self.session.record_send(&event.client, kind, &event.channel))
            .inspect_err(|error| {
                let Message { channel, client, id, .. } = event;
                self.session.gateway.0.notices.rejected_send(kind, &Rejected { channel, client, id }, error);
                self.session.count_rejected(kind, Side::Send);
                self.session.gateway.traces().trace_rejected(kind, event, error);
            })
    }

    pub(super) fn log_rejected_event(self, kind: Kind, record: &EventRecord, error: &Error) {
        let rejected = Rejected { channel: &record.channel, client: &record.client_id, id: &record.event_id };
        self.session.gateway.0.notices.rejected_send(kind, &rejected, error);
    }

    /// Returns the record of an event from the caller, with a generated id if it has none.
    pub(super) fn event_record(self, mut event: Message) -> EventRecord {
        event.id = id::or_nuid(event.id, &self.session.runtime().random);
        self.session.set_sender(&mut event.client);
        event.into()
    }

    pub(crate) fn is_deliverable(self, bytes: usize) -> bool {
        is_deliverable(bytes, self.session.limits().max_message_bytes)
    }
}

/// A subscription to events that are not stored, to commands or to queries. Dropping it unsubscribes.
pub struct Subscription {
    subscription: pubsub::Subscription,
    permit: Permit,
    tracer: Option<Box<SubscriptionTracer>>,
}

impl Subscription {
    /// Makes all nodes send no more messages for this subscription, and waits for those in transit.
    pub async fn withdraw(&mut self, gateway: &Gateway) {
        self.subscription.withdraw();
        gateway.pubsub().wait_for_propagation(gateway.replica().links()).await;
        self.subscription.detach();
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
