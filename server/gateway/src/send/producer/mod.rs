//! Turns the messages of one call or stream into batches of log operations. This file does so for queue messages.
//!
//! The usual one takes a shortcut and is never decoded: it is valid, no route or trace concerns it, and no rule reads its
//! tags. Any other message is decoded and passed to [`Producer::enqueue_routed`], which alone decides which error it gets.

mod events;
pub(crate) mod fan_out;
mod in_order;
mod results;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kubemq_broker::{Kind, Name, Outcome, PublishOptions, put_publish_header};
use kubemq_formats::codec::QueueRecord;
use kubemq_formats::{Enqueue, Message};
use kubemq_policy::access::Action;
use kubemq_policy::rules::{Settings, Tag};
use kubemq_proto::view::MessageView;
use kubemq_proto::{id, stored};
use kubemq_replica::{Submitted, Unavailable};
use kubemq_runtime::sync::OwnedSemaphorePermit;
use kubemq_status::traffic::Side;
use prost::Message as _;

use self::results::SubmittedMessage;
pub(super) use self::results::{PendingResults, without_outcome};
pub use self::results::{Published, Receipt};
use super::Sending;
use super::arrival::{MAX_QUOTED_CHARS, PublishPlan, limits_under, millis};
use crate::client_limits::UncountedSends;
use crate::notices::Rejected;
use crate::pubsub::Publisher;
use crate::{Error, IdempotencyKey, Session, validate};

/// The maximum size of the buffer that small messages share to avoid an allocation each.
const MAX_SHARED_BUFFER_BYTES: usize = 64 * 1024;
/// A message of this size or more gets its own buffer, because it would waste the rest of a shared one.
const DEDICATED_BUFFER_THRESHOLD: usize = 16 * 1024;
/// An upper bound of the header of a publish operation, excluding the channel name and the options.
const MAX_HEADER_BYTES: usize = 32;

/// Validates, authorizes and encodes the messages of one call or stream, and collects them in a batch.
pub struct Producer<'a> {
    session: &'a Session,
    sending: &'a Sending,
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

/// What decides whether a queue message is allowed.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Address<'a> {
    client: &'a str,
    queue: &'a str,
    /// It is empty if the message names none.
    dead_letter_queue: &'a str,
}

impl<'a> Producer<'a> {
    pub(super) fn new(session: &'a Session) -> Self {
        Self {
            session,
            sending: &session.gateway.0.sending,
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
        self.rate_error.clone().or_else(|| self.sending.arrivals.no_space_error())
    }

    /// Like [`Producer::enqueue_routed`], for the messages of one request, which are still encoded.
    ///
    /// # Panics
    ///
    /// If a message was not parsed from `request`.
    pub fn enqueue_encoded<'m>(&mut self, messages: impl IntoIterator<Item = &'m MessageView<'m>>, request: &Bytes) {
        let mut allowed = None;

        for message in messages {
            if !self.try_shortcut(message, request, &mut allowed)
                && let Some(decoded) = self.decode_or_reject(message, request)
            {
                self.enqueue_routed([decoded]);
            }
        }
    }

    /// Decodes a message, or gives it an error as its result. The decoder accepts everything that a view does, so that
    /// error is the node's fault and not the client's.
    fn decode_or_reject(&mut self, message: &MessageView<'_>, request: &Bytes) -> Option<Enqueue> {
        match QueueRecord::decode(request.slice_ref(message.source())) {
            Ok(record) => Some(record.into()),
            Err(cause) => {
                let error = Error::from(Unavailable::Unreadable(format!("the sent message does not decode: {cause}")));
                let names = Message {
                    id: message.id.to_owned(),
                    client: message.client.to_owned(),
                    channel: message.channel.to_owned(),
                    ..Message::default()
                };
                self.add(names.into(), Err(error), None);
                None
            }
        }
    }

