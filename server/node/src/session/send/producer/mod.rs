//! Turns the messages of one call or stream into batches of log operations, and their outcomes into results.

mod encoded;
pub(crate) mod fan_out;
mod in_order;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{Kind, Name, OperationError, Outcome, PublishOptions, put_publish_header};
use kubemq_proto::{frame, id, stored};
use kubemq_runtime::sync::OwnedSemaphorePermit;
use prost::Message as _;

use self::fan_out::FanOut;
use super::arrival::{PublishPlan, limits_under, millis};
use crate::policy::rules::Settings;
use crate::pubsub::Publisher;
use crate::session::client_limits::UncountedSends;
use crate::session::notices::Rejected;
use crate::session::traces::ActiveSpan;
use crate::session::{Enqueue, Error, Gateway, IdempotencyKey, Message, Session, Submitted, Unavailable, validate};
use crate::status::traffic::{PendingSends, Side};
use crate::types::codec::{EventRecord, QueueRecord};
use crate::types::wall_clock::WallClock;

/// The maximum size of the buffer that small messages share to avoid an allocation each.
const MAX_SHARED_BUFFER_BYTES: usize = 64 * 1024;
/// A message of this size or more gets its own buffer, because it would waste the rest of a shared one.
const DEDICATED_BUFFER_THRESHOLD: usize = 16 * 1024;
/// An upper bound of the header of a publish operation, excluding the channel name and the options.
const MAX_HEADER_BYTES: usize = 32;

/// The result of publishing one message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Published {
    /// The id of the message, which the node generated if the sender gave none.
    pub id: String,
    /// The receipt or the error. After [`Error::Unconfirmed`] the message may be stored; after any other it is not.
    pub result: Result<Receipt, Error>,
}

impl Published {
    /// Returns the result of a batch of one message.
    pub(crate) fn only(mut results: Vec<Self>) -> Self {
        results.pop().unwrap_or(Self { id: String::new(), result: Err(Error::Unconfirmed) })
    }
}

/// The times of a published message in nanoseconds since the Unix epoch. A time that does not apply is 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// When the message was stored.
    pub stored_at: u64,
    /// When a delayed message becomes visible.
    pub delayed_until: u64,
    /// When the message expires.
    pub expires_at: u64,
    /// Whether nothing was stored, because a message with the same de-duplication key was. `stored_at` is that of the
    /// first message, and the other times are 0.
    pub is_duplicate: bool,
}

/// Validates, authorizes and encodes the messages of one call or stream, and collects them in a batch.
pub struct Producer<'a> {
    session: &'a Session,
    buffer: SharedBuffer,
    /// Created for the first event that is not stored.
    publisher: Option<Publisher>,
    /// The channel of the latest message in this batch, and what its rules say.
    resolved: Option<(Kind, Arc<str>, Option<Arc<Settings>>)>,
    operations: Vec<Bytes>,
    /// The total size of `operations`.
    bytes: usize,
    batch: PendingResults,
    /// The id for queue messages without one, if they are the copies of a routed message.
    generated_id: Option<String>,
    /// The index in its call of the routed message whose copies these are.
    routed_index: Option<usize>,
    /// The memory that the copies of routed messages use until the batch is submitted.
    copy_memory: Vec<OwnedSemaphorePermit>,
    /// The size of the largest queue message so far, if none may overtake a rejected one.
    largest_in_order: Option<u64>,
    /// What has yet to count against the client's rates.
    pub(super) uncounted: UncountedSends,
    /// While it is set, messages to store are rejected with it, because the client's rates do not allow them in time.
    pub(super) rate_error: Option<Error>,
}

/// The results of messages that are submitted together.
#[derive(Default)]
pub(in crate::session) struct PendingResults {
    /// One per message, in order; complete once settled.
    results: Vec<Published>,
    /// One per operation that is not part of `fan_outs`, in order.
    waiting: Vec<SubmittedMessage>,
    fan_outs: Vec<FanOut>,
    sent: PendingSends,
    /// Queue messages that were rejected before submission.
    rejected: usize,
    /// The spans of traced messages, each with the index of its result.
    spans: Vec<(usize, ActiveSpan)>,
}

