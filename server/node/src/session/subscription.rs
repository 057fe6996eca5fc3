//! Subscribing to stored events: from the log to a connection, at the connection's pace.
//!
//! No task runs between the log and a connection. The next events are read once the connection has taken the previous
//! ones, or a little earlier if they must come from disk. A lagging subscriber therefore slows only itself. A
//! subscriber's offset follows the events that were delivered over its connections (see [`dispatch`](crate::dispatch)).
//! The leader serves each consumer group, and members on other nodes get their events [from the
//! leader](super::remote_events). A group's filter is applied there, as the events are read.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use kubemq_broker::{
    AUDIT_CHANNEL, CLIENT_LEVEL, Channel, Kind, Name, Operation, Outcome, Start, StartRequest, SubscriberKey,
};
use kubemq_proto::frame::Frame;
use kubemq_proto::subscribe::{self, CompatibilityMode, Position};
use kubemq_runtime::task::AbortOnDrop;

use super::permit::Permit;
use super::remote_events::RemoteEvents;
use super::traces::SubscriptionTracer;
use super::{Encoded, Error, Gateway, Session, Subscriber, Unavailable, start_recorder, validate};
use crate::dispatch::subscriptions::{Assignment, OpenedCursor};
use crate::dispatch::{FetchLimit, Leave, Member, Span, StoredEvent, SubscriptionKey};
use crate::replication::event_reader::ReadPlan;
use crate::types::access::Action;
use crate::types::codec::{self, SubscriberRecord};
use crate::types::connection::Connection;
use crate::types::filter::{Fields, Filter};
use crate::types::response_budget::SMALL_RESPONSE_BYTES;
use crate::types::rules::StartPolicy;
use crate::types::traffic::{Side, TrafficRow};

/// How many events a subscription fetches at a time.
pub const FETCH_EVENTS: u64 = 1024;
/// How many bytes a subscription fetches at a time.
pub const FETCH_BYTES: u64 = 512 * 1024;
/// The memory of a buffered event in addition to its stored bytes.
const EVENT_OVERHEAD_BYTES: u64 = size_of::<StoredEvent>() as u64;
/// When fewer events than this are buffered, the next ones are read ahead from disk.
const READ_AHEAD_THRESHOLD: usize = 256;
/// After skipping this many events in a row, a subscription yields to other tasks.
const SKIPS_PER_YIELD: u64 = FETCH_EVENTS;
/// How long to wait for a client's previous subscription to end. The client may have noticed the end before this node
/// did.
const UNSUBSCRIBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How many times opening a cursor is attempted while its outcome is unknown.
pub(super) const MAX_OPEN_ATTEMPTS: usize = 5;

impl Session {
    /// Subscribes to stored events. A known subscriber resumes at its saved offset, unless the channel's
    /// [`StartPolicy`] lets the position win. The position is resolved by the time this returns. If the client already
    /// subscribes to the channel, the new subscription also gets every event.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed, or this node cannot serve it now.
    pub async fn subscribe_stored(
        &self,
        subscriber: &Subscriber,
        position: Position,
    ) -> Result<StoredSubscription, Error> {
        let subscribed = self.subscribe_locally(subscriber, position).await;
        let mut subscription = subscribed.inspect_err(|_| self.count_rejected(Kind::EventsStore, Side::Receive))?;
        if subscription.key.subscriber.is_group() && self.gateway.pubsub().is_clustered() {
            let record = codec::stored_subscriber(subscriber, position, self.subscription_mode());
            let member = Arc::clone(&subscription.member);
            subscription.remote = Some(RemoteEvents::begin(self.gateway.replica(), &record, member));
        }
        Ok(subscription)
    }

