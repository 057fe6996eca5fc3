//! Adds queue messages that are still encoded to a batch, without decoding them.
//!
//! This is a shortcut for the usual message: it is valid, no route or trace concerns it, and no rule reads its tags. Any
//! other message is decoded and passed to [`Producer::enqueue_routed`], which alone decides which error it gets.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Kind, Name};
use kubemq_proto::id;
use kubemq_proto::view::MessageView;
use prost::Message as _;

use super::Producer;
use crate::session::send::arrival::{PublishPlan, limits_under};
use crate::session::{Enqueue, Error, Message, Unavailable, validate};
use crate::types::codec::QueueRecord;

impl Producer<'_> {
    /// Like [`Producer::enqueue_routed`], for one message.
    ///
    /// # Panics
    ///
    /// If the message was not parsed from `request`.
    pub fn enqueue_encoded(&mut self, message: &MessageView<'_>, request: &Bytes) {
        if self.try_shortcut(message, request) {
            return;
        }

        if let Some(decoded) = self.decode_or_reject(message, request) {
            self.enqueue_routed([decoded]);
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

    /// Returns whether the message got its result. Otherwise nothing was counted, logged or added.
    fn try_shortcut(&mut self, sent: &MessageView<'_>, request: &Bytes) -> bool {
        let session = self.session;
        let gateway = &session.gateway;
        let limits = session.limits();
        let may_be_traced = sent.has_tags() && gateway.traces().tracer().is_some();
        let is_usual = !self.is_route(sent.channel)
            && !may_be_traced
            && gateway.arrivals().require_rules_of(Kind::Queue, sent.channel).is_ok()
            && self.storage_error().is_none();
        if !is_usual {
            return false;
        }

        // The rules read only a message's id and tags. If they need its tags, `plan_encoded` ends the shortcut.
        let identified = Message { id: sent.id.to_owned(), ..Message::default() };
        let mut stored = sent.clone();
        let Some(plan) = self.plan_encoded(&mut stored, &identified) else { return false };
        let id = id::or_nuid(identified.id, &session.runtime().random);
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
        if let Err(error) = session.sender().may_send_to(sent.client, sent.channel, dead_letter_queue) {
            if let Some(decoded) = self.decode_or_reject(sent, request) {
                self.add(decoded, Err(error), None);
            }
            return true;
        }

        self.uncounted.add(session, sent.client, bytes);
        self.batch.sent.add(gateway.traffic(), Kind::Queue, sent.channel, sender, bytes);
        let operation = self.buffer.encode_publish(Kind::Queue, &name, &plan, bytes, |out| stored.encode(None, out));
        self.accept(id, operation, Kind::Queue, plan.expiration);
        true
    }

    /// Like [`Producer::plan_enqueue`]. Returns `None` if the message is rejected, or a rule reads its tags.
    #[inline]
    fn plan_encoded(&mut self, message: &mut MessageView<'_>, identified: &Message) -> Option<PublishPlan> {
        let session = self.session;
        let policy = message.policy.unwrap_or_default();
        let seconds = |seconds: i32| Duration::from_secs(seconds.unsigned_abs().into());
        let plan = PublishPlan {
            delay: seconds(policy.delay_seconds),
            expiration: seconds(policy.expiration_seconds),
            ..PublishPlan::default()
        };

        let call_key = self.call_key();
        let Some(settings) = self.settings(Kind::Queue, message.channel) else {
            return validate::encoded_queue_message(message, session.limits()).is_ok().then_some(plan);
        };
        if message.has_tags() && settings.reads_tags_on_arrival() {
            return None;
        }

        let limits = limits_under(settings, session.limits());
        validate::encoded_queue_message(message, limits.as_ref().unwrap_or(session.limits())).ok()?;
        if let Some(limits) = limits
            && policy.max_receive_count == 0
        {
            message.policy.get_or_insert_default().max_receive_count = limits.max_receive_count;
        }
        session.gateway.arrivals().apply_rules(settings, Kind::Queue, identified, call_key, plan).ok()
    }
}

#[cfg(test)]
mod tests;
