//! Taking messages from a queue: collect until there are enough, or until the deadline, within the memory that the
//! response may use.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use kubemq_broker::{Cause, ChannelId, DeliveryOrder, Feature, Kind, MoveItem};
use kubemq_replica::dispatch::{PollRequest, Reserved};
use kubemq_replica::response_budget::{BudgetExhausted, MemoryReservation};
use kubemq_replica::{LEADER_RETRY_BACKOFF, LEADER_TIMEOUT, Unavailable};
use kubemq_runtime::{Instant, UnixNanos};

use super::QueueReader;
use super::batching::BatchTimer;
use super::bodies::{Buffers, EntryReader, Prefetch};
use crate::delivery::ENVELOPE_BYTES;
use crate::settle::Held;
use crate::{Caller, Delivery};

/// How much longer than for messages every call waits for a leader. Some clients time out half a second after the wait that
/// they requested.
pub const FAILOVER_GRACE_PERIOD: Duration = Duration::from_millis(400);

/// How much a consumer takes at once, and how long it waits.
#[derive(Clone, Copy, Debug)]
pub struct Fetch {
    /// The maximum number of messages.
    pub max: usize,
    /// The total size at which to stop, after at least one message.
    pub max_bytes: u64,
    /// The size of the largest message to take. Larger ones are left to other consumers.
    pub max_message_bytes: u64,
    /// When to return with fewer than `max` messages.
    pub deadline: Instant,
}

/// A request for messages from a queue.
#[derive(Clone, Debug)]
pub struct Take {
    /// The queue, which need not exist yet.
    pub channel: String,
    /// How much to take, and how long to wait.
    pub fetch: Fetch,
    /// Whether the messages get leases if the queue has the rule `lease`.
    pub(super) may_lease: bool,
    /// Whether it returns with the first messages, and gets only its share of a burst.
    pub(super) is_streaming: bool,
}

impl Take {
    /// Requests up to `max` messages of any size from `channel`, until `deadline`.
    #[must_use]
    pub fn new(channel: impl Into<String>, max: usize, deadline: Instant) -> Self {
        let fetch = Fetch { max, max_bytes: u64::MAX, max_message_bytes: u64::MAX, deadline };

        Self { channel: channel.into(), fetch, may_lease: false, is_streaming: false }
    }
}

/// Whether a response can hold more messages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fill {
    HasSpace,
    Full,
}

/// The messages that a take has collected under one leader.
struct Batch<'a> {
    take: &'a Take,
    buffers: Buffers,
    held: Held,
    /// Their size in a response.
    bytes: u64,
    /// Whether the queue has a delivery limit, against which the messages count from now on.
    is_limited: bool,
}

impl QueueReader {
    /// See [`Receiver::take`](crate::receive::consumer::Receiver::take).
    pub(super) async fn take(&self, caller: &Caller, take: Take, buffers: Buffers) -> Result<Held, Unavailable> {
        let clock = &self.clock;
        let leader_deadline = self.leader_deadline(caller, take.fetch.deadline);
        let mut expired = 0;
        let mut has_waited = !self.leadership.is_serving();

        while self.wait_for_leader(leader_deadline).await {
            let mut batch = self.begin_batch(&take, buffers);
            batch.held.expired = expired;
            let mut timer = self.start_timer(caller, &take);
            if std::mem::replace(&mut has_waited, true) {
                timer.follow_failover();
            }

            let mut is_complete = self.take_from_leader(&mut batch, &mut timer).await?;
            let mut held = batch.held;
            if is_complete && held.needs_leases() {
                is_complete = Box::pin(clock.timeout(LEADER_TIMEOUT, held.begin_leases())).await == Ok(true);
            }

            // A poll that waits for a full batch may have collected messages before their queue was paused.
            if is_complete && !held.is_paused() {
                if self.is_clustered && !held.is_leased() {
                    held.forget_settled();
                }

                // A streaming consumer does not give up on a take.
                if !take.is_streaming {
                    self.finish_timer(timer, &mut held);
                }
                if held.is_late() {
                    self.release_late(held);
                    return Err(Unavailable::Undelivered);
                }

                // Messages that were released while this poll waited were appended out of order.
                held.deliveries
                    .sort_unstable_by_key(|delivery| (Reverse(delivery.order.priority()), delivery.sequence));
                debug_assert!(
                    held.deliveries.iter().all(|delivery| held.holds(delivery.sequence)),
                    "a consumer could not settle a message that it is given"
                );
                debug_assert!(
                    held.deliveries
                        .iter()
                        .all(|delivery| delivery.message.len() as u64 <= take.fetch.max_message_bytes),
                    "a consumer would lose a message that it cannot receive"
                );
                return Ok(held);
            }

            expired = held.expired;
            drop(held);
            if clock.now() >= leader_deadline {
                break;
            }
            // Let the task that tracks leadership run before the retry.
            clock.sleep(LEADER_RETRY_BACKOFF).await;
        }

        self.check_nothing_ready(&take.channel)?;

        let mut held = Held::new(&self.settlements, &take.channel);
        held.expired = expired;
        Ok(held)
    }