/// A message whose operation was submitted, with the index of its result and its TTL.
struct SubmittedMessage {
    result: usize,
    expiration: Duration,
    kind: Kind,
    /// The channel, for the log, if it has rules that may reject the message.
    channel: Option<Arc<str>>,
}

impl<'a> Producer<'a> {
    pub(in crate::session) fn new(session: &'a Session) -> Self {
        Self {
            session,
            buffer: SharedBuffer::default(),
            publisher: None,
            resolved: None,
            operations: Vec::new(),
            bytes: 0,
            batch: PendingResults::default(),
            generated_id: None,
            routed_index: None,
            copy_memory: Vec::new(),
            largest_in_order: None,
            uncounted: UncountedSends::default(),
            rate_error: None,
        }
    }

    /// Returns the error for a valid message, if none can be stored now.
    #[inline]
    fn storage_error(&self) -> Option<Error> {
        self.rate_error.clone().or_else(|| self.session.gateway.no_space_error())
    }

    /// Adds queue messages to the batch. Each gets a result.
    pub fn enqueue(&mut self, messages: impl IntoIterator<Item = Enqueue>) {
        let unstorable = self.storage_error();
        for mut message in messages {
            self.trace(Kind::Queue, &message.message);
            let plan = self.session.sender().may_send(&message).and_then(|()| self.plan_enqueue(&mut message));
            self.session.set_sender(&mut message.message.client);
            self.add(message, plan, unstorable.as_ref());
        }
    }

    /// Adds a queue message that is not sent, but returned to work or dead-lettered. It gets a result.
    pub(super) fn enqueue_planned(&mut self, message: Enqueue, plan: &PublishPlan) {
        self.trace(Kind::Queue, &message.message);
        self.add(message, Ok(*plan), self.session.gateway.no_space_error().as_ref());
    }

    #[inline]
    fn add(&mut self, message: Enqueue, plan: Result<PublishPlan, Error>, unstorable: Option<&Error>) {
        if let Err((id, error)) = self.try_add(message, plan, unstorable) {
            self.batch.rejected += 1;
            self.reject(id, error);
        }
    }

