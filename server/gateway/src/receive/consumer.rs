//! A caller's ways to read a queue. They check its permission, leave the reading to the [`QueueReader`], and turn the
//! messages into a response.
//!
//! A receive, which has no transaction, holds messages until its response is complete, acknowledges them all at once, and
//! responds after the commit. If it is dropped before that, it releases them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Feature, Kind};
use kubemq_formats::Dequeued;
use kubemq_policy::access::Action;
use kubemq_proto::stored::Attributes;
use kubemq_replica::dispatch::RetryTurn;
use kubemq_replica::response_budget::MemoryReservation;
use kubemq_replica::{LEADER_TIMEOUT, Unavailable, WallClock};
use kubemq_runtime::Instant;
use kubemq_status::traffic::{Side, TrafficRow};
use prost::DecodeError;

use super::QueueReader;
use super::bodies::Buffers;
use super::peek::Peeked;
use super::take::{Fetch, Take};
use crate::deadline::DELIVERY_MARGIN;
use crate::delivery::{decode_all, unreadable};
use crate::settle::Held;
use crate::{Delivery, Error, Session};

/// The space reserved in a response for everything but the messages: ids, some of which the client chooses.
pub const RESPONSE_OVERHEAD_BYTES: u64 = 64 * 1024;
/// How soon a retry requests its turn again if no leader has responded.
const RETRY_TURN_BACKOFF: Duration = Duration::from_millis(250);

/// The caller's operations that take messages from queues.
#[derive(Clone, Copy)]
pub struct Receiver<'a> {
    pub(super) session: &'a Session,
}

impl Session {
    /// Returns the caller's operations that take messages from queues.
    #[inline]
    #[must_use]
    pub fn receiver(&self) -> Receiver<'_> {
        Receiver { session: self }
    }
}

/// Reads one queue for one client. The permission is checked when the consumer is created, and during every take.
pub struct Consumer {
    pub(super) session: Session,
    client: String,
    channel: String,
    may_lease: bool,
    is_streaming: bool,
}

impl<'a> Receiver<'a> {
    pub(super) fn reader(self) -> &'a QueueReader {
        self.session.gateway.queue_reader()
    }

    /// Authorizes `client` to read the queue `channel`.
    ///
    /// # Errors
    ///
    /// If it may not read the queue.
    pub fn consumer(self, client: String, channel: String) -> Result<Consumer, Error> {
        self.session.check(&client, Kind::Queue, &channel, Action::Read)?;
        Ok(Consumer { session: self.session.clone(), client, channel, may_lease: false, is_streaming: false })
    }

    /// Takes messages from a queue. Returns once it has `max` messages or enough bytes, or at the deadline with those
    /// that it has. It returns at once with a message that has a key, because the key waits for that message. Expired
    /// messages are removed and counted.
    ///
    /// The queue's `batchWait` ends the wait that long after the first message.
    ///
    /// Only the leader delivers messages, and only within its lease. If the leader changes meanwhile, the messages are
    /// released and the call retries with the new one, for as long as the caller accepts a response.
    ///
    /// An empty result means that the queue had no ready message: according to the leader, or else according to this
    /// node's replica, so that a short failover causes idle consumers no error.
    ///
    /// Cancel safe: dropping the future releases the messages.
    ///
    /// # Errors
    ///
    /// If the caller may not read the queue, or this node cannot deliver messages, at all or in time. Nothing is taken then.
    pub async fn take(self, take: Take) -> Result<Held, Error> {
        self.take_as("", take, Buffers::Separate).await
    }

    /// Takes messages for `client`, for as long as it may read the queue.
    async fn take_as(self, client: &str, take: Take, buffers: Buffers) -> Result<Held, Error> {
        let mut permit = self.session.permit(client, Kind::Queue, &take.channel, Action::Read)?;
        let reader = self.reader();
        reader.rules.check(Kind::Queue, &take.channel).map_err(Unavailable::from)?;

        let mut held = permit.guard(pin!(reader.take(&self.session.caller, take, buffers))).await??;
        if held.deliveries.is_empty() {
            reader.check_serving()?;
        }

        held.mark_delivered();
        held.count_toward(permit.consumer);
        if self.session.caller.address.is_none() {
            // A binding keeps its messages outside any transaction.
            held.register_holder(&self.session.caller, client);
        }
        held.trace(self.session.gateway.traces().tracer(), self.session.effective_client_id(client));
        Ok(held)
    }

    /// Returns messages without taking them, once it has `max` of them or at the deadline. Without a leader it ends as
    /// [`Receiver::take`] does. Expired messages are removed and counted. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the caller may not read the queue, or this node cannot read it.
    pub async fn peek(self, take: Take) -> Result<Peeked, Error> {
        self.peek_as("", take).await
    }

    /// Peeks for `client`, for as long as it may read the queue.
    async fn peek_as(self, client: &str, take: Take) -> Result<Peeked, Error> {
        let mut permit = self.session.permit(client, Kind::Queue, &take.channel, Action::Read)?;
        let peeked = permit.guard(pin!(self.reader().peek(&self.session.caller, take))).await??;

        if peeked.deliveries.is_empty() {
            self.reader().check_serving()?;
        }
        Ok(peeked)
    }
}