    /// Returns whether the take is complete. Returns `false` if the leader changed or its lease is uncertain; the
    /// messages in `batch` must then be discarded.
    async fn take_from_leader(&self, batch: &mut Batch<'_>, timer: &mut BatchTimer) -> Result<bool, Unavailable> {
        let take = batch.take;
        let leader = self.leadership.leader();
        let wanted = PollRequest {
            gateway: self.node,
            channel: take.channel.as_str().into(),
            max_bytes: take.fetch.max_message_bytes,
            is_streaming: take.is_streaming,
        };
        let mut waiter = leader.open_poll(wanted);
        let clock = &self.clock;
        let close_timeout = || self.links.stretch(FAILOVER_GRACE_PERIOD);

        while batch.held.is_exclusive() {
            let want = take.fetch.max.saturating_sub(batch.held.deliveries.len());
            if want == 0 {
                return Ok(true);
            }

            let reserved = ReservedMessages::new(self, waiter.next(want));
            if !reserved.messages.is_empty() {
                let fill = self.read_into(reserved, batch).await?;
                if fill == Fill::Full || (take.is_streaming && !batch.held.deliveries.is_empty()) {
                    clock.timeout(close_timeout(), waiter.close()).await.ok();
                    return Ok(batch.held.is_exclusive());
                }
                continue;
            }

            let wait_end = timer.begin_wait(clock.now(), !batch.held.deliveries.is_empty());
            let has_more = tokio::select! {
                biased;
                changed = clock.timeout_at(wait_end, waiter.changed()) => changed.is_ok(),
                () = self.budget.contended(&batch.held.memory) => false,
            };
            timer.end_wait(clock.now());

            if !has_more {
                // Take messages that were reserved at the last moment, instead of releasing them.
                let reserved = ReservedMessages::new(self, waiter.next(want));
                if reserved.messages.is_empty() && waiter.has_more() {
                    // More messages exist, and their index blocks are being loaded.
                    self.messages.index().wait_for_load(waiter.changed()).await?;
                    continue;
                }

                let reserved = if reserved.messages.is_empty() {
                    clock.timeout(close_timeout(), waiter.close()).await.ok();
                    ReservedMessages::new(self, waiter.next(want))
                } else {
                    reserved
                };
                let is_withheld = waiter.is_withheld();
                drop(waiter);
                self.read_into(reserved, batch).await?;

                if is_withheld && batch.held.deliveries.is_empty() && batch.held.is_exclusive() {
                    self.check_nothing_ready(&take.channel)?;
                }
                return Ok(batch.held.is_exclusive());
            }
        }
        Ok(false)
    }

    /// See [`Consumer::take_successors`](crate::receive::consumer::Consumer::take_successors). Returns `None` if nothing can be
    /// taken now.
    pub(super) async fn take_successors(&self, take: &Take, after: &[u64]) -> Result<Option<Held>, Unavailable> {
        let mut batch = self.begin_batch(take, Buffers::Separate);
        if !batch.held.is_exclusive() {
            return Ok(None);
        }

        // Nothing is awaited before the claim, so it reaches the leader before the earlier messages are settled.
        let found = self.shared_state.queues().successors(&take.channel, after, take.fetch.max);
        let Some(channel) = found.first().map(|message| message.channel) else { return Ok(None) };
        self.leadership.leader().claim(self.node, channel, &mut found.iter().map(|message| message.sequence));

        self.read_into(ReservedMessages::new(self, found), &mut batch).await?;
        Ok(Some(batch.held).filter(Held::is_exclusive))
    }