    /// Saves an offset for a subscriber that has none, so that its first subscription resumes at `position`.
    ///
    /// # Errors
    ///
    /// As [`Self::subscribe_stored`].
    pub async fn create_offset(&self, subscriber: &Subscriber, position: Position) -> Result<(), Error> {
        let is_audit_reader = subscriber.channel == AUDIT_CHANNEL && self.may_follow_audit_trail();
        validate::stored_subscriber(subscriber, position, is_audit_reader)?;

        let (channel, key) = subscription_key(subscriber)?;
        if self.gateway.saved_offset(&key).is_some() {
            return Ok(());
        }

        self.check(&subscriber.client, Kind::EventsStore, &subscriber.channel, Action::Read)?;
        if let Some(error) = self.gateway.full_index_error() {
            return Err(error);
        }

        let start = self.gateway.start(&key, position, false).await?;
        let open = Operation::OpenCursor { channel, subscriber: key.subscriber, start };
        match self.gateway.replica().submit(vec![open.to_bytes()]).await?.first() {
            Some(Outcome::Rejected(reason)) => Err((*reason).into()),
            _ => Ok(()),
        }
    }

    /// Subscribes for a member of a consumer group that is connected to another node. Returns `None` if the group was
    /// reset after `generation`; that node then ends the member's subscription as soon as it has applied the reset.
    pub(crate) async fn subscribe_for_peer(
        &self,
        record: &SubscriberRecord,
        generation: u64,
    ) -> Option<StoredSubscription> {
        let key = SubscriptionKey::new(&record.channel, SubscriberKey::group(&Name::new(&record.group).ok()?));
        // Opening the cursor would bring back one that was removed.
        if self.gateway.cursor_generation(&key) > generation {
            return None;
        }
        let position = subscribe::position(record, self.subscription_mode()).ok()?;
        let subscription = self.subscribe_locally(&record.into(), position).await.ok()?;
        subscription.member.mark_remote();
        (subscription.member.cursor_generation <= generation).then_some(subscription)
    }

    /// Returns whether the start position or the saved offset of this subscription wins.
    fn start_policy(&self, key: &SubscriptionKey) -> StartPolicy {
        let replica = self.gateway.replica();
        let level = replica.documents().borrow().level();

        // A binding's offset is exact. For a member on another node, that node has applied the position already, and
        // repeats it to every new leader.
        if level < CLIENT_LEVEL || self.caller.connection.confirms_explicitly() {
            return StartPolicy::Saved;
        }

        let settings = replica.rules().resolve(Kind::EventsStore, replica.topic_of(&key.channel));
        match settings.map_or(StartPolicy::Auto, |settings| settings.start_position) {
            // Rewinding a group repeats what its other members have handled, so a rule must ask for that.
            StartPolicy::Auto if key.subscriber.is_group() => StartPolicy::Saved,
            StartPolicy::Requested if key.subscriber.is_group() => StartPolicy::Auto,
            policy => policy,
        }
    }

    /// Returns whether only the protocol level keeps this subscription's start position from being recorded.
    fn records_start_later(&self, key: &SubscriptionKey) -> bool {
        let level = self.gateway.replica().documents().borrow().level();

        level < CLIENT_LEVEL && !key.subscriber.is_group() && !self.caller.connection.confirms_explicitly()
    }