impl Consumer {
    /// Makes its takes lease their messages if the queue has the rule `lease`. That is for a client that settles them
    /// itself.
    #[must_use]
    pub fn leasing(self) -> Self {
        Self { may_lease: true, ..self }
    }

    /// Makes its takes return with the first ready messages: they wait neither to fill a batch nor for `batchWait`, and
    /// get no leases. A burst of messages is dealt evenly among the streaming takes that wait.
    #[must_use]
    pub fn streaming(self) -> Self {
        Self { is_streaming: true, ..self }
    }

    /// Returns whether a take should start only when its response can be sent. In a fair queue it then gets the key whose
    /// turn it is by that time. A lease is begun early instead, so that it shares the commit that the response waits for.
    #[must_use]
    pub fn prefers_late_take(&self) -> bool {
        let settings = self.reader().rules.resolve(Kind::Queue, &self.channel);

        settings.is_some_and(|settings| settings.fair_by.is_some() && settings.lease.is_none())
    }

    /// Returns the session that the consumer belongs to.
    #[must_use]
    #[inline]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the caller's identity, or else its client id.
    #[must_use]
    #[inline]
    pub fn client(&self) -> &str {
        self.session.effective_client_id(&self.client)
    }

    /// Returns the client id of the request.
    #[must_use]
    #[inline]
    pub fn client_id(&self) -> &str {
        &self.client
    }

    /// Returns the client id without copying it.
    #[must_use]
    pub fn into_client_id(self) -> String {
        self.client
    }

    /// Returns the name of the queue.
    #[must_use]
    #[inline]
    pub fn channel(&self) -> &str {
        &self.channel
    }

    /// Returns a fetch of up to `max` messages until `until`, within the caller's deadline and the node's limit on
    /// responses. A protocol lowers the sizes for a client that accepts less.
    #[must_use]
    pub fn fetch(&self, max: usize, until: Instant) -> Fetch {
        let limits = self.session.limits();
        let largest = (limits.max_message_bytes as u64).saturating_sub(RESPONSE_OVERHEAD_BYTES);

        Fetch {
            max,
            max_bytes: limits.max_response_bytes.min(largest),
            max_message_bytes: u64::MAX,
            deadline: self.session.caller.deadline.limit_wait(until, DELIVERY_MARGIN),
        }
    }

    /// Takes messages like [`Receiver::take`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the client may no longer read the queue, or this node cannot deliver messages. Nothing is taken then.
    pub async fn take(&self, fetch: Fetch) -> Result<Held, Error> {
        self.session.receiver().take_as(&self.client, self.take_for(fetch), Buffers::Separate).await
    }

    /// Like [`Consumer::take`], for messages that go straight to
    /// [`DeliveryBatch::encode`]. Until then they may keep the log's entries in
    /// memory.
    ///
    /// # Errors
    ///
    /// As [`Consumer::take`].
    pub async fn take_for_response(&self, fetch: Fetch) -> Result<Held, Error> {
        self.session.receiver().take_as(&self.client, self.take_for(fetch), Buffers::Shared).await
    }