    fn begin_batch<'a>(&self, take: &'a Take, buffers: Buffers) -> Batch<'a> {
        let settings = self.rules.resolve(Kind::Queue, &take.channel);
        let is_limited = settings.as_ref().is_some_and(|settings| settings.delivery_limits.is_any());
        let mut batch =
            Batch { take, buffers, held: Held::new(&self.settlements, &take.channel), bytes: 0, is_limited };

        batch.held.is_streaming = take.is_streaming;

        // The timeout may come from another rule, and so be the shorter one.
        let lease = settings.and_then(|it| Some(it.lease?.min(it.processing_timeout.unwrap_or(Duration::MAX))));
        if let Some(duration) =
            lease.filter(|_| take.may_lease && !take.is_streaming && self.state.supports(Feature::Jobs))
        {
            batch.held.prepare_leases(duration);
            // Each message is copied for its receipt.
            batch.buffers = Buffers::Separate;
        }
        batch
    }

    /// Reads reserved messages into a batch for as long as they fit. The others are released.
    async fn read_into(&self, mut reserved: ReservedMessages<'_>, batch: &mut Batch<'_>) -> Result<Fill, Unavailable> {
        let Some(full) = self.reserve_memory(&mut reserved, batch).await else {
            return if batch.held.deliveries.is_empty() { Err(Unavailable::Undelivered) } else { Ok(Fill::Full) };
        };

        let mut pass = Pass { full, now: self.time.now(), fill: Fill::HasSpace };
        let mut entries = EntryReader::default();
        let mut prefetch = Prefetch::new(batch.buffers);
        loop {
            let remaining = &*reserved.messages.make_contiguous();
            let Some(message) = remaining.first() else { break };
            let channel = message.channel;

            let mut delivery = None;
            if batch.buffers == Buffers::Shared && prefetch.is_empty() {
                delivery = entries.read(self, message, &mut batch.held.deliveries);
            }
            if delivery.is_none() {
                delivery = prefetch.next(self, remaining, full.saturating_sub(batch.bytes)).await;
            }
            if delivery.is_none() {
                delivery = self.read_message(batch.held.channel(), message, true).await?;
            }
            let Some(delivery) = delivery else {
                reserved.messages.pop_front();
                continue;
            };

            if self.place_first(&mut reserved, channel, delivery, batch, &mut pass).is_break() {
                break;
            }
        }

        entries.close(&mut batch.held.deliveries);
        self.remove_expired(&mut reserved, batch);
        Ok(pass.fill)
    }

    /// Reserves memory for more messages of a batch, and returns the size at which it is full. Returns `None` if there
    /// is none before the deadline.
    async fn reserve_memory(&self, reserved: &mut ReservedMessages<'_>, batch: &mut Batch<'_>) -> Option<u64> {
        let take = batch.take;
        let memory = &mut batch.held.memory;

        match self.budget.grow(memory, sizes(&reserved.messages, take), take.fetch.max_bytes) {
            Ok(full) => Some(full),
            Err(exhausted) => {
                // Release the other messages, which may go to a consumer that has memory.
                reserved.release_all_but_first();
                self.reserve_one(memory, exhausted, take).await
            }
        }
    }

    /// Waits for memory for one message, and returns the size at which the response is full. Returns `None` if the
    /// deadline passes first.
    pub(super) async fn reserve_one(
        &self,
        memory: &mut MemoryReservation,
        exhausted: BudgetExhausted,
        take: &Take,
    ) -> Option<u64> {
        let wait = self.budget.wait(memory, exhausted);
        self.clock.timeout_at(take.fetch.deadline, wait).await.ok()
    }

    /// Adds the first reserved message, which is of `channel` and was read as `delivery`, to the batch, unless it is too
    /// large or has expired. Breaks if it must wait for another batch.
    #[inline]
    fn place_first(
        &self,
        reserved: &mut ReservedMessages<'_>,
        channel: ChannelId,
        mut delivery: Delivery,
        batch: &mut Batch<'_>,
        pass: &mut Pass,
    ) -> ControlFlow<()> {
        debug_assert!(
            reserved.messages.front().is_some_and(|first| first.sequence == delivery.sequence),
            "a delivery must end the reservation of its own message"
        );

        batch.held.add_receipt(channel, &mut delivery);
        let is_expired = delivery.has_expired(pass.now);
        let length = delivery.message.len() as u64;
        if !is_expired && length > batch.take.fetch.max_message_bytes {
            self.leadership.leader().skip_oversized(channel, delivery.sequence, length);
            reserved.messages.pop_front();
            return ControlFlow::Continue(());
        }

        let size = delivery.bytes(batch.held.channel());
        let is_first = batch.held.deliveries.is_empty();
        // If the channel was deleted and recreated, messages of the new one must wait: a transaction covers only one
        // channel.
        if !batch.held.belongs_to_channel(channel) || (!is_expired && !is_first && batch.bytes + size > pass.full) {
            pass.fill = Fill::Full;
            return ControlFlow::Break(());
        }

        // Expired messages are removed by sequence, which is valid only in their own channel. The other messages are
        // released, and the caller's poll gets them again.
        if reserved.channel != Some(channel) {
            return ControlFlow::Break(());
        }

        let message = reserved.messages.pop_front();
        if is_expired {
            reserved.expired.extend(message.map(|message| message.to_dead_letter(Cause::Expired)));
            return ControlFlow::Continue(());
        }

        // Later messages wait for this one, so do not hold it back to fill the batch.
        if batch.is_limited || matches!(delivery.order, DeliveryOrder::Key(_)) {
            pass.fill = Fill::Full;
        }
        batch.bytes += size;
        batch.held.push(channel, delivery);
        ControlFlow::Continue(())
    }

    /// Removes the reserved messages that were found expired, and counts them in `batch`.
    fn remove_expired(&self, reserved: &mut ReservedMessages<'_>, batch: &mut Batch<'_>) {
        let expired = std::mem::take(&mut reserved.expired);
        let Some(channel) = reserved.channel.filter(|_| !expired.is_empty()) else { return };
        batch.held.expired += count(&expired);

        if batch.is_limited {
            self.leadership.leader().skip_expired(self.node, channel, &mut expired.iter().map(|item| item.sequence));
        }

        if let Some(dropped) = self.settlements.remove_expired(channel, batch.held.channel(), expired, true) {
            // If the removal fails, the next consumer finds the messages expired again.
            dropped.forget();
        }
    }
}

