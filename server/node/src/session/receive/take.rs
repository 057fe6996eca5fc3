//! Taking messages from a queue: collect until there are enough, or until the deadline.

use std::cmp::Reverse;
use std::pin::pin;
use std::time::Duration;

use kubemq_broker::{Kind, Operation, OperationError, Outcome};
use kubemq_runtime::Instant;

use super::Receiver;
use super::batching::{BatchTimer, DEFAULT_MAX_LATENESS};
use super::consumer::Fetch;
use super::delivery::Delivery;
use super::direct::DELIVERY_MARGIN;
use super::entry_reader::Buffers;
use super::reader::{Fill, ReservedMessages};
use crate::dispatch::PollRequest;
use crate::policy::access::Action;
use crate::replication::leadership::LEADER_TIMEOUT;
use crate::session::settle::held::Held;
use crate::session::{AsOf, Error, LEADER_RETRY_BACKOFF, MemoryReservation, Unavailable};

/// How much longer than for messages every call waits for a leader. Some clients time out half a second after the wait that
/// they requested.
pub const FAILOVER_GRACE_PERIOD: Duration = Duration::from_millis(400);

/// A request for messages from a queue.
#[derive(Clone, Debug)]
pub struct Take {
    /// The queue, which need not exist yet.
    pub channel: String,
    /// How much to take, and how long to wait.
    pub fetch: Fetch,
}

impl Take {
    /// Requests up to `max` messages of any size from `channel`, until `deadline`.
    #[must_use]
    pub fn new(channel: impl Into<String>, max: usize, deadline: Instant) -> Self {
        let fetch = Fetch { max, max_bytes: u64::MAX, max_message_bytes: u64::MAX, deadline };

        Self { channel: channel.into(), fetch }
    }
}

/// The result of a peek.
#[derive(Debug, Default)]
pub struct Peeked {
    /// The messages, lowest sequence first.
    pub deliveries: Vec<Delivery>,
    /// The memory reserved for the deliveries. Move it together with them.
    pub memory: MemoryReservation,
    /// The number of expired messages that were removed.
    pub expired: u32,
}

