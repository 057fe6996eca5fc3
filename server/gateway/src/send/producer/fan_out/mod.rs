//! Fan-out: sending one message to all destinations of a route, or to none.
//!
//! Each copy is checked like a message of its own. The copies to store follow an [`Operation::AllOrNone`], and the
//! events that are not stored are sent once those are committed.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_broker::{Kind, Operation, Outcome};
use kubemq_formats::codec::{EventRecord, QueueRecord};
use kubemq_formats::{Enqueue, Message};
use kubemq_policy::routing::{MAX_COPY_BYTES, ROUTED_TAG, RouteError, Target};
use kubemq_proto::id;
use kubemq_replica::Unavailable;
use kubemq_runtime::sync::OwnedSemaphorePermit;
use kubemq_status::traffic::Side;
use prost::Message as _;

use super::{PendingResults, Producer, Published, Receipt};
use crate::Error;
use crate::client_limits::{Sent, UncountedSends};
use crate::notices::Rejected;
use crate::pubsub::Publisher;
use crate::send::{Sender, Sending};

/// The max size of the additional copies on a node that have not been submitted yet. The memory budget for requests
/// does not cover them, and the outbox only counts them once they are submitted.
pub const MAX_STAGED_COPY_BYTES: usize = 256 << 20;
/// What a copy counts for in addition to its size.
const COPY_OVERHEAD_BYTES: usize = 256;

/// A routed message whose stored copies are part of a batch.
pub(super) struct FanOut {
    /// The index of its result in that batch.
    result: usize,
    /// Its operations in that batch, which end with one for each of `copies`.
    operations: Range<usize>,
    copies: PendingResults,
    primary: Kind,
    events: Events,
}

/// The copies of a routed message that are not stored.
struct Events {
    /// Empty if there are no channels, so that it does not keep the request's buffer alive.
    event: Message,
    channels: Vec<String>,
}

/// The copies of a routed message, after all of them passed their checks.
struct Accepted {
    operations: Vec<Bytes>,
    copies: PendingResults,
    events: Events,
    memory: OwnedSemaphorePermit,
}

impl Sender<'_> {
    /// Like [`Sender::send_all`], but expands the channels that are routes.
    pub async fn send_all_routed(self, messages: impl IntoIterator<Item = Enqueue>) -> Vec<Published> {
        self.sending.arrivals.wait_for_rules().await;
        if self.routing().is_enabled() {
            self.sending.messaging.wait_for_remote_subscriptions().await;
        }

        let mut producer = Producer::new(self.session);
        producer.enqueue_routed(messages);
        producer.commit().await
    }

    /// Sends an event of this kind to all destinations of the route in its channel.
    ///
    /// # Errors
    ///
    /// If the route or one of the copies is invalid or not allowed. That the copies could not be stored is reported in
    /// the result.
    pub async fn route_event(self, kind: Kind, event: Message) -> Result<Published, Error> {
        self.sending.arrivals.wait_for_rules().await;
        self.sending.messaging.wait_for_remote_subscriptions().await;
        // Copies that are not stored leave at once, so the event waits and is counted first.
        self.session.pace(&event.client, Sent::one(content_bytes(&event)), None).await?;

        let mut producer = Producer::new(self.session);
        producer.fan_out(kind, event.into());
        producer.uncounted = UncountedSends::default();
        producer.flush_events();
        producer.wait_for_links().await;
        let is_submitted = producer.operations() > 0;
        match Published::only(producer.commit().await) {
            Published { result: Err(error), .. } if !is_submitted => Err(error),
            published => Ok(published),
        }
    }
}