    /// Adds a queue message to the batch, or returns its id and the reason for rejecting it.
    fn try_add(
        &mut self,
        mut message: Enqueue,
        plan: Result<PublishPlan, Error>,
        unstorable: Option<&Error>,
    ) -> Result<(), (String, Error)> {
        let session = self.session;
        let limits = session.limits();
        if message.message.id.is_empty() {
            message.message.id = self.generated_id.clone().unwrap_or_else(|| id::nuid(&session.runtime().random));
        }

        let mut plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                let Message { channel, client, id, .. } = &message.message;
                session.gateway.0.notices.rejected_send(Kind::Queue, &Rejected { channel, client, id }, &error);
                return Err((message.message.id, error));
            }
        };

        let ignored_bytes = message.ignored_bytes;
        let mut record = QueueRecord::from(message);
        let size = record.encoded_len() + ignored_bytes;
        let storable = if plan.is_queue_checked {
            validate::message_size(size, limits)
        } else {
            validate::storable_message(&record.channel, size, limits)
        };
        if let Some(error) = storable.err().or_else(|| unstorable.cloned()) {
            let rejected = Rejected { channel: &record.channel, client: &record.client_id, id: &record.message_id };
            session.gateway.0.notices.rejected_send(Kind::Queue, &rejected, &error);
            return Err((record.message_id, error));
        }

        let Ok(name) = Name::from_bytes(Bytes::from(stored::prepare(&mut record, limits))) else {
            return Err((record.message_id, Error::QueueName));
        };
        let bytes = record.encoded_len();
        // Such a message never fits. Its sender must not wait for free space, nor may it push out all other messages.
        if let Some(error) = plan.max_bytes.filter(|max| bytes as u64 > *max).map(Error::LargerThanQueue) {
            let rejected = Rejected { channel: name.as_str(), client: &record.client_id, id: &record.message_id };
            session.gateway.0.notices.rejected_send(Kind::Queue, &rejected, &error);
            return Err((record.message_id, error));
        }

        self.keep_behind_larger(&mut plan, bytes as u64);
        self.uncounted.add(session, &record.client_id, bytes);
        self.batch.sent.add(session.gateway.traffic(), Kind::Queue, name.as_str(), &record.client_id, bytes);
        let operation = self.buffer.encode_publish(Kind::Queue, &name, &plan, bytes, |out| record.encode_raw(out));
        self.accept(record.message_id, operation, Kind::Queue, plan.expiration);
        Ok(())
    }

    /// Validates a queue message, and applies its queue's rules.
    fn plan_enqueue(&mut self, enqueue: &mut Enqueue) -> Result<PublishPlan, Error> {
        let session = self.session;
        let call_key = self.call_key();
        let settings = self.settings(Kind::Queue, &enqueue.message.channel);
        let limits = settings.and_then(|settings| limits_under(settings, session.limits()));
        validate::queue_message(enqueue, limits.as_ref().unwrap_or(session.limits()))?;
        session.gateway.arrivals().require_rules_of(Kind::Queue, &enqueue.message.channel)?;

        let Enqueue { message, policy, .. } = enqueue;
        if let Some(limits) = limits {
            let policy = policy.get_or_insert_default();
            if policy.max_receive_count == 0 {
                policy.max_receive_count = limits.max_receive_count.unsigned_abs();
            }
        }

        let seconds = |seconds: u32| Duration::from_secs(seconds.into());
        let plan = policy.as_ref().map_or_else(PublishPlan::default, |policy| PublishPlan {
            delay: seconds(policy.delay_seconds),
            expiration: seconds(policy.expiration_seconds),
            ..PublishPlan::default()
        });
        settings.map_or(Ok(plan), |settings| {
            session.gateway.arrivals().apply_rules(settings, Kind::Queue, message, call_key, plan)
        })
    }

    /// Returns the key that the call gives to the message that gets the next result.
    #[inline]
    fn call_key(&self) -> Option<IdempotencyKey> {
        let key = self.session.caller.idempotency_key?;
        Some(key.of_message(self.routed_index.unwrap_or(self.batch.results.len())))
    }

    /// Returns what the rules say about a channel. Consecutive messages to one channel share the lookup.
    #[inline]
    fn settings(&mut self, kind: Kind, channel: &str) -> Option<&Settings> {
        let rules = self.session.gateway.replica().rules();
        if rules.is_empty() {
            return None;
        }
        if !self.resolved.as_ref().is_some_and(|(known_kind, known, _)| *known_kind == kind && **known == *channel) {
            self.resolved = Some((kind, channel.into(), rules.resolve(kind, channel)));
        }
        self.resolved.as_ref()?.2.as_deref()
    }

    /// Adds an event to store to the batch. It gets a result.
    pub fn store_event(&mut self, event: Message) {
        match self.session.events().check_event(&event, Kind::EventsStore) {
            Ok(()) => self.store_checked_event(event),
            Err(error) => self.reject(event.id, error),
        }
    }

    pub(in crate::session) fn store_checked_event(&mut self, event: Message) {
        self.trace(Kind::EventsStore, &event);
        let gateway = &self.session.gateway;
        let call_key = self.call_key();
        let plan = self.settings(Kind::EventsStore, &event.channel).map_or(Ok(PublishPlan::default()), |settings| {
            gateway.arrivals().apply_rules(settings, Kind::EventsStore, &event, call_key, PublishPlan::default())
        });
        let plan = plan.map(|mut plan| {
            if let Some(record) = gateway.record_options(|name| event.tags.get(name).map(String::as_str)) {
                plan.options.get_or_insert_default().record = Some(record);
            }
            plan
        });

        let record = EventRecord { store: true, ..self.session.events().event_record(event) };
        let bytes = record.encoded_len();
        let name = validate::storable_event(&record.channel, bytes, gateway.limits())
            .and_then(|()| gateway.arrivals().require_rules_of(Kind::EventsStore, &record.channel))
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
        self.batch.sent.add(gateway.traffic(), Kind::EventsStore, &record.channel, &record.client_id, bytes);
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
        session.gateway.traces().trace_event(&record, is_deliverable);
        if is_deliverable {
            self.uncounted.add(session, &record.client_id, bytes);
            self.publisher.get_or_insert_with(|| session.gateway.pubsub().publisher()).send(record);
        } else {
            session.events().log_rejected_event(Kind::Events, &record, &Error::MessageTooLarge);
        }
        false
    }

    /// Starts the span of the message that gets the next result.
    #[inline]
    fn trace(&mut self, kind: Kind, message: &Message) {
        if let Some(span) = self.session.gateway.traces().trace_send(kind, message) {
            self.batch.spans.push((self.batch.results.len(), span));
        }
    }

    fn accept(&mut self, id: String, operation: Bytes, kind: Kind, expiration: Duration) {
        self.bytes += operation.len();
        self.operations.push(operation);

        let channel = match &self.resolved {
            Some((_, channel, Some(_))) => Some(Arc::clone(channel)),
            _ => None,
        };
        self.batch.waiting.push(SubmittedMessage { result: self.batch.results.len(), expiration, kind, channel });
        self.batch.results.push(Published { id, result: Ok(Receipt::default()) });
    }

    fn reject(&mut self, id: String, error: Error) {
        self.batch.results.push(Published { id, result: Err(error) });
    }

    /// Hands the events that are not stored to their subscribers.
    pub(super) fn flush_events(&mut self) {
        if let Some(publisher) = &mut self.publisher {
            publisher.flush();
        }
    }

    /// Returns whether the events that are not stored should be flushed before more are read.
    pub(super) fn has_full_event_batch(&self) -> bool {
        self.publisher.as_ref().is_some_and(Publisher::is_full)
    }

    /// Returns whether events that are not stored wait for a full link to another node.
    pub(super) fn is_blocked(&self) -> bool {
        self.publisher.as_ref().is_some_and(Publisher::is_blocked)
    }

    /// Waits until no full link blocks those events. Cancel safe.
    pub(super) async fn wait_for_links(&mut self) {
        if let Some(publisher) = &mut self.publisher {
            publisher.wait_for_links().await;
        }
    }

    /// Returns the number of operations in the batch.
    pub(in crate::session) fn operations(&self) -> usize {
        self.operations.len()
    }

    /// Returns the size of the operations in the batch.
    pub(in crate::session) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Waits until the client's rates allow the batch of a unary call. If it cannot wait, rejects the batch.
    pub(in crate::session) async fn pace(&mut self) {
        let Err(error) = self.uncounted.pace(self.session).await else { return };
        let (_, PendingResults { mut results, waiting, rejected, spans, .. }) = self.take_batch();

        for message in waiting {
            self.session.count_rejected(message.kind, Side::Send);
        }
        for published in results.iter_mut().filter(|published| published.result.is_ok()) {
            published.result = Err(error.clone());
        }
        if self.largest_in_order.is_some() {
            results.truncate(1);
        }

        self.batch = PendingResults { results, rejected, spans, ..PendingResults::default() };
    }

    /// Submits the batch of a unary call, and returns its results.
    pub(in crate::session) async fn commit(mut self) -> Vec<Published> {
        let gateway = &self.session.gateway;
        let outcomes = self.submit(|operations| gateway.replica().submit(operations)).await;
        self.batch.finish(gateway, outcomes)
    }

    /// Passes the operations to `submit` once the outbox has capacity and a leader, and returns their outcomes.
    async fn submit(&mut self, submit: impl FnOnce(Vec<Bytes>) -> Submitted) -> Result<Vec<Outcome>, Unavailable> {
        self.pace().await;
        if self.operations.is_empty() {
            return Ok(Vec::new());
        }

        let gateway = &self.session.gateway;
        gateway.wait_for_capacity().await;
        // Wait for a leader before submitting, so that a caller that cancels meanwhile has sent nothing.
        gateway.replica().leadership().available_for_sends().await?;

        self.copy_memory.clear();
        submit(std::mem::take(&mut self.operations)).await
    }

    /// Returns the operations to submit and their pending results, and starts a new batch.
    pub(in crate::session) fn take_batch(&mut self) -> (Vec<Bytes>, PendingResults) {
        self.bytes = 0;
        self.resolved = None;
        self.copy_memory.clear();
        (std::mem::take(&mut self.operations), std::mem::take(&mut self.batch))
    }
}