    /// Returns whether the message got its result. Otherwise nothing was counted, logged or added. Consecutive messages
    /// share the check of their address, which is `allowed` afterwards.
    fn try_shortcut<'m>(&mut self, sent: &MessageView<'m>, request: &Bytes, allowed: &mut Option<Address<'m>>) -> bool {
        let session = self.session;
        let sending = self.sending;
        let limits = &sending.limits;
        let may_be_traced = sent.has_tags() && sending.traces.tracer().is_some();
        let is_usual = !sending.routing.is_route(sent.channel)
            && !may_be_traced
            && sending.arrivals.require_rules_of(Kind::Queue, sent.channel).is_ok()
            && self.storage_error().is_none();
        if !is_usual {
            return false;
        }

        // The rules read only a message's id, tags and metadata. If they need more than its id, `plan_encoded` ends the shortcut.
        let identified = Message { id: sent.id.to_owned(), ..Message::default() };
        let mut stored = sent.clone();
        let Some(plan) = self.plan_encoded(&mut stored, &identified) else { return false };
        let id = id::or_nuid(identified.id, &sending.runtime.random);
        let sender = session.effective_client_id(sent.client);
        stored.id = &id;
        stored.client = sender;
        if validate::storable_message(sent.channel, stored.encoded_len(None) + sent.ignored_bytes(), limits).is_err() {
            return false;
        }

        stored.prepare(limits);
        let bytes = stored.encoded_len(None);
        if plan.max_bytes.is_some_and(|max| bytes as u64 > max) {
            return false;
        }
        let Ok(name) = Name::from_bytes(request.slice_ref(sent.channel.as_bytes())) else { return false };

        // Authorize last: it logs a denial and records the client's activity, which the full path would repeat.
        let dead_letter_queue = sent.policy.unwrap_or_default().max_receive_queue;
        let address = Address { client: sent.client, queue: sent.channel, dead_letter_queue };
        if *allowed != Some(address)
            && let Err(error) = self.may_send_to(address)
        {
            if let Some(decoded) = self.decode_or_reject(sent, request) {
                self.add(decoded, Err(error), None);
            }
            return true;
        }
        *allowed = Some(address);

