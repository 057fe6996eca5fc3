//! Receiving without a transaction: receive and peek.
//!
//! A receive holds messages until its response is complete, acknowledges them all at once, and responds after the
//! commit. If it is dropped before that, it releases them.

use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_proto::stored::{self, Attributes};
use prost::DecodeError;

use crate::replication::leadership::LEADER_TIMEOUT;
use crate::session::{
    Consumer, Deadline, DeferredAck, Delivery, Dequeued, Error, Fetch, Gateway, Held, MemoryReservation, ResponseLimit,
    Unavailable,
};
use crate::status::traffic::Side;
use crate::types::wall_clock::WallClock;

/// The space reserved in a response for everything but the messages: ids, some of which the client chooses.
pub(in crate::session) const RESPONSE_OVERHEAD_BYTES: u64 = 64 * 1024;

/// The time needed to settle messages and send them to the client. A wait ends this long before the client's deadline.
pub(in crate::session) const DELIVERY_MARGIN: Duration = Duration::from_millis(250);

/// The result of a receive or a peek, with messages in the protocol's own type `M`.
pub struct Received<M> {
    /// The messages, lowest sequence first.
    pub messages: Vec<M>,
    /// The number of expired messages that were removed during the call.
    pub expired: u32,
    /// The memory reservation, to be kept until the client has the response.
    pub memory: MemoryReservation,
    /// A deferred acknowledgment, if the client may still reject the response. The call must not end before it is
    /// resolved.
    pub deferred_ack: Option<DeferredAck>,
}

impl Consumer {
    /// Receives messages and acknowledges them for the client. Cancel safe: if the future is dropped before the
    /// acknowledgment is submitted, the messages are released.
    ///
    /// # Errors
    ///
    /// If the node shuts down, or the messages cannot be read now.
    pub async fn receive<M: From<Dequeued>>(&self, fetch: Fetch) -> Result<Received<M>, Error> {
        let caller = &self.session.caller;
        let clock = &self.session.runtime().clock;
        let mut expired = 0;
        loop {
            let held = self.unless_stopped(self.take(fetch)).await?;
            expired += held.expired;

            let mut batch = DeliveryBatch::new(held)?;
            let deferred_ack = if caller.reports_writes {
                batch.record_traffic(self.client());
                (!batch.held.is_settled()).then(|| DeferredAck::until_written(batch.held))
            } else if caller.response_limit.may_reject(batch.bytes) {
                batch.record_traffic(self.client());
                DeferredAck::of_call(&caller.response_limit, batch.bytes, &mut batch.memory, clock)
                    .map(|deferred_ack| deferred_ack.with_messages(batch.held))
            } else {
                match batch.auto_ack(self.client(), caller.deadline).await {
                    Some((messages, memory)) => return Ok(Received { messages, expired, memory, deferred_ack: None }),
                    None => continue,
                }
            };
            return Ok(Received { messages: batch.messages, expired, memory: batch.memory, deferred_ack });
        }
    }

    /// Returns messages without taking them. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the node shuts down, or the messages cannot be read now.
    pub async fn peek<M: From<Dequeued>>(&self, fetch: Fetch) -> Result<Received<M>, Error> {
        let session = &self.session;
        let limit = &self.session.caller.response_limit;
        let mut peeked =
            self.unless_stopped(session.receiver().peek_as(self.client_id(), self.take_for(fetch))).await?;

        let bytes = peeked.deliveries.iter().map(|delivery| delivery.message.len() as u64).sum();
        let deferred_ack = if limit.may_reject(bytes) {
            DeferredAck::of_call(limit, bytes, &mut peeked.memory, &session.runtime().clock)
        } else {
            None
        };

        let messages = decode(self.channel(), peeked.deliveries, &session.gateway.replica().wall_clock())?;
        Ok(Received { messages, expired: peeked.expired, memory: peeked.memory, deferred_ack })
    }

    async fn unless_stopped<T>(&self, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            biased;
            result = wait => result,
            () = self.session.caller.stop.raised() => {
                self.session.gateway.check_serving()?;
                Err(self.session.caller.stop.outage().map_or(Error::ShuttingDown, |it| Unavailable::from(it).into()))
            }
        }
    }
}

impl Gateway {
    /// Returns the maximum size of the messages in one response to a client with this limit.
    pub(in crate::session) fn max_response_bytes(&self, limit: &ResponseLimit) -> u64 {
        let largest = (self.limits().max_message_bytes as u64).saturating_sub(RESPONSE_OVERHEAD_BYTES);
        self.limits().max_response_bytes.min(largest).min(limit.safe_bytes())
    }
}

/// Messages taken for a client, in the form that the client sees.
pub struct DeliveryBatch<T> {
    /// The hold on the messages.
    pub held: Held,
    /// The messages: a list, or a response that contains them.
    pub messages: T,
    /// Their number.
    pub count: usize,
    /// The memory reservation, to be kept until the response is written.
    pub memory: MemoryReservation,
    /// The stored size of the messages.
    pub bytes: u64,
}