    /// Subscribes at this node's dispatcher only. Group members get events from it only while this node leads.
    async fn subscribe_locally(&self, subscribe: &Subscriber, position: Position) -> Result<StoredSubscription, Error> {
        let gateway = &self.gateway;
        let is_audit_reader = subscribe.channel == AUDIT_CHANNEL && self.may_follow_audit_trail();
        validate::stored_subscriber(subscribe, position, is_audit_reader)?;
        let permit = self.permit(&subscribe.client, Kind::EventsStore, &subscribe.channel, Action::Read)?;

        let (name, key) = subscription_key(subscribe)?;
        let generation = gateway.cursor_generation(&key);
        let exclusive = gateway.lock_client(subscribe).await?;
        let mut announced = gateway.announce(&key).await.ok_or(Error::AlreadySubscribed)?;

        let records_later = self.records_start_later(&key);
        let policy = self.start_policy(&key);
        let is_forced = policy == StartPolicy::Requested;
        let start = gateway.start(&key, position, is_forced).await?;
        if is_forced {
            announced.from = None;
        }

        let saved = gateway.saved_offset(&key);
        if let Some(offset) = saved {
            gateway.replica().dispatcher().read(|state| {
                state.channel(Kind::EventsStore, &key.channel).map(|channel| key.warn_if_removed(channel, offset + 1))
            });
        } else if let Some(error) = gateway.full_index_error() {
            return Err(error);
        }

        let open = if policy == StartPolicy::Saved {
            Operation::OpenCursor { channel: name, subscriber: key.subscriber.clone(), start }.to_bytes()
        } else {
            let request = StartRequest { start, is_sequence: matches!(position, Position::Sequence(_)), is_forced };
            Operation::ResumeCursor { channel: name, subscriber: key.subscriber.clone(), request }.to_bytes()
        };
        let mut outcomes = Err(Unavailable::Unknown);
        for _ in 0..MAX_OPEN_ATTEMPTS {
            outcomes = gateway.replica().submit(vec![open.clone()]).await;
            if outcomes != Err(Unavailable::Unknown) {
                break;
            }
        }

        match outcomes?.first() {
            Some(Outcome::Opened { channel, after }) => {
                if saved.is_some() && !is_forced && position != Position::Sequence(*after + 1) {
                    gateway.0.notices.resumed(subscribe, *after);
                }

                let topic = gateway.replica().topic_of(&subscribe.channel);
                if topic != subscribe.channel {
                    // At the first check, this node may not have known yet that the channel is a partition.
                    self.check(&subscribe.client, Kind::EventsStore, topic, Action::Read)?;
                }
                let key = announced.key.clone();
                let connection = self.caller.connection.clone();
                let cursor = OpenedCursor { channel: *channel, after: *after, generation };
                let member = announced.join(cursor, connection.clone()).ok_or(Unavailable::OffsetReset)?;
                let row = gateway.traffic().row(Kind::EventsStore, Side::Receive, topic, &subscribe.client);
                let recorder = records_later
                    .then(|| start_recorder::spawn(gateway.replica(), *channel, key.subscriber.clone(), position));

                Ok(StoredSubscription {
                    gateway: gateway.clone(),
                    key,
                    member,
                    connection,
                    reading: None,
                    unread: None,
                    read_error: None,
                    batch_events: FETCH_EVENTS,
                    is_lagging: false,
                    buffered: 0,
                    remaining: None,
                    row,
                    uncounted: (0, 0),
                    remote: None,
                    tracer: gateway.trace_subscription(Kind::EventsStore, subscribe),
                    permit,
                    _exclusive: exclusive,
                    _start_recorder: recorder.map(Box::new),
                })
            }
            Some(Outcome::Rejected(reason)) => Err((*reason).into()),
            _ => Err(Unavailable::Unknown.into()),
        }
    }
}

/// Returns the name of a subscriber's channel, and the key of its subscription.
fn subscription_key(subscribe: &Subscriber) -> Result<(Name, SubscriptionKey), Error> {
    let reader = if subscribe.group.is_empty() {
        Name::new(&subscribe.client).map(|client| SubscriberKey::client(&client))
    } else {
        Name::new(&subscribe.group).map(|group| SubscriberKey::group(&group))
    };
    let (Ok(name), Ok(reader)) = (Name::new(&subscribe.channel), reader) else {
        return Err(Error::ChannelName);
    };

    let key = SubscriptionKey::new(name.as_str(), reader);
    Ok((name, key))
}

impl Gateway {
    /// In strict mode a client may have only one subscription. Returns a guard that blocks its others until it is
    /// dropped.
    async fn lock_client(&self, subscribe: &Subscriber) -> Result<Option<PendingSubscription>, Error> {
        if self.0.subscriptions == CompatibilityMode::Lenient {
            return Ok(None);
        }
        let client = Name::new(&subscribe.client).map_err(|_| Error::SubscriberId)?;
        // No channel has an empty name, so this key never joins.
        let key = SubscriptionKey::new("", SubscriberKey::client(&client));
        self.announce(&key).await.map(Some).ok_or(Error::AlreadySubscribed)
    }