impl PendingResults {
    /// Completes the results from the outcomes of the operations, and counts the failures.
    pub(in crate::session) fn finish(
        mut self,
        gateway: &Gateway,
        outcomes: Result<Vec<Outcome>, Unavailable>,
    ) -> Vec<Published> {
        let outcomes = if self.fan_outs.is_empty() { outcomes } else { self.finish_fan_outs(gateway, outcomes) };
        let without_outcome = match outcomes {
            Err(Unavailable::NotLeader) => gateway.replica().leadership().why_unavailable().into(),
            Err(
                ref error @ (Unavailable::DiskStalled
                | Unavailable::TooLarge
                | Unavailable::CatchingUp
                | Unavailable::OutOfService(_)),
            ) => error.clone().into(),
            _ => Error::Unconfirmed,
        };

        // After an error there are no outcomes, so every message fails with `without_outcome`.
        let outcomes = outcomes.unwrap_or_default();
        let clock = gateway.replica().wall_clock();
        gateway.counters().count_rejected(Kind::Queue, Side::Send, self.rejected);

        for (position, waiting) in self.waiting.iter().enumerate() {
            let Some(published) = self.results.get_mut(waiting.result) else { continue };
            published.result = match outcomes.get(position) {
                Some(outcome) => receipt(outcome, waiting.expiration, &clock),
                None => Err(without_outcome.clone()),
            };

            if published.result.as_ref().is_ok_and(|receipt| receipt.is_duplicate) {
                gateway.counters().count_duplicate(waiting.kind);
            }
            if let Err(error) = &published.result {
                // These names are only for the log.
                let (channel, client) = self.sent.sender_of(position).unwrap_or_default();
                let rejected =
                    Rejected { channel: waiting.channel.as_deref().unwrap_or(channel), client, id: &published.id };
                gateway.0.notices.rejected_send(waiting.kind, &rejected, error);
                gateway.counters().count_rejected(waiting.kind, Side::Send, 1);
            }
        }
        self.sent.count_stored(&outcomes, gateway.replica().offset());

        for (result, span) in self.spans {
            if let Some(published) = self.results.get(result) {
                span.published(published);
            }
        }
        self.results
    }
}