impl Producer<'_> {
    /// Returns whether `channel` is a route, which [`Producer::fan_out`] expands.
    #[inline]
    #[must_use]
    pub fn is_route(&self, channel: &str) -> bool {
        self.sending.routing.is_route(channel)
    }

    /// Like [`Producer::enqueue`], but expands the channels that are routes.
    pub fn enqueue_routed(&mut self, messages: impl IntoIterator<Item = Enqueue>) {
        if !self.sending.routing.is_enabled() {
            return self.enqueue(messages);
        }
        for message in messages {
            if self.is_route(&message.message.channel) {
                self.fan_out(Kind::Queue, message);
            } else {
                self.enqueue([message]);
            }
        }
    }

    /// Adds a message of this kind whose channel is a route. It gets one result: an error if any copy is rejected, and
    /// otherwise that of the primary destination.
    pub fn fan_out(&mut self, kind: Kind, message: Enqueue) {
        let session = self.session;
        let id = id::or_nuid(message.message.id.clone(), &session.runtime().random);
        if let Some(error) = self.rate_error.clone() {
            session.count_rejected(kind, Side::Send);
            return self.reject(id, error);
        }
        self.uncounted.add(session, &message.message.client, content_bytes(&message.message));

        let Accepted { operations, copies, events, memory } =
            match session.sender().accept_route(kind, message, &id, self.batch.results.len()) {
                Ok(accepted) => accepted,
                Err(error) => return self.reject(id, error),
            };
        if operations.is_empty() {
            let sending = self.sending;
            events.send(sending, self.publisher.get_or_insert_with(|| sending.messaging.pubsub.publisher()));
        } else {
            let result = self.batch.results.len();
            let first = self.operations.len();
            self.bytes += operations.iter().map(Bytes::len).sum::<usize>();
            self.operations.extend(operations);
            let operations = first..self.operations.len();
            self.batch.fan_outs.push(FanOut { result, operations, copies, primary: kind, events });
            self.copy_memory.push(memory);
        }
        self.batch.results.push(Published { id, result: Ok(Receipt::default()) });
    }
}

/// Returns the size with which a routed message counts against its client's rate, however many copies it has.
fn content_bytes(message: &Message) -> usize {
    let tags: usize = message.tags.iter().map(|(name, value)| name.len() + value.len()).sum();

    message.body.len() + message.metadata.len() + tags
}

impl Sender<'_> {
    /// Checks and encodes the copies of a routed message, which has this id and index in its batch. Counts and logs a
    /// rejection.
    fn accept_route(self, kind: Kind, mut original: Enqueue, id: &str, index: usize) -> Result<Accepted, Error> {
        let route = std::mem::take(&mut original.message.channel);
        original.message.tags.insert(ROUTED_TAG.to_owned(), "true".to_owned());
        let reject = |error: RouteError| {
            let rejected = Rejected { channel: &route, client: &original.message.client, id };
            let error = Error::Route(error);
            self.sending.notices.rejected_send(kind, &rejected, &error);
            self.session.count_rejected(kind, Side::Send);
            error
        };

        let (targets, memory) = self.plan_route(kind, &route, &original).map_err(reject)?;
        let mut copies =
            Producer { generated_id: Some(id.to_owned()), routed_index: Some(index), ..Producer::new(self.session) };
        let mut channels = Vec::new();
        for Target { kind, channel } in targets {
            let mut copy = original.clone();
            copy.message.channel = channel;
            match kind {
                // Its id stays empty if the sender gave none, so that `dedupBy: message_id` records no key.
                Kind::Queue => copies.enqueue([copy]),
                Kind::EventsStore => copies.store_event(Message { id: id.to_owned(), ..copy.message }),
                _ => channels.push(self.accept_event(Message { id: id.to_owned(), ..copy.message })?),
            }
            if let Some(error) = copies.batch.results.last().and_then(|last| last.result.clone().err()) {
                self.sending.counters.count_rejected(Kind::Queue, Side::Send, copies.batch.rejected);
                return Err(error);
            }
        }

        let (mut operations, copies) = copies.take_batch();
        if let Ok(count @ 2..) = u16::try_from(operations.len()) {
            operations.insert(0, Operation::AllOrNone { count }.to_bytes());
        }

        self.session.set_sender(&mut original.message.client);
        let event =
            if channels.is_empty() { Message::default() } else { Message { id: id.to_owned(), ..original.message } };
        Ok(Accepted { operations, copies, events: Events { event, channels }, memory })
    }

    /// Returns the destinations of a route, and the memory for the copies that it adds to `message`.
    fn plan_route(
        self,
        kind: Kind,
        route: &str,
        message: &Enqueue,
    ) -> Result<(Vec<Target>, OwnedSemaphorePermit), RouteError> {
        let targets = self.routing().expand(kind, route)?;
        let stored = targets.iter().filter(|target| target.kind.is_stored()).count();
        let overhead: usize = targets.iter().skip(1).map(|target| target.channel.len() + COPY_OVERHEAD_BYTES).sum();
        let bytes = QueueRecord::from(message.clone()).encoded_len().saturating_mul(stored.saturating_sub(1));
        let bytes = Some(bytes.saturating_add(overhead)).filter(|bytes| *bytes <= MAX_COPY_BYTES);
        let bytes = bytes.and_then(|bytes| u32::try_from(bytes).ok()).ok_or(RouteError::TooLarge)?;

        let memory = Arc::clone(&self.sending.copy_memory).try_acquire_many_owned(bytes);
        Ok((targets, memory.map_err(|_| RouteError::Overloaded)?))
    }

    /// Checks a copy that is not stored, and returns its channel.
    fn accept_event(self, event: Message) -> Result<String, Error> {
        self.session.events().check_event(&event, Kind::Events)?;
        let record = self.session.events().event_record(event);
        if !self.session.events().is_deliverable(record.encoded_len()) {
            self.session.events().log_rejected_event(Kind::Events, &record, &Error::MessageTooLarge);
            self.session.count_rejected(Kind::Events, Side::Send);
            return Err(Error::MessageTooLarge);
        }
        Ok(record.channel)
    }
}