    /// Takes, without waiting, later messages of the ordering keys of `held`, which are sequences that this consumer
    /// holds and has not begun to settle. The caller must process each key's messages in order. Cancel safe.
    ///
    /// # Errors
    ///
    /// As [`Consumer::take`].
    pub async fn take_successors(&self, fetch: Fetch, held: &[u64]) -> Result<Held, Error> {
        let permit = self.session.permit(&self.client, Kind::Queue, &self.channel, Action::Read)?;
        let Some(mut successors) = self.reader().take_successors(&self.take_for(fetch), held).await? else {
            return Ok(Held::new(&self.reader().settlements, &self.channel));
        };

        successors.mark_delivered();
        successors.count_toward(permit.consumer);
        successors.register_holder(&self.session.caller, &self.client);
        successors.trace(self.session.gateway.traces().tracer(), &self.client);
        Ok(successors)
    }

    /// Counts another attempt at a message that this consumer holds against the rates of its queue, like a redelivery.
    /// Returns `None` once the attempt may start, or else after what time to call this again. It waits only briefly.
    pub async fn take_retry_turn(&self, queue: ChannelId, sequence: u64) -> Option<Duration> {
        let reader = self.reader();
        if !reader.state.supports(Feature::Jobs) {
            return None;
        }

        match reader.leadership.retry_turn(queue, sequence).await {
            Some(RetryTurn::Granted(wait)) => {
                reader.clock.sleep(wait).await;
                None
            }
            Some(RetryTurn::TooEarly(wait)) => Some(wait),
            None => Some(RETRY_TURN_BACKOFF),
        }
    }

    /// Receives messages and acknowledges them for the client. Cancel safe: if the future is dropped before the
    /// acknowledgment is submitted, the messages are released.
    ///
    /// # Errors
    ///
    /// If the node shuts down, or the messages cannot be read now.
    pub async fn receive<M: From<Dequeued>>(&self, fetch: Fetch) -> Result<Received<M>, Error> {
        self.receive_unless(fetch, |_| false).await
    }

    /// Like [`Self::receive`], but leaves the acknowledgment to the caller if `defers_ack` returns true for the stored
    /// size of the messages.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn receive_unless<M: From<Dequeued>>(
        &self,
        fetch: Fetch,
        defers_ack: impl Fn(u64) -> bool,
    ) -> Result<Received<M>, Error> {
        // Otherwise a client that expects leases would lose the messages that it fails on.
        let reader = self.reader();
        let has_rule = || reader.rules.resolve(Kind::Queue, &self.channel).is_some_and(|it| it.lease.is_some());
        if self.may_lease && has_rule() && !reader.state.supports(Feature::Jobs) {
            return Err(Error::RuleNeedsUpgrade("lease"));
        }

        let mut expired = 0;
        loop {
            let held = self.unless_stopped(self.take(fetch)).await?;
            expired += held.expired;

            let batch = DeliveryBatch::new(held)?;
            let bytes = batch.bytes;
            if defers_ack(bytes) {
                batch.record_traffic(&self.session, self.client());
                let unacked = Some(batch.held).filter(|held| !held.is_settled());
                return Ok(Received { messages: batch.messages, bytes, expired, memory: batch.memory, unacked });
            }

            if let Some((messages, memory)) = batch.auto_ack(self).await {
                let bytes = if messages.is_empty() { 0 } else { bytes };
                return Ok(Received { messages, bytes, expired, memory, unacked: None });
            }
        }
    }

    /// Returns messages without taking them. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the node shuts down, or the messages cannot be read now.
    pub async fn peek<M: From<Dequeued>>(&self, fetch: Fetch) -> Result<Received<M>, Error> {
        let receiver = self.session.receiver();
        let peeked = self.unless_stopped(receiver.peek_as(self.client_id(), self.take_for(fetch))).await?;

        let bytes = peeked.deliveries.iter().map(|delivery| delivery.message.len() as u64).sum();
        let messages = decode_all(self.channel(), peeked.deliveries, &self.reader().time.wall_clock())?;
        Ok(Received { messages, bytes, expired: peeked.expired, memory: peeked.memory, unacked: None })
    }

    async fn unless_stopped<T>(&self, wait: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        tokio::select! {
            biased;
            result = wait => result,
            () = self.session.caller.stop.raised() => {
                self.reader().check_serving()?;
                Err(self.session.caller.stop.outage().map_or(Error::ShuttingDown, |it| Unavailable::from(it).into()))
            }
        }
    }

    fn take_for(&self, fetch: Fetch) -> Take {
        Take { channel: self.channel.clone(), fetch, may_lease: self.may_lease, is_streaming: self.is_streaming }
    }

    pub(super) fn reader(&self) -> &QueueReader {
        self.session.receiver().reader()
    }

    /// Returns the sequence and the size of the first message that was left in the queue for exceeding `max_bytes`.
    #[must_use]
    pub fn first_larger_than(&self, max_bytes: u64) -> Option<(u64, u64)> {
        self.reader().shared_state.view(|view| view.first_oversized(&self.channel, max_bytes))
    }

    /// Releases messages that are [too late](Held::is_late) to be sent. The next poll of their queue holds none back.
    pub fn release_late(&self, held: Held) {
        self.reader().release_late(held);
    }

    /// Checks that an empty result would be true, for a request that the leader has not served.
    ///
    /// # Errors
    ///
    /// If the queue may have ready messages, or this node is not serving.
    pub fn check_nothing_ready(&self) -> Result<(), Error> {
        Ok(self.reader().check_nothing_ready(&self.channel)?)
    }

    /// Returns the traffic counters of this client and queue.
    #[must_use]
    pub fn traffic(&self) -> Arc<TrafficRow> {
        self.session.gateway.traffic().row(Kind::Queue, Side::Receive, &self.channel, self.client())
    }
}

