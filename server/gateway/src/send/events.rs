//! Sending events, to be stored or not.
//!
//! Events that are not stored go to their subscribers at once, and the sender does not learn whether they were
//! delivered.

use kubemq_broker::Kind;
use kubemq_formats::Message;
use kubemq_formats::codec::EventRecord;
use kubemq_policy::access::Action;
use kubemq_proto::id;
use kubemq_proto::validate::is_deliverable;
use kubemq_status::traffic::Side;
use prost::Message as _;

use super::Sending;
use super::producer::{Producer, Published, Receipt};
use crate::client_limits::Sent;
use crate::notices::Rejected;
use crate::{Error, Session, validate};

/// The caller's operations that send events and subscribe to live ones.
#[derive(Clone, Copy)]
pub struct Events<'a> {
    pub(crate) session: &'a Session,
    sending: &'a Sending,
}

impl Session {
    /// Returns the caller's operations that send events and subscribe to live ones.
    #[must_use]
    pub fn events(&self) -> Events<'_> {
        Events { session: self, sending: &self.gateway.0.sending }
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
        self.sending.traces.trace_event(&record, is_deliverable);
        if !is_deliverable {
            self.log_rejected_event(Kind::Events, &record, &Error::MessageTooLarge);
            return Ok(Published { id: record.event_id, result: Err(Error::MessageTooLarge) });
        }

        self.session.pace(&record.client_id, Sent::one(bytes), None).await?;
        self.sending.messaging.wait_for_remote_subscriptions().await;

        let published = Published { id: record.event_id.clone(), result: Ok(Receipt::default()) };
        let mut publisher = self.sending.messaging.pubsub.publisher();
        publisher.send(record);
        publisher.flush();
        publisher.wait_for_links().await;
        Ok(published)
    }

    /// Stores one event.
    ///
    /// # Errors
    ///
    /// If the event is invalid or not allowed. That it could not be stored is reported in the result.
    pub async fn store_event(self, event: Message) -> Result<Published, Error> {
        self.check_event(&event, Kind::EventsStore)?;
        self.sending.arrivals.wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        producer.store_checked_event(event);
        producer.pace().await;

        let (operations, batch) = producer.take_batch();
        let mut outcomes = Ok(Vec::new());
        if !operations.is_empty() {
            self.sending.outbox.wait_for_capacity().await;
            outcomes = self.sending.proposer.submit(operations).await;
        }
        Ok(Published::only(batch.finish(self.sending, outcomes)))
    }

    /// Stores events and returns one result for each, in order. They succeed or fail independently.
    pub async fn store_events(self, events: Vec<Message>) -> Vec<Published> {
        self.sending.arrivals.wait_for_rules().await;
        let mut producer = Producer::new(self.session);
        for event in events {
            producer.store_event(event);
        }
        producer.commit().await
    }

    /// Validates and authorizes an event, and counts a rejection.
    pub(super) fn check_event(self, event: &Message, kind: Kind) -> Result<(), Error> {
        validate::event(event)
            .and_then(|()| self.session.check(&event.client, kind, &event.channel, Action::Send))
            .and_then(|()| self.session.check_connection(&event.client))
            .and_then(|()| self.sending.arrivals.check_rules(kind, &event.channel))
            .inspect(|()| self.session.record_send(&event.client, kind, &event.channel))
            .inspect_err(|error| {
                let Message { channel, client, id, .. } = event;
                self.sending.notices.rejected_send(kind, &Rejected { channel, client, id }, error);
                self.session.count_rejected(kind, Side::Send);
                self.sending.traces.trace_rejected(kind, event, error);
            })
    }

    pub(super) fn log_rejected_event(self, kind: Kind, record: &EventRecord, error: &Error) {
        let rejected = Rejected { channel: &record.channel, client: &record.client_id, id: &record.event_id };
        self.sending.notices.rejected_send(kind, &rejected, error);
    }

    /// Returns the record of an event from the caller, with a generated id if it has none.
    pub(super) fn event_record(self, mut event: Message) -> EventRecord {
        event.id = id::or_nuid(event.id, &self.sending.runtime.random);
        self.session.set_sender(&mut event.client);
        event.into()
    }

    /// Returns whether a message of this size fits into a response to a subscriber.
    #[must_use]
    pub fn is_deliverable(self, bytes: usize) -> bool {
        is_deliverable(bytes, self.sending.limits.max_message_bytes)
    }
}