    /// Reserves the subscriber's key. Returns `None` if the client still has an individual subscription to the channel
    /// and may not have a second one.
    async fn announce(&self, key: &SubscriptionKey) -> Option<PendingSubscription> {
        let announced = |key: &SubscriptionKey, from| PendingSubscription {
            gateway: self.clone(),
            key: key.clone(),
            from,
            joined: false,
        };
        let clock = &self.runtime().clock;
        let deadline = clock.now() + UNSUBSCRIBE_TIMEOUT;
        // Read the offset first, so that events stored from now on are delivered even if the other subscription
        // consumes them meanwhile.
        let from = self.saved_offset(key);
        loop {
            // If the key is in use, this returns a notifier that fires when its subscription ends.
            let left = match self.replica().dispatcher().subscribers().announce(key) {
                Ok(()) => return Some(announced(key, None)),
                Err(left) => left,
            };
            let mut notified = std::pin::pin!(left.notified());
            notified.as_mut().enable();
            if self.replica().dispatcher().subscribers().is_free(key) {
                continue;
            }
            if clock.timeout_at(deadline, notified).await.is_err() {
                break;
            }
        }
        if self.is_strict() || self.0.subscriptions == CompatibilityMode::Strict {
            return None;
        }
        let mut key = key.clone();
        self.replica().dispatcher().subscribers().announce_another(&mut key);
        Some(announced(&key, from))
    }

    async fn start(&self, key: &SubscriptionKey, position: Position, is_forced: bool) -> Result<Start, Unavailable> {
        let time = match position {
            Position::New => return Ok(Start::New),
            Position::First => return Ok(Start::First),
            Position::Last => return Ok(Start::Last),
            Position::Sequence(sequence) => return Ok(Start::At(sequence)),
            Position::Time(time) => self.replica().offset().to_cluster_time(time),
            Position::Ago(ago) => self.replica().time().0.saturating_sub(ago),
        };
        self.replica().leadership().barrier().await?;
        if !is_forced && self.saved_offset(key).is_some() {
            return Ok(Start::New);
        }
        match self.replica().dispatcher().read(|state| state.channel(Kind::EventsStore, &key.channel).map(Channel::id))
        {
            Some(channel) => Ok(Start::At(self.replica().index().first_event_from(channel, time).await?)),
            None if time > self.replica().time().0 => Ok(Start::New),
            // The channel's first event may be stored before this subscription is, and is then newer than the start
            // time.
            None => Ok(Start::First),
        }
    }

    fn cursor_generation(&self, key: &SubscriptionKey) -> u64 {
        self.replica().dispatcher().read(|state| {
            state
                .channel(Kind::EventsStore, &key.channel)
                .map_or(0, |channel| channel.cursor_generation(&key.subscriber))
        })
    }

    /// Returns the saved offset of a known subscriber.
    fn saved_offset(&self, key: &SubscriptionKey) -> Option<u64> {
        self.replica()
            .dispatcher()
            .read(|state| state.channel(Kind::EventsStore, &key.channel)?.cursor(&key.subscriber))
    }
}

/// A subscription that is about to start. Dropping it cancels the subscription.
struct PendingSubscription {
    gateway: Gateway,
    key: SubscriptionKey,
    /// The saved offset, if the client already has a subscription to the channel.
    from: Option<u64>,
    joined: bool,
}

impl PendingSubscription {
    fn join(mut self, cursor: OpenedCursor, connection: Connection) -> Option<Arc<Member>> {
        self.joined = true;
        let after = self.from.map_or(cursor.after, |from| from.min(cursor.after));
        self.gateway.replica().dispatcher().subscribers().join(&self.key, OpenedCursor { after, ..cursor }, connection)
    }
}

impl Drop for PendingSubscription {
    fn drop(&mut self) {
        if !self.joined {
            self.gateway.replica().dispatcher().subscribers().withdraw(&self.key);
        }
    }
}

/// How a read from disk ended.
enum ReadOutcome {
    /// The events are in the member's buffer, except these.
    Buffered(Option<Assignment>),
    /// The events were taken from the member in the meantime.
    Revoked,
    Failed(Unavailable),
}

/// The events of one subscription. Dropping it ends the subscription and saves the offset at once.
pub struct StoredSubscription {
    gateway: Gateway,
    key: SubscriptionKey,
    member: Arc<Member>,
    connection: Connection,
    reading: Option<BoxFuture<'static, ReadOutcome>>,
    /// Packed events that are assigned to the member, but were more than the last read had estimated.
    unread: Option<Box<Assignment>>,
    /// Ends the subscription once the events before the unreadable one are delivered.
    read_error: Option<Unavailable>,
    /// How many events the next fetch gets at most.
    batch_events: u64,
    /// Whether events had to be read from disk since the subscription last caught up.
    is_lagging: bool,
    /// The number of events still buffered when the connection last took one.
    buffered: usize,
    /// How many more events may be delivered, if that is limited.
    remaining: Option<u64>,
    /// The client's traffic counters, and the events and bytes not yet added to them.
    row: Arc<TrafficRow>,
    uncounted: (u64, u64),
    /// The events from the leader, for a group member while another node leads.
    remote: Option<RemoteEvents>,
    tracer: Option<Box<SubscriptionTracer>>,
    permit: Permit,
    _exclusive: Option<PendingSubscription>,
    _start_recorder: Option<Box<AbortOnDrop<()>>>,
}