/// One pass over reserved messages.
struct Pass {
    /// The size at which the batch is full.
    full: u64,
    now: UnixNanos,
    fill: Fill,
}

/// Returns the sizes that `messages` will have in a response, as far as they are known before reading.
pub(super) fn sizes<'a>(messages: impl IntoIterator<Item = &'a Reserved>, take: &Take) -> impl Iterator<Item = u64> {
    let envelope = take.channel.len() as u64 + ENVELOPE_BYTES;
    messages.into_iter().map(move |message| message.bytes + envelope)
}

pub(super) fn count(messages: &[MoveItem]) -> u32 {
    u32::try_from(messages.len()).unwrap_or(u32::MAX)
}

/// Messages that are reserved but not yet read. Dropping it releases them.
struct ReservedMessages<'a> {
    reader: &'a QueueReader,
    /// The channel of the first message, and of all in `expired`.
    channel: Option<ChannelId>,
    messages: VecDeque<Reserved>,
    /// Expired messages that are not removed yet.
    expired: Vec<MoveItem>,
}

impl<'a> ReservedMessages<'a> {
    fn new(reader: &'a QueueReader, messages: Vec<Reserved>) -> Self {
        let channel = messages.first().map(|message| message.channel);
        Self { reader, channel, messages: messages.into(), expired: Vec::new() }
    }

    fn release_all_but_first(&mut self) {
        debug_assert!(self.expired.is_empty(), "expired messages would stay reserved while the take waits for memory");

        let messages = self.messages.split_off(1);
        drop(Self { reader: self.reader, channel: self.channel, messages, expired: Vec::new() });
    }
}