/// The result of a receive or a peek, with messages in the protocol's own type `M`.
pub struct Received<M> {
    /// The messages, lowest sequence first.
    pub messages: Vec<M>,
    /// Their stored size.
    pub bytes: u64,
    /// The number of expired messages that were removed during the call.
    pub expired: u32,
    /// The memory reservation, to be kept until the client has the response.
    pub memory: MemoryReservation,
    /// The hold on the messages, if the caller has chosen to acknowledge them itself.
    pub unacked: Option<Held>,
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
        self.deliveries.iter().map(move |delivery| (&delivery.message, delivery.attributes(self.clock)))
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
            let messages = StoredMessages { channel, deliveries: &deliveries, clock: &held.wall_clock() };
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
    pub fn record_traffic(&self, session: &Session, client: &str) {
        let row = session.gateway.traffic().row(Kind::Queue, Side::Receive, self.held.channel(), client);
        row.add(self.count as u64, self.bytes, session.runtime().clock.wall());
    }

    /// Auto-acks all messages and returns those to send to the consumer. If they would arrive after its deadline, they
    /// stay in the queue, and an empty list is returned once it has passed. Returns `None` if the leader was lost
    /// first; the messages then stay in the queue for the next leader to deliver.
    ///
    /// Dropping the future before its first poll releases them.
    pub async fn auto_ack(mut self, consumer: &Consumer) -> Option<(T, MemoryReservation)> {
        let deadline = consumer.session.caller.deadline;
        let clock = &consumer.reader().clock;
        let now = clock.now();
        if self.held.is_settled() {
            return Some(Default::default());
        }
        if !deadline.allows(now, DELIVERY_MARGIN) {
            drop(self);
            deadline.passed(clock).await;
            return Some(Default::default());
        }

        let ack_deadline = deadline.latest_response(now + LEADER_TIMEOUT, DELIVERY_MARGIN);
        if clock.timeout_at(ack_deadline, self.held.auto_ack()).await == Ok(Err(Unavailable::NotLeader)) {
            return None;
        }

        // If the outcome is still unknown, the messages may have been removed. Send them, or they could be lost.
        self.record_traffic(&consumer.session, consumer.client());
        Some((self.messages, self.memory))
    }
}