impl StoredSubscription {
    /// Limits the subscription to this many events. It stays open after the last one, because only the client knows
    /// when it has processed them.
    #[must_use]
    pub fn limit_to(mut self, events: u64) -> Self {
        self.remaining = Some(events);
        self
    }

    /// Records the events that a member on another node took under the previous leader.
    pub(crate) fn record_previously_taken(&self, taken: &[Span]) {
        self.gateway.replica().dispatcher().subscribers().note_received(&self.key, &self.member, taken);
    }

    /// Records that a member on another node has taken its first `events` events and will join again with them.
    pub(crate) fn keep_for_rejoin(&self, events: u64) {
        self.member.keep_for_rejoin(events);
    }

    /// Returns the handle through which the transport reports the events that it has written.
    #[must_use]
    pub fn write_progress(&self) -> WriteProgress {
        WriteProgress(Arc::clone(&self.member))
    }

    /// Returns the next event, encoded for the subscriber. Fails once the subscriber may no longer read the channel.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Encoded, Error>> {
        self.permit.check()?;
        let Poll::Ready(event) = self.poll_event(cx) else { return self.permit.poll_ended(cx).map(Err) };
        let StoredEvent { sequence, time, event } = event?;
        let time = self.gateway.replica().offset().to_wall_time(time);
        let frame = Frame::stored_event(&self.key.channel, time, sequence, event.unwrap_or_default());
        self.uncounted = (self.uncounted.0 + 1, self.uncounted.1 + frame.len() as u64);
        if let Some(tracer) = &self.tracer {
            tracer.delivered(&frame);
        }
        Poll::Ready(Ok(Encoded(frame)))
    }

    /// Returns the next readable event. Fails once the subscriber's offset was reset.
    pub(crate) fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<StoredEvent, Unavailable>> {
        if !self.member.is_reset() {
            let event = self.poll_assigned(cx);
            if event.is_ready() || !self.member.watch_reset(cx.waker()) {
                return event;
            }
        }
        Poll::Ready(Err(Unavailable::OffsetReset))
    }

    fn poll_assigned(&mut self, cx: &mut Context<'_>) -> Poll<Result<StoredEvent, Unavailable>> {
        if let Some(remote) = &self.remote {
            if !self.gateway.replica().leadership().is_leader() {
                self.member.forget();
                let event = if self.remaining == Some(0) { Poll::Pending } else { remote.poll_next(cx) };
                if event.is_pending() {
                    self.record_traffic();
                } else {
                    self.remaining = self.remaining.map(|remaining| remaining - 1);
                }
                return event.map(Ok);
            }
            // From now on this node's dispatcher serves the group.
            remote.pause();
        }
        let mut skipped = 0;
        loop {
            if self.buffered < READ_AHEAD_THRESHOLD {
                self.read_ahead(cx);
            }

            if let Some((event, buffered)) = self.member.take() {
                self.buffered = buffered;
                if event.event.is_none() {
                    skipped += 1;
                    if skipped == SKIPS_PER_YIELD {
                        cx.waker().wake_by_ref();
                        return Poll::Pending;
                    }
                    continue;
                }
                self.remaining = self.remaining.map(|remaining| remaining.saturating_sub(1));
                return Poll::Ready(Ok(event));
            }
            if std::mem::take(&mut self.buffered) >= READ_AHEAD_THRESHOLD {
                // The buffered events were released meanwhile.
                continue;
            }

            self.record_traffic();
            if let Some(error) = &self.read_error {
                return Poll::Ready(Err(error.clone()));
            }
            if self.reading.is_some() || !self.fetch(cx.waker()) {
                return Poll::Pending;
            }
        }
    }

    /// Starts the next read of a lagging subscription, and advances the read in progress.
    fn read_ahead(&mut self, cx: &mut Context<'_>) {
        if self.is_lagging && self.reading.is_none() && self.read_error.is_none() && self.remaining.is_none() {
            self.fetch(cx.waker());
        }

        let Some(reading) = &mut self.reading else { return };
        let Poll::Ready(outcome) = reading.as_mut().poll(cx) else { return };
        self.reading = None;

        match outcome {
            ReadOutcome::Buffered(unread) => self.unread = unread.map(Box::new),
            // A long read looks like a stalled connection. On a slow disk, only a smaller batch ever arrives.
            ReadOutcome::Revoked => self.batch_events = 1,
            ReadOutcome::Failed(error) => self.read_error = Some(error),
        }
    }

    /// Updates the traffic counters. This is done in batches, not for each event.
    fn record_traffic(&mut self) {
        let (events, bytes) = std::mem::take(&mut self.uncounted);
        self.row.add(events, bytes, self.gateway.runtime().clock.wall());
    }

    /// Gets the next events from memory, or starts reading them from disk. Returns whether there are any. If not,
    /// `waker` is woken when there are.
    fn fetch(&mut self, waker: &Waker) -> bool {
        // Only the leader serves a group. A node wakes its members when it becomes the leader.
        let is_elsewhere = self.key.subscriber.is_group() && !self.gateway.replica().leadership().is_leader();
        let events = if is_elsewhere { 0 } else { self.remaining.unwrap_or(u64::MAX).min(self.batch_events) };
        // A subscription never waits for memory: its connection may stop polling it while others queue behind it.
        let budget = &self.gateway.0.response_budget;
        let want = FetchLimit { events, bytes: budget.allowance().clamp(SMALL_RESPONSE_BYTES, FETCH_BYTES) };

        let replica = self.gateway.replica();
        let unread = self.unread.take().filter(|unread| self.member.holds(unread.generation));
        let assigned = match unread {
            Some(unread) if events == 0 => {
                self.unread = Some(unread);
                return false;
            }
            Some(unread) => Some(unread.limited_to(want)),
            None => replica.dispatcher().subscribers().assign_events(&self.key, &self.member, want, waker),
        };
        let Some(Assignment { generation, channel, packed, ranges }) = assigned else {
            self.is_lagging = false;
            return false;
        };
        self.batch_events = FETCH_EVENTS.min(2 * self.batch_events);

        let filter = self.filter();
        let mut plan = ReadPlan { channel, packed, ranges };
        let cached = replica.events().take_cached(&mut plan);
        self.member.add(generation, filtered(cached.events, filter.as_deref()), budget.reserve(cached.copied_bytes));

        if !plan.is_empty() {
            self.start_reading(plan, generation, filter);
        }
        true
    }

    /// Starts reading events from disk into the member's buffer.
    fn start_reading(&mut self, plan: ReadPlan, generation: u64, filter: Option<Arc<Filter>>) {
        let memory = self.gateway.0.response_budget.reserve(plan.bytes(EVENT_OVERHEAD_BYTES));
        let replica = self.gateway.replica().clone();
        let member = Arc::clone(&self.member);

        self.is_lagging = true;
        self.reading = Some(Box::pin(async move {
            let read = replica.events().read(&plan).await;
            let unread = unread_part(plan, generation, read.next_sequence());
            let is_buffered = member.add(generation, filtered(read.events, filter.as_deref()), memory);

            match read.error {
                Some(error) => ReadOutcome::Failed(error),
                None if is_buffered => ReadOutcome::Buffered(unread),
                None => ReadOutcome::Revoked,
            }
        }));
    }

    /// Returns the filter that the subscription's group has now.
    fn filter(&self) -> Option<Arc<Filter>> {
        let SubscriptionKey { channel, subscriber, .. } = &self.key;
        let replica = self.gateway.replica();
        let settings = replica.rules().resolve(Kind::EventsStore, replica.topic_of(channel))?;
        settings.filter_for(subscriber.name()).filter(|_| subscriber.is_group()).cloned()
    }
}