impl Receiver<'_> {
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
    pub(super) async fn take_as(self, client: &str, take: Take, buffers: Buffers) -> Result<Held, Error> {
        let mut permit = self.session.permit(client, Kind::Queue, &take.channel, Action::Read)?;
        self.session.gateway.check_rules(Kind::Queue, &take.channel)?;
        let mut held = permit.guard(pin!(self.take_authorized(take, buffers))).await??;
        if held.deliveries.is_empty() {
            self.session.gateway.check_serving()?;
        }

        held.count_toward(permit.consumer);
        if self.session.caller.address.is_none() {
            // A binding keeps its messages outside any transaction.
            held.register_holder(self.session, client);
        }
        held.trace(self.session.effective_client_id(client));
        Ok(held)
    }

    /// See [`Consumer::take_successors`](crate::session::Consumer::take_successors).
    pub(super) async fn take_successors(self, client: &str, take: Take, after: &[u64]) -> Result<Held, Error> {
        let permit = self.session.permit(client, Kind::Queue, &take.channel, Action::Read)?;
        let gateway = &self.session.gateway;
        let replica = gateway.replica();
        let mut held = Held::new(self.session, &take.channel);
        if !held.is_exclusive() {
            return Ok(held);
        }

        // Nothing is awaited before the claim, so it reaches the leader before the earlier messages are settled.
        let found = replica.shared_state().queues().successors(&take.channel, after, take.fetch.max);
        let Some(channel) = found.first().map(|message| message.channel) else { return Ok(held) };
        replica.leadership().leader().claim(replica.node(), channel, &mut found.iter().map(|message| message.sequence));

        let mut bytes = 0;
        gateway.queue_reader().read_into(ReservedMessages::new(gateway, found), &take, &mut bytes, &mut held).await?;
        if !held.is_exclusive() {
            return Ok(Held::new(self.session, &take.channel));
        }

        held.count_toward(permit.consumer);
        held.register_holder(self.session, client);
        held.trace(client);
        Ok(held)
    }

    async fn take_authorized(self, take: Take, buffers: Buffers) -> Result<Held, Unavailable> {
        let gateway = &self.session.gateway;
        let clock = &gateway.runtime().clock;
        let leader_deadline = self.leader_deadline(take.fetch.deadline);
        let mut expired = 0;
        let mut has_waited = !gateway.replica().leadership().is_serving();

        while gateway.queue_reader().wait_for_leader(leader_deadline).await {
            let mut held = Held::new(self.session, &take.channel);
            held.expired = expired;
            held.buffers = buffers;
            let mut timer = BatchTimer::new(self.session, &take);
            if std::mem::replace(&mut has_waited, true) {
                timer.follow_failover();
            }

            // A poll that waits for a full batch may have collected messages before their queue was paused.
            if self.take_from_leader(&take, &mut timer, &mut held).await? && !held.is_paused() {
                if gateway.pubsub().is_clustered() {
                    held.forget_settled();
                }

                timer.finish(&mut held);
                if held.is_late() {
                    held.release_late();
                    return Err(Unavailable::Undelivered);
                }

                // Messages that were released while this poll waited were appended out of order.
                held.deliveries
                    .sort_unstable_by_key(|delivery| (Reverse(delivery.order.priority()), delivery.sequence));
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

        gateway.queue_reader().check_nothing_ready(&take.channel)?;

        let mut held = Held::new(self.session, &take.channel);
        held.expired = expired;
        Ok(held)
    }

    /// Returns whether the take is complete. Returns `false` if the leader changed or its lease is uncertain; the
    /// messages in `held` must then be discarded.
    async fn take_from_leader(self, take: &Take, timer: &mut BatchTimer, held: &mut Held) -> Result<bool, Unavailable> {
        let gateway = &self.session.gateway;
        let leader = gateway.replica().leadership().leader();
        let node = gateway.replica().node();
        let wanted = PollRequest {
            gateway: node,
            channel: take.channel.as_str().into(),
            max_bytes: take.fetch.max_message_bytes,
        };
        let mut waiter = leader.open_poll(wanted);
        let clock = &gateway.runtime().clock;
        let close_timeout = || gateway.replica().links().stretch(FAILOVER_GRACE_PERIOD);
        let mut bytes = 0;

        while held.is_exclusive() {
            let want = take.fetch.max.saturating_sub(held.deliveries.len());
            if want == 0 {
                return Ok(true);
            }

            let reserved = ReservedMessages::new(gateway, waiter.next(want));
            if !reserved.messages.is_empty() {
                if gateway.queue_reader().read_into(reserved, take, &mut bytes, held).await? == Fill::Full {
                    clock.timeout(close_timeout(), waiter.close()).await.ok();
                    return Ok(held.is_exclusive());
                }
                continue;
            }

            let wait_end = timer.begin_wait(clock.now(), !held.deliveries.is_empty());
            let has_more = tokio::select! {
                biased;
                changed = clock.timeout_at(wait_end, waiter.changed()) => changed.is_ok(),
                () = gateway.0.response_budget.contended(&held.memory) => false,
            };
            timer.end_wait(clock.now());

            if !has_more {
                // Take messages that were reserved at the last moment, instead of releasing them.
                let reserved = ReservedMessages::new(gateway, waiter.next(want));
                if reserved.messages.is_empty() && waiter.has_more() {
                    // More messages exist, and their index blocks are being loaded.
                    gateway.replica().index().wait_for_load(waiter.changed()).await?;
                    continue;
                }

                let reserved = if reserved.messages.is_empty() {
                    clock.timeout(close_timeout(), waiter.close()).await.ok();
                    ReservedMessages::new(gateway, waiter.next(want))
                } else {
                    reserved
                };
                let is_withheld = waiter.is_withheld();
                drop(waiter);
                gateway.queue_reader().read_into(reserved, take, &mut bytes, held).await?;

                if is_withheld && held.deliveries.is_empty() && held.is_exclusive() {
                    gateway.queue_reader().check_nothing_ready(&take.channel)?;
                }
                return Ok(held.is_exclusive());
            }
        }
        Ok(false)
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
    pub(super) async fn peek_as(self, client: &str, take: Take) -> Result<Peeked, Error> {
        let mut permit = self.session.permit(client, Kind::Queue, &take.channel, Action::Read)?;
        let peeked = permit.guard(pin!(self.peek_authorized(take))).await??;

        if peeked.deliveries.is_empty() {
            self.session.gateway.check_serving()?;
        }
        Ok(peeked)
    }

    async fn peek_authorized(self, take: Take) -> Result<Peeked, Unavailable> {
        let gateway = &self.session.gateway;
        let clock = &gateway.runtime().clock;
        let leadership = gateway.replica().leadership();
        let leader_deadline = self.leader_deadline(take.fetch.deadline);
        let mut expired = 0;

        while gateway.queue_reader().wait_for_leader(leader_deadline).await {
            // Requests to a leader that hangs would not fail.
            let peeked = tokio::select! {
                biased;
                () = leadership.lost_since(leadership.losses()) => None,
                peeked = self.peek_at_leader(&take, &mut expired) => peeked?,
            };
            if let Some(peeked) = peeked {
                return Ok(Peeked { expired, ..peeked });
            }

            if clock.now() >= leader_deadline {
                break;
            }
            clock.sleep(LEADER_RETRY_BACKOFF).await;
        }

        gateway.queue_reader().check_nothing_ready(&take.channel)?;
        Ok(Peeked { expired, ..Peeked::default() })
    }

    /// Peeks until the result is full or the deadline has passed. Returns `None` if the leader may have changed.
    async fn peek_at_leader(self, take: &Take, expired: &mut u32) -> Result<Option<Peeked>, Unavailable> {
        let gateway = &self.session.gateway;
        let leader = gateway.replica().leadership().leader();

        loop {
            let arrival = leader.arrival(&take.channel);
            let (peeked, fill) = gateway.queue_reader().peek_once(take).await?;
            *expired += peeked.expired;
            if fill == Fill::Full {
                return Ok(Some(peeked));
            }
            if !leader.may_deliver() {
                return Ok(None);
            }

            if gateway.runtime().clock.timeout_at(take.fetch.deadline, arrival).await.is_err() {
                return Ok(Some(peeked));
            }
        }
    }

    /// Removes all messages of the queue `channel` that are not in flight, and returns their number. Messages known to
    /// be corrupt on this node stay, because another node may have an intact copy. The purge is audited.
    ///
    /// # Errors
    ///
    /// If `client` may not write to the queue, or [`Error::Unavailable`] if the purge may not have happened.
    pub async fn purge(self, client: &str, channel: &str) -> Result<u64, Error> {
        self.purge_as_of(client, channel, None).await
    }

    /// Like [`Self::purge`], but with `as_of` only the messages that the caller saw.
    ///
    /// # Errors
    ///
    /// Also [`Error::ChannelReplaced`].
    pub async fn purge_as_of(self, client: &str, channel: &str, as_of: Option<AsOf>) -> Result<u64, Error> {
        self.session.check(client, Kind::Queue, channel, Action::Write)?;
        let clock = &self.session.gateway.runtime().clock;
        let leader_deadline = clock.now() + LEADER_TIMEOUT;
        loop {
            match self.purge_once(client, channel, as_of).await {
                // The purge definitely did not happen, so retry with the next leader.
                Err(Error::Unavailable(Unavailable::NotLeader)) if clock.now() < leader_deadline => {
                    clock.sleep(LEADER_RETRY_BACKOFF).await;
                }
                purged => return purged,
            }
        }
    }

    async fn purge_once(self, client: &str, channel: &str, as_of: Option<AsOf>) -> Result<u64, Error> {
        let replica = self.session.gateway.replica();
        let channels = self.session.channel_admin();
        replica.leadership().barrier().await?;
        channels.require_same(Kind::Queue, channel, as_of).await?;

        let Some(mut purge) = replica.leadership().leader().purge(channel).await? else { return Ok(0) };
        self.session.gateway.bindings().include_prefetched(&mut purge).await;
        if let Some(as_of) = as_of
            && let Operation::Purge { upto, .. } = &mut purge
        {
            *upto = as_of.sequence.min(*upto);
        }

        let event = channels.removal_event("channel.purge", Kind::Queue, channel);
        match replica.propose(vec![self.session.with_record(client, purge, as_of, event)]).await?.first() {
            Some(Outcome::Purged { count }) => Ok(*count),
            Some(Outcome::Rejected(OperationError::Conflict)) => Err(Error::ChannelReplaced),
            _ => Ok(0),
        }
    }

    /// Returns until when a poll with this deadline waits for a leader.
    fn leader_deadline(self, deadline: Instant) -> Instant {
        let caller = &self.session.caller;
        let max_lateness = caller.max_lateness.unwrap_or(DEFAULT_MAX_LATENESS).min(DEFAULT_MAX_LATENESS);

        // An outage that outlasts a failover is reported early, so that the client can try another node.
        let grace_period = match self.session.gateway.check_serving() {
            Ok(()) => max_lateness.saturating_sub(DELIVERY_MARGIN).max(FAILOVER_GRACE_PERIOD),
            Err(_) => FAILOVER_GRACE_PERIOD,
        };
        caller.deadline.limit_wait(deadline + grace_period, DELIVERY_MARGIN).max(deadline)
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::DeliveryOrder;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::dispatch::Reserved;
    use crate::node::tests::{options, start, start_with};
    use crate::session::{Caller, Dequeued, Message};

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
        let shared_state = gateway.replica().shared_state();
        let mut messages: Vec<Reserved> = Vec::new();
        for channel in ["old", "new"] {
            send(channel).await;
            let request =
                PollRequest { gateway: gateway.replica().node(), channel: channel.into(), max_bytes: u64::MAX };
            let mut poll = shared_state.queues().poll(request);
            let mut reserved = poll.next(1);
            while reserved.is_empty() {
                poll.changed().await;
                reserved = poll.next(1);
            }
            messages.extend(reserved);
        }
        messages[0].copy = Some(crate::dispatch::CopyMetadata {
            time: 1,
            expires_at: 1,
            rerouted_from: None,
            cleared_policy: false,
            has_expired: false,
            order: DeliveryOrder::Arrival,
            death: None,
        });

        let take = Take::new("new", 2, session.after(Duration::from_secs(60)));
        let mut held = Held::new(&session, "new");
        let reserved = ReservedMessages::new(gateway, messages);
        gateway.queue_reader().read_into(reserved, &take, &mut 0, &mut held).await.unwrap();
        assert_eq!(held.expired, 1);
        drop(held);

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
        node.replica().leadership().depose();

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