impl Events {
    fn send(self, sending: &Sending, publisher: &mut Publisher) {
        for channel in self.channels {
            let record = EventRecord::from(Message { channel, ..self.event.clone() });
            sending.traces.trace_event(&record, true);
            publisher.send(record);
        }
    }
}

impl PendingResults {
    /// Completes the results of the routed messages, and returns the outcomes of the other operations.
    pub(super) fn finish_fan_outs(
        &mut self,
        sending: &Sending,
        outcomes: Result<Vec<Outcome>, Unavailable>,
    ) -> Result<Vec<Outcome>, Unavailable> {
        // `finish` reports a message without an outcome as unconfirmed.
        let part = |range: Range<usize>| match &outcomes {
            Ok(outcomes) => Ok(outcomes.get(range).unwrap_or_default().to_vec()),
            Err(unavailable) => Err(unavailable.clone()),
        };

        let mut publisher = sending.messaging.pubsub.publisher();
        let mut others = Vec::new();
        let mut next = 0;
        for FanOut { result, operations, copies, primary, events } in std::mem::take(&mut self.fan_outs) {
            debug_assert!(next <= operations.start, "the operations of routed messages must not overlap");
            debug_assert!(
                operations.len() == copies.waiting.len() || operations.len() == copies.waiting.len() + 1,
                "only an `AllOrNone` may precede the copies of a routed message"
            );

            others.extend(part(next..operations.start).unwrap_or_default());
            next = operations.end;

            // Count from the end, because an `AllOrNone` may precede the copies.
            let own = part(operations.end - copies.waiting.len()..operations.end);
            let receipts: Result<Vec<Receipt>, Error> =
                copies.finish(sending, own).into_iter().map(|copy| copy.result).collect();

            // If every copy is a duplicate, the events were sent with the first attempt, or are lost as events may be.
            if receipts.as_ref().is_ok_and(|receipts| receipts.iter().any(|receipt| !receipt.is_duplicate)) {
                events.send(sending, &mut publisher);
            }
            if let Some(published) = self.results.get_mut(result) {
                published.result = match receipts {
                    Ok(receipts) if primary.is_stored() => receipts.first().copied().ok_or(Error::Unconfirmed),
                    // An event that is not stored has no times to report.
                    Ok(_) => Ok(Receipt::default()),
                    Err(error) => Err(error),
                };
            }
        }

        publisher.flush();
        others.extend(outcomes?.into_iter().skip(next));
        Ok(others)
    }
}

#[cfg(test)]
mod tests;