/// Returns the packed events of a plan from `next` on, if there are any.
fn unread_part(plan: ReadPlan, generation: u64, next: Option<u64>) -> Option<Assignment> {
    let mut packed = plan.packed?;
    packed.sequences.start = next?;

    let has_more = !packed.sequences.is_empty();
    has_more.then(|| Assignment { generation, channel: plan.channel, packed: Some(packed), ranges: Vec::new() })
}

/// Marks the events that `filter` rejects as skipped.
fn filtered(mut events: Vec<StoredEvent>, filter: Option<&Filter>) -> Vec<StoredEvent> {
    let Some(filter) = filter else { return events };

    let matches = |stored: &bytes::Bytes| {
        let decoded = Encoded(Frame::stored_event("", 0, 0, stored.clone())).into_event();
        decoded.is_ok_and(|event| filter.matches(&Fields::of(&event.message)))
    };
    for event in &mut events {
        event.event = event.event.take().filter(matches);
    }
    events
}

/// The handle through which the transport reports how many events of a subscription it has written to the connection.
#[derive(Clone)]
pub struct WriteProgress(Arc<Member>);

impl WriteProgress {
    /// Returns how many events the transport has taken, and whether more are buffered.
    #[must_use]
    pub fn taken(&self) -> (u64, bool) {
        self.0.taken()
    }