impl Drop for ReservedMessages<'_> {
    fn drop(&mut self) {
        if self.messages.is_empty() && self.expired.is_empty() {
            return;
        }

        let leader = self.reader.leadership.leader();
        let node = self.reader.node;
        if let Some(channel) = self.channel {
            let own = self.messages.iter().filter(|message| message.channel == channel);
            leader.release_undelivered(
                node,
                channel,
                &mut self.expired.iter().map(|item| item.sequence).chain(own.map(|message| message.sequence)),
            );
        }

        // These belong to a channel that was deleted and recreated meanwhile.
        for other in self.messages.iter().filter(|message| Some(message.channel) != self.channel) {
            leader.release_undelivered(node, other.channel, &mut std::iter::once(other.sequence));
        }
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::Kind;
    use kubemq_formats::{Dequeued, Message};
    use kubemq_replica::dispatch::LeaderPoll as _;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::Error;
    use crate::testing::{options, start, start_with};

    #[tokio::test(flavor = "multi_thread")]
    async fn a_waiting_take_returns_early_when_others_need_its_memory() {
        let mut options = options();
        options.queue.response_budget_bytes = 1_000_000;
        let node = start_with(options, &MemoryDisk::default()).await;
        let gateway = node.gateway();
        let session = node.session();
        let take = async |channel: &str, size: usize, max: usize| {
            let client = "c".to_owned();
            let body = vec![7; size].into();
            let message = Message { client, channel: channel.to_owned(), body, ..Message::default() };
            session.sender().send(message.into()).await.result.unwrap();
            let deadline = gateway.runtime().clock.now() + Duration::from_secs(3600);
            session.receiver().take(Take::new(channel, max, deadline)).await.unwrap().unsettled().count()
        };
        let third = async {
            while gateway.response_budget_usage().0 < 1_000_000 {
                gateway.runtime().clock.sleep(LEADER_RETRY_BACKOFF).await;
            }
            take("c", 100_000, 1).await
        };
        // The first two calls wait for a second message while they hold the whole budget.
        let all = Box::pin(async { tokio::join!(take("a", 500_000, 2), take("b", 600_000, 2), third) });
        assert_eq!(gateway.runtime().clock.timeout(Duration::from_secs(60), all).await.unwrap(), (1, 1, 1));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_expired_message_does_not_remove_its_sequence_from_another_queue() {
        let node = start(&MemoryDisk::default()).await;
        let gateway = node.gateway();
        let session = node.session();
        let send = async |channel: &str| {
            let message =
                Message { client: "c".into(), channel: channel.into(), body: "x".into(), ..Message::default() };
            session.sender().send(message.into()).await.result.unwrap();
        };

        // A poll has messages of two channels if its queue is deleted and recreated before it fetches them.
        let shared_state = node.replica().shared_state();
        let mut messages: Vec<Reserved> = Vec::new();
        for channel in ["old", "new"] {
            send(channel).await;
            let request = PollRequest {
                gateway: node.gateway().node_id(),
                channel: channel.into(),
                max_bytes: u64::MAX,
                is_streaming: false,
            };
            let mut poll = shared_state.queues().poll(request);
            let mut reserved = poll.next(1);
            while reserved.is_empty() {
                poll.changed().await;
                reserved = poll.next(1);
            }
            messages.extend(reserved);
        }
        messages[0].copy = Some(kubemq_replica::dispatch::CopyMetadata {
            time: 1,
            expires_at: 1,
            rerouted_from: None,
            cleared_policy: false,
            has_expired: false,
            order: DeliveryOrder::Arrival,
            death: None,
        });

        let take = Take::new("new", 2, session.after(Duration::from_secs(60)));
        let reader = gateway.queue_reader();
        let mut batch = reader.begin_batch(&take, Buffers::Separate);
        reader.read_into(ReservedMessages::new(reader, messages), &mut batch).await.unwrap();
        assert_eq!(batch.held.expired, 1);
        drop(batch);

        let waiting = |name: &str| shared_state.read(|state| state.channel(Kind::Queue, name).unwrap().waiting());
        while waiting("old") + waiting("new") == 2 {
            assert!(gateway.runtime().clock.now() < take.fetch.deadline, "the expired message was not removed");
            gateway.runtime().clock.sleep(LEADER_RETRY_BACKOFF).await;
        }
        assert_eq!((waiting("old"), waiting("new")), (0, 1));
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_take_without_a_leader_is_empty_only_if_the_queue_is() {
        let node = start(&MemoryDisk::default()).await;
        node.ready().await;
        let session = node.gateway().session(Caller { max_lateness: Some(FAILOVER_GRACE_PERIOD), ..Caller::default() });
        let message = Message { client: "c".into(), channel: "full".into(), body: "x".into(), ..Message::default() };
        session.sender().send(message.into()).await.result.unwrap();
        let clock = &node.gateway().runtime().clock;
        let take = |wait: u64| Take::new("q", 1, session.after(Duration::from_millis(wait)));
        node.gateway().leadership().depose();

        let full = || Take::new("full", 1, session.after(Duration::ZERO));
        assert!(matches!(session.receiver().take(full()).await, Err(Error::Unavailable(_))));
        assert!(matches!(session.receiver().peek(full()).await, Err(Error::Unavailable(_))));

        for wait in [0, 600] {
            let begin = clock.now();
            assert_eq!(session.receiver().take(take(wait)).await.unwrap().unsettled().count(), 0);
            assert!(clock.now().since(begin) >= Duration::from_millis(wait).max(FAILOVER_GRACE_PERIOD));
            assert!(session.receiver().peek(take(wait)).await.unwrap().deliveries.is_empty());
        }
        let consumer = session.receiver().consumer("c".to_owned(), "q".to_owned()).unwrap();
        let fetch = || consumer.fetch(1, session.after(Duration::from_secs(1)));
        assert_eq!(consumer.receive::<Dequeued>(fetch()).await.unwrap().messages, []);
        assert_eq!(consumer.peek::<Dequeued>(fetch()).await.unwrap().messages, []);
        node.stop().await;
    }
}