/// The messages of a take in their stored form.
#[derive(Clone, Copy)]
pub struct StoredMessages<'a> {
    /// Their queue.
    pub channel: &'a str,
    deliveries: &'a [Delivery],
    clock: &'a WallClock,
}

impl<'a> StoredMessages<'a> {
    /// Returns the bytes and the attributes of each message.
    pub fn iter(self) -> impl Iterator<Item = (&'a Bytes, Attributes<'a>)> {
        self.deliveries.iter().map(move |delivery| (&delivery.message, attributes(delivery, self.clock)))
    }

    /// Returns an upper bound of their size in a response.
    #[must_use]
    pub fn response_bytes(self) -> usize {
        self.deliveries.iter().map(|delivery| delivery.bytes(self.channel) as usize).sum()
    }
}

impl<M: From<Dequeued>> DeliveryBatch<Vec<M>> {
    /// Moves the deliveries out of `held`.
    ///
    /// # Errors
    ///
    /// If a message is corrupt.
    pub fn new(held: Held) -> Result<Self, Unavailable> {
        Self::convert(held, Held::messages)
    }
}

impl<T: Default> DeliveryBatch<T> {
    /// Moves the deliveries out of `held`, and lets `encode` build a response from their stored form.
    ///
    /// # Errors
    ///
    /// If `encode` returns the sequence of a corrupt message.
    pub fn encode(
        held: Held,
        encode: impl FnOnce(StoredMessages<'_>) -> Result<T, (u64, DecodeError)>,
    ) -> Result<Self, Unavailable> {
        Self::convert(held, |held| {
            let deliveries = std::mem::take(&mut held.deliveries);
            let channel = held.channel();
            let messages =
                StoredMessages { channel, deliveries: &deliveries, clock: &held.gateway().replica().wall_clock() };
            encode(messages).map_err(|(sequence, error)| unreadable(channel, sequence, &error))
        })
    }

    fn convert(mut held: Held, convert: impl FnOnce(&mut Held) -> Result<T, Unavailable>) -> Result<Self, Unavailable> {
        let count = held.deliveries.len();
        let bytes = held.deliveries.iter().map(|delivery| delivery.message.len() as u64).sum();
        let memory = std::mem::take(&mut held.memory);
        Ok(Self { messages: convert(&mut held)?, count, memory, held, bytes })
    }

    /// Adds the messages to the traffic counters of `client`. Peeks are not counted.
    pub fn record_traffic(&self, client: &str) {
        let gateway = self.held.gateway();
        let row = gateway.traffic().row(Kind::Queue, Side::Receive, self.held.channel(), client);
        row.add(self.count as u64, self.bytes, gateway.runtime().clock.wall());
    }

    /// Auto-acks all messages and returns those to send to `client`. If they would arrive after the `deadline`, they
    /// stay in the queue, and an empty list is returned once it has passed. Returns `None` if the leader was lost
    /// first; the messages then stay in the queue for the next leader to deliver.
    ///
    /// Dropping the future before its first poll releases them.
    pub async fn auto_ack(mut self, client: &str, deadline: Deadline) -> Option<(T, MemoryReservation)> {
        let clock = self.held.gateway().runtime().clock.clone();
        let now = clock.now();
        if self.held.is_settled() {
            return Some(Default::default());
        }
        if !deadline.allows(now, DELIVERY_MARGIN) {
            drop(self);
            deadline.passed(&clock).await;
            return Some(Default::default());
        }

        let ack_deadline = deadline.latest_response(now + LEADER_TIMEOUT, DELIVERY_MARGIN);
        if clock.timeout_at(ack_deadline, self.held.auto_ack()).await == Ok(Err(Unavailable::NotLeader)) {
            return None;
        }

        // If the outcome is still unknown, the messages may have been removed. Send them, or they could be lost.
        self.record_traffic(client);
        Some((self.messages, self.memory))
    }
}

/// Converts deliveries to the form that clients see.
pub(in crate::session) fn decode<M: From<Dequeued>>(
    channel: &str,
    deliveries: Vec<Delivery>,
    clock: &WallClock,
) -> Result<Vec<M>, Unavailable> {
    deliveries.into_iter().map(|delivery| decode_one(channel, &delivery, clock).map(M::from)).collect()
}

/// Converts one delivery to the form that clients see.
fn decode_one(channel: &str, delivery: &Delivery, clock: &WallClock) -> Result<Dequeued, Unavailable> {
    stored::deliver(delivery.message.clone(), channel, &attributes(delivery, clock))
        .map(Dequeued::from)
        .map_err(|error| unreadable(channel, delivery.sequence, &error))
}

fn attributes<'a>(delivery: &'a Delivery, clock: &WallClock) -> Attributes<'a> {
    Attributes {
        sequence: delivery.sequence,
        time: clock.past(delivery.time),
        receive_count: delivery.receive_count,
        expires_at: clock.future(delivery.expires_at),
        rerouted_from: delivery.rerouted_from.as_deref(),
        cleared_policy: delivery.cleared_policy,
    }
}

fn unreadable(channel: &str, sequence: u64, error: &DecodeError) -> Unavailable {
    Unavailable::Unreadable(format!("message {sequence} of queue {channel}: {error}"))
}