    /// Records that the first `events` events were written.
    pub fn record_written(&self, events: u64) {
        self.0.arrivals.record_written(events);
    }
}

impl Drop for StoredSubscription {
    fn drop(&mut self) {
        self.record_traffic();
        let leave = if self.connection.is_lost() { Leave::Lost } else { Leave::Clean };
        let commit = self.gateway.replica().dispatcher().subscribers().leave(&self.key, &self.member, leave);
        if let Some(commit) = commit {
            let operation = commit.encode(&self.gateway.replica().documents().borrow());
            // This is ordered before the client's next request.
            self.gateway.replica().submit(vec![operation]).forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use futures_util::task::noop_waker_ref;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::node::tests::start;
    use crate::session::Message;

    #[tokio::test(flavor = "multi_thread")]
    async fn read_ahead_is_bounded() {
        let node = start(&MemoryDisk::default()).await;
        let gateway = node.gateway();
        let session = node.session();
        let events = 3 * FETCH_EVENTS;
        let store = (0..events).map(|_| {
            let client = "c".to_owned();
            let channel = "e".to_owned();
            session.store_event(Message { client, channel, body: "x".into(), ..Message::default() })
        });
        assert!(join_all(store).await.into_iter().all(|stored| stored.unwrap().result.is_ok()));
        let subscriber = Subscriber { client: "r".to_owned(), channel: "e".to_owned(), group: String::new() };
        let mut reading = session.subscribe_stored(&subscriber, Position::First).await.unwrap();
        let waiting = || gateway.replica().dispatcher().view(|view| view.waiting_events()) as u64;
        let mut max_events = 0;
        for taken in 1..=events {
            assert!(reading.poll_next(&mut Context::from_waker(noop_waker_ref())).is_ready(), "after {taken}");
            max_events = max_events.max(waiting());
            assert!(waiting() < FETCH_EVENTS, "one event of the batch was taken");
        }
        assert_eq!(max_events, FETCH_EVENTS - 1);
        drop(reading);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_replay_counts_in_the_response_budget_until_its_events_are_taken() {
        let node = crate::replication::corruption::tests::start(&MemoryDisk::default()).await;
        let session = node.session();
        let event =
            Message { client: "c".into(), channel: "e".into(), body: vec![7; 1000].into(), ..Message::default() };
        for _ in 0..20 {
            session.store_event(event.clone()).await.unwrap().result.unwrap();
        }

        let subscriber = Subscriber { client: "r".to_owned(), channel: "e".to_owned(), group: String::new() };
        let mut reading = session.subscribe_stored(&subscriber, Position::First).await.unwrap();
        let mut used = Vec::new();
        for _ in 0..20 {
            std::future::poll_fn(|cx| reading.poll_next(cx)).await.unwrap();
            used.push(node.gateway().response_budget_usage().0);
        }

        assert!((1000..30_000).contains(&used[0]) && used[19] == 0, "{used:?}");
        drop(reading);
        node.stop().await;
    }
}
