//! Adds events to a batch. Those to store become operations; the others go straight to their subscribers.

use std::time::Duration;

use kubemq_broker::{Kind, Name};
use kubemq_formats::Message;
use kubemq_formats::codec::EventRecord;
use kubemq_proto::frame;
use kubemq_status::traffic::Side;
use prost::Message as _;

use super::Producer;
use crate::pubsub::Publisher;
use crate::send::arrival::PublishPlan;
use crate::topics::record_options;
use crate::{Error, validate};

impl Producer<'_> {
    /// Adds an event to store to the batch. It gets a result.
    pub fn store_event(&mut self, event: Message) {
        match self.session.events().check_event(&event, Kind::EventsStore) {
            Ok(()) => self.store_checked_event(event),
            Err(error) => self.reject(event.id, error),
        }
    }

    pub(in crate::send) fn store_checked_event(&mut self, event: Message) {
        self.trace(Kind::EventsStore, &event);
        let sending = self.sending;
        let call_key = self.call_key();
        let plan = self.settings(Kind::EventsStore, &event.channel).map_or(Ok(PublishPlan::default()), |settings| {
            sending.arrivals.apply_rules(settings, Kind::EventsStore, &event, call_key, PublishPlan::default())
        });
        let plan = plan.map(|mut plan| {
            if let Some(record) = record_options(|name| event.tags.get(name).map(String::as_str)) {
                plan.options.get_or_insert_default().record = Some(record);
            }
            plan
        });

        let record = EventRecord { store: true, ..self.session.events().event_record(event) };
        let bytes = record.encoded_len();
        let name = validate::storable_event(&record.channel, bytes, &sending.limits)
            .and_then(|()| sending.arrivals.require_rules_of(Kind::EventsStore, &record.channel))
            .and_then(|()| self.storage_error().map_or(Ok(()), Err))
            .and_then(|()| Name::new(&record.channel).map_err(|_| Error::Destination));
        let (name, plan) = match name.and_then(|name| Ok((name, plan?))) {
            Ok(accepted) => accepted,
            Err(error) => {
                self.session.count_rejected(Kind::EventsStore, Side::Send);
                self.session.events().log_rejected_event(Kind::EventsStore, &record, &error);
                return self.reject(record.event_id, error);
            }
        };

        let id = record.event_id.clone();
        self.uncounted.add(self.session, &record.client_id, bytes);
        self.batch.sent.add(&sending.traffic, Kind::EventsStore, &record.channel, &record.client_id, bytes);
        let operation = self
            .buffer
            .encode_publish(Kind::EventsStore, &name, &plan, bytes, |out| drop(frame::store_event(record, out)));
        self.accept(id, operation, Kind::EventsStore, Duration::ZERO);
    }

    /// Sends an event that is not stored. Returns whether it gets a result, which it does only if it is invalid or not
    /// allowed. An oversized event is dropped.
    pub fn send_event(&mut self, event: Message) -> bool {
        let session = self.session;
        if let Err(error) = session.events().check_event(&event, Kind::Events) {
            self.reject(event.id, error);
            return true;
        }

        let record = session.events().event_record(event);
        let bytes = record.encoded_len();
        let is_deliverable = session.events().is_deliverable(bytes);
        self.sending.traces.trace_event(&record, is_deliverable);
        if is_deliverable {
            self.uncounted.add(session, &record.client_id, bytes);
            self.publisher.get_or_insert_with(|| self.sending.messaging.pubsub.publisher()).send(record);
        } else {
            session.events().log_rejected_event(Kind::Events, &record, &Error::MessageTooLarge);
        }
        false
    }

    /// Hands the events that are not stored to their subscribers.
    pub(in crate::send) fn flush_events(&mut self) {
        if let Some(publisher) = &mut self.publisher {
            publisher.flush();
        }
    }

    /// Returns whether the events that are not stored should be flushed before more are read.
    pub(in crate::send) fn has_full_event_batch(&self) -> bool {
        self.publisher.as_ref().is_some_and(Publisher::is_full)
    }

    /// Returns whether events that are not stored wait for a full link to another node.
    pub(in crate::send) fn is_blocked(&self) -> bool {
        self.publisher.as_ref().is_some_and(Publisher::is_blocked)
    }

    /// Waits until no full link blocks those events. Cancel safe.
    pub(in crate::send) async fn wait_for_links(&mut self) {
        if let Some(publisher) = &mut self.publisher {
            publisher.wait_for_links().await;
        }
    }
}