/// Returns the result of a publish operation, with its times converted from cluster time by `clock`.
fn receipt(outcome: &Outcome, expiration: Duration, clock: &WallClock) -> Result<Receipt, Error> {
    match outcome {
        Outcome::Stored { time, .. } => {
            let time = clock.past(*time);
            Ok(Receipt { stored_at: time, expires_at: expires(time, expiration), ..Receipt::default() })
        }
        Outcome::Scheduled { time, due } => {
            let due = clock.future(*due);
            Ok(Receipt {
                stored_at: clock.past(*time),
                delayed_until: due,
                expires_at: expires(due, expiration),
                is_duplicate: false,
            })
        }
        Outcome::Duplicate { time } => {
            Ok(Receipt { stored_at: clock.past(*time), is_duplicate: true, ..Receipt::default() })
        }
        // Only the guard of a replacement can conflict.
        Outcome::Rejected(OperationError::Conflict) => Err(Error::AlreadySettled),
        Outcome::Rejected(reason) => Err((*reason).into()),
        _ => Err(Error::Unconfirmed),
    }
}

/// The buffer for the small messages of one call or stream. It grows with their number, so a call with one message
/// allocates only for that one.
#[derive(Default)]
struct SharedBuffer {
    bytes: BytesMut,
    /// The size of the last allocation.
    size: usize,
}

impl SharedBuffer {
    /// Returns a publish operation. `write` encodes its message, which has the given size.
    fn encode_publish(
        &mut self,
        kind: Kind,
        name: &Name,
        plan: &PublishPlan,
        message_bytes: usize,
        write: impl FnOnce(&mut BytesMut),
    ) -> Bytes {
        let options = plan.options.as_ref();
        let header =
            MAX_HEADER_BYTES + name.as_bytes().len() + options.map_or(0, |_| PublishOptions::MAX_ENCODED_BYTES);
        let need = header + message_bytes;

        let mut own = BytesMut::new();
        let is_dedicated = need >= DEDICATED_BUFFER_THRESHOLD;
        if is_dedicated {
            own.reserve(need);
        } else if !self.bytes.try_reclaim(need) {
            // A stream that sends one message at a time reuses its small buffer, and never gets here again.
            self.size = (2 * self.size).clamp(need, MAX_SHARED_BUFFER_BYTES);
            self.bytes.reserve(self.size);
        }

        let out = if is_dedicated { &mut own } else { &mut self.bytes };
        put_publish_header(out, kind, name, millis(plan.delay), millis(plan.expiration), options);
        write(out);
        if is_dedicated { own.freeze() } else { self.bytes.split().freeze() }
    }
}