        self.uncounted.add(session, sent.client, bytes);
        self.batch.sent.add(&sending.traffic, Kind::Queue, sent.channel, sender, bytes);
        let operation = self.buffer.encode_publish(Kind::Queue, &name, &plan, bytes, |out| stored.encode(None, out));
        self.accept(id, operation, Kind::Queue, plan.expiration);
        true
    }

    /// Like [`Producer::plan_enqueue`]. Returns `None` if the message is rejected, or a rule reads its tags or metadata.
    #[inline]
    fn plan_encoded(&mut self, message: &mut MessageView<'_>, identified: &Message) -> Option<PublishPlan> {
        let sending = self.sending;
        let policy = message.policy.unwrap_or_default();
        let seconds = |seconds: i32| Duration::from_secs(seconds.unsigned_abs().into());
        let plan = PublishPlan {
            delay: seconds(policy.delay_seconds),
            expiration: seconds(policy.expiration_seconds),
            ..PublishPlan::default()
        };

        let call_key = self.call_key();
        let Some(settings) = self.settings(Kind::Queue, message.channel) else {
            return validate::encoded_queue_message(message, &sending.limits).is_ok().then_some(plan);
        };
        let may_have = |tag: &Tag| if tag.name.is_some() { message.has_tags() } else { !message.metadata.is_empty() };
        if settings.tags_on_arrival().any(may_have) {
            return None;
        }

        let limits = limits_under(settings, &sending.limits);
        validate::encoded_queue_message(message, limits.as_ref().unwrap_or(&sending.limits)).ok()?;
        if let Some(limits) = limits
            && policy.max_receive_count == 0
        {
            message.policy.get_or_insert_default().max_receive_count = limits.max_receive_count;
        }
        sending.arrivals.apply_rules(settings, Kind::Queue, identified, call_key, plan).ok()
    }

    /// Adds queue messages to the batch. Each gets a result.
    pub fn enqueue(&mut self, messages: impl IntoIterator<Item = Enqueue>) {
        let unstorable = self.storage_error();
        for mut message in messages {
            self.trace(Kind::Queue, &message.message);
            let plan = self.may_send(&message).and_then(|()| self.plan_enqueue(&mut message));
            self.session.set_sender(&mut message.message.client);
            self.add(message, plan, unstorable.as_ref());
        }
    }

    /// Checks that the caller may write to the message's queue and to its dead-letter queue.
    fn may_send(&self, Enqueue { message, policy, .. }: &Enqueue) -> Result<(), Error> {
        let dead_letter_queue = policy.as_ref().map_or("", |policy| policy.dead_letter_queue.as_str());
        self.may_send_to(Address { client: &message.client, queue: &message.channel, dead_letter_queue })
    }

    fn may_send_to(&self, Address { client, queue, dead_letter_queue }: Address<'_>) -> Result<(), Error> {
        self.session.check(client, Kind::Queue, queue, Action::Send)?;
        self.session.check_connection(client)?;
        self.session.check_may_create(queue)?;
        self.session.record_send(client, Kind::Queue, queue);
        match dead_letter_queue {
            "" => Ok(()),
            dead_letters => {
                self.session.check(client, Kind::Queue, dead_letters, Action::Send)?;
                self.session.check_may_create(dead_letters)
            }
        }
    }

    /// Adds a queue message that is not sent, but returned to work or dead-lettered. It gets a result.
    pub(super) fn enqueue_planned(&mut self, message: Enqueue, plan: &PublishPlan) {
        self.trace(Kind::Queue, &message.message);
        self.add(message, Ok(*plan), self.sending.arrivals.no_space_error().as_ref());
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
        let sending = self.sending;
        let limits = &sending.limits;
        if message.message.id.is_empty() {
            message.message.id = self.generated_id.clone().unwrap_or_else(|| id::nuid(&sending.runtime.random));
        }

        let mut plan = match plan {
            Ok(plan) => plan,
            Err(error) => {
                let Message { channel, client, id, .. } = &message.message;
                sending.notices.rejected_send(Kind::Queue, &Rejected { channel, client, id }, &error);
                return Err((message.message.id, error));
            }
        };

        let key =
            plan.options.and_then(|options| options.max_messages_per_key).and_then(|_| self.key_of(&message.message));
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
            sending.notices.rejected_send(Kind::Queue, &rejected, &error);
            return Err((record.message_id, error));
        }

        let Ok(name) = Name::from_bytes(Bytes::from(stored::prepare(&mut record, limits))) else {
            return Err((record.message_id, Error::QueueName));
        };
        let bytes = record.encoded_len();
        // Such a message never fits. Its sender must not wait for free space, nor may it push out all other messages.
        if let Some(error) = plan.max_bytes.filter(|max| bytes as u64 > *max).map(Error::LargerThanQueue) {
            let rejected = Rejected { channel: name.as_str(), client: &record.client_id, id: &record.message_id };
            sending.notices.rejected_send(Kind::Queue, &rejected, &error);
            return Err((record.message_id, error));
        }

        self.keep_behind_larger(&mut plan, bytes as u64);
        self.uncounted.add(self.session, &record.client_id, bytes);
        self.batch.sent.add(&sending.traffic, Kind::Queue, name.as_str(), &record.client_id, bytes);
        let operation = self.buffer.encode_publish(Kind::Queue, &name, &plan, bytes, |out| record.encode_raw(out));
        self.accept(record.message_id, operation, Kind::Queue, plan.expiration);
        if let Some(last) = self.batch.waiting.last_mut() {
            last.key = key;
        }
        Ok(())
    }

    /// Returns the start of the key of the message that was planned last, for the error of a full key.
    fn key_of(&self, message: &Message) -> Option<Box<str>> {
        let (.., settings) = self.resolved.as_ref()?;
        let key = settings.as_ref()?.key_by()?.value(message)?;

        Some(key.chars().take(MAX_QUOTED_CHARS).collect())
    }

    /// Validates a queue message, and applies its queue's rules.
    fn plan_enqueue(&mut self, enqueue: &mut Enqueue) -> Result<PublishPlan, Error> {
        let sending = self.sending;
        let call_key = self.call_key();
        let settings = self.settings(Kind::Queue, &enqueue.message.channel);
        let limits = settings.and_then(|settings| limits_under(settings, &sending.limits));
        validate::queue_message(enqueue, limits.as_ref().unwrap_or(&sending.limits))?;
        sending.arrivals.require_rules_of(Kind::Queue, &enqueue.message.channel)?;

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
        settings
            .map_or(Ok(plan), |settings| sending.arrivals.apply_rules(settings, Kind::Queue, message, call_key, plan))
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
        let rules = &self.sending.rules;
        if rules.is_empty() {
            return None;
        }
        if !self.resolved.as_ref().is_some_and(|(known_kind, known, _)| *known_kind == kind && **known == *channel) {
            self.resolved = Some((kind, channel.into(), rules.resolve(kind, channel)));
        }
        self.resolved.as_ref()?.2.as_deref()
    }

    /// Starts the span of the message that gets the next result.
    #[inline]
    fn trace(&mut self, kind: Kind, message: &Message) {
        if let Some(span) = self.sending.traces.trace_send(kind, message) {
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
        self.batch.waiting.push(SubmittedMessage {
            result: self.batch.results.len(),
            expiration,
            kind,
            channel,
            key: None,
        });
        self.batch.results.push(Published { id, result: Ok(Receipt::default()) });
    }

    fn reject(&mut self, id: String, error: Error) {
        self.batch.results.push(Published { id, result: Err(error) });
    }

    /// Returns the number of operations in the batch.
    pub(super) fn operations(&self) -> usize {
        self.operations.len()
    }

    /// Returns the size of the operations in the batch.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Waits until the client's rates allow the batch of a unary call. If it cannot wait, rejects the batch.
    pub(super) async fn pace(&mut self) {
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
    pub(super) async fn commit(mut self) -> Vec<Published> {
        let sending = self.sending;
        let outcomes = self.submit(|operations| sending.proposer.submit(operations)).await;
        self.batch.finish(sending, outcomes)
    }

    /// Passes the operations to `submit` once the outbox has capacity and a leader, and returns their outcomes.
    async fn submit(&mut self, submit: impl FnOnce(Vec<Bytes>) -> Submitted) -> Result<Vec<Outcome>, Unavailable> {
        self.pace().await;
        if self.operations.is_empty() {
            return Ok(Vec::new());
        }

        self.sending.outbox.wait_for_capacity().await;
        // Wait for a leader before submitting, so that a caller that cancels meanwhile has sent nothing.
        self.sending.leadership.available_for_sends().await?;

        self.copy_memory.clear();
        submit(std::mem::take(&mut self.operations)).await
    }

    /// Returns the operations to submit and their pending results, and starts a new batch.
    pub(super) fn take_batch(&mut self) -> (Vec<Bytes>, PendingResults) {
        debug_assert!(
            self.batch.waiting.len() <= self.operations.len().min(self.batch.results.len()),
            "each submitted message needs an operation and a result"
        );
        debug_assert_eq!(
            self.copy_memory.len(),
            self.batch.fan_outs.len(),
            "each routed message must hold the memory of its copies until it is submitted"
        );

        self.bytes = 0;
        self.resolved = None;
        self.copy_memory.clear();
        (std::mem::take(&mut self.operations), std::mem::take(&mut self.batch))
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

#[cfg(test)]
mod tests;