fn expires(from: u64, expiration: Duration) -> u64 {
    if expiration.is_zero() {
        return 0;
    }
    from.saturating_add(u64::try_from(expiration.as_nanos()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use kubemq_broker::Operation;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::tests::start;
    use crate::session::Policy;

    fn message(body: usize) -> Enqueue {
        let body = Bytes::from(vec![7; body]);
        Message { client: "c".to_owned(), channel: "q".to_owned(), body, ..Message::default() }.into()
    }

    fn batch(session: &Session, messages: Vec<Enqueue>) -> (Vec<Bytes>, PendingResults) {
        let mut producer = Producer::new(session);
        producer.enqueue(messages);
        producer.take_batch()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_operation_holds_the_message_without_channel_and_attributes() {
        let node = start(&MemoryDisk::default()).await;
        for body in [10, 100, DEDICATED_BUFFER_THRESHOLD, 5 * MAX_SHARED_BUFFER_BYTES] {
            let policy = Policy { delay_seconds: 2, expiration_seconds: 3, ..Default::default() };
            let (operations, _) = batch(&node.session(), vec![Enqueue { policy: Some(policy), ..message(body) }; 3]);
            assert_eq!(operations.len(), 3);
            for operation in &operations {
                let Ok(Operation::Publish { kind, channel, delay_ms, expiration_ms, options: None, message }) =
                    Operation::decode(operation)
                else {
                    panic!("not a publish");
                };
                assert_eq!((kind, channel.as_str(), delay_ms, expiration_ms), (Kind::Queue, "q", 2000, 3000));
                let message = QueueRecord::decode(message).unwrap();
                assert_eq!((message.channel.as_str(), message.attributes, message.body.len()), ("", None, body));
                assert_eq!(message.policy.unwrap().max_receive_count, 1024);
            }
        }
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_message_has_its_own_result() {
        let node = start(&MemoryDisk::default()).await;
        let mut bad = message(1);
        bad.message.channel = "a b".to_owned();
        bad.message.id = "mine".to_owned();
        let (operations, batch) = batch(&node.session(), vec![message(1), bad, message(1), message(1)]);
        assert_eq!(operations.len(), 3);
        // The third operation has no outcome.
        let outcomes =
            vec![Outcome::Stored { sequence: 1, time: 100 }, Outcome::Rejected(OperationError::TooManyChannels)];
        let results = batch.finish(node.gateway(), Ok(outcomes));
        assert_eq!((results[0].id.len(), results[1].id.as_str()), (22, "mine"));
        let errors: Vec<_> = results.into_iter().map(|published| published.result.err()).collect();
        assert_eq!(errors, [None, Some(Error::QueueName), Some(Error::TooManyChannels), Some(Error::Unconfirmed)]);
        node.stop().await;
    }

    #[test]
    fn a_receipt_has_wall_clock_times() {
        let clock = WallClock::new(kubemq_broker::ClockHistory::default(), kubemq_raft::ClockOffset(-50));
        let stored = receipt(&Outcome::Stored { sequence: 1, time: 100 }, Duration::ZERO, &clock);
        assert_eq!(stored, Ok(Receipt { stored_at: 50, ..Receipt::default() }));
        let scheduled = Outcome::Scheduled { time: 100, due: 5_000_000_100 };
        let expected =
            Receipt { stored_at: 50, delayed_until: 5_000_000_050, expires_at: 15_000_000_050, is_duplicate: false };
        assert_eq!(receipt(&scheduled, Duration::from_secs(10), &clock), Ok(expected));
    }
}
