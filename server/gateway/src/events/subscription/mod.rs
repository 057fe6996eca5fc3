//! A subscription to stored events: from the log to a connection, at the connection's pace.
//!
//! No task runs between the log and a connection. The next events are read once the connection has taken the previous
//! ones, or a little earlier if they must come from disk. A lagging subscriber therefore slows only itself. A
//! subscriber's offset follows the events that were delivered over its connections (see `dispatch`).
//! The leader serves each consumer group, and members on other nodes get their events from the
//! leader. A group's filter is applied there, as the events are read.

pub(crate) mod open;
pub(crate) mod sent_events;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use kubemq_broker::{Channel, Feature, Kind};
use kubemq_formats::codec::Encoded;
use kubemq_policy::filter::{Fields, Filter};
use kubemq_proto::frame::Frame;
use kubemq_replica::Unavailable;
use kubemq_replica::connection::{Acceptance, Connection};
use kubemq_replica::dispatch::{
    Assignment, FetchLimit, Leave, Left, Member, Span, StoredEvent, SubscriptionKey, UnreadEvents,
};
use kubemq_replica::links::wire::Notification;
use kubemq_replica::reads::ReadPlan;
use kubemq_replica::response_budget::{MemoryReservation, SMALL_RESPONSE_BYTES};
use kubemq_runtime::sync::SyncArc;
use kubemq_status::traffic::TrafficRow;

pub use self::open::StoredEvents;
use self::sent_events::SentEvents;
use super::EventStore;
use super::cursors::PendingSubscription;
use super::remote_events::RemoteEvents;
use crate::Error;
use crate::permit::Permit;
use crate::traces::SubscriptionTracer;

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
    store: SyncArc<EventStore>,
    key: SubscriptionKey,
    member: Arc<Member>,
    connection: Connection,
    acceptance: Option<Acceptance>,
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
    sent: SentEvents,
    /// The events from the leader, for a group member while another node leads.
    remote: Option<RemoteEvents>,
    tracer: Option<Box<SubscriptionTracer>>,
    permit: Permit,
    _exclusive: Option<PendingSubscription>,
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
    pub fn record_previously_taken(&self, taken: &[Span]) {
        self.store.shared_state.subscribers().note_received(&self.key, &self.member, taken);
    }

    /// Records that a member on another node has taken its first `events` events and will join again with them.
    pub fn keep_for_rejoin(&self, events: u64) {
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
        let StoredEvent { sequence, time, wall_time, event } = event?;
        let time = wall_time.map_or_else(|| self.store.time.past_wall_time(time), NonZeroU64::get);
        let frame = Frame::stored_event(&self.key.channel, time, sequence, event.unwrap_or_default());
        if let Some(acceptance) = &self.acceptance
            && let Some(large) = acceptance.needed_for(frame.len() as u64)
        {
            self.member.arrivals.record_large_event(self.member.taken().0 - 1, large);
        }

        if self.connection.is_over_network() {
            self.sent.record(sequence, frame.len() as u64, self.store.runtime.clock.now());
        }
        self.uncounted = (self.uncounted.0 + 1, self.uncounted.1 + frame.len() as u64);
        if let Some(tracer) = &self.tracer {
            tracer.delivered(&frame);
        }
        Poll::Ready(Ok(Encoded(frame)))
    }

    /// Returns the next readable event. Fails once the subscriber's offset was reset.
    pub fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Result<StoredEvent, Unavailable>> {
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
            if !self.store.leadership.is_leader() {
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
        self.row.add(events, bytes, self.store.runtime.clock.wall());
    }

    /// Gets the next events from memory, or starts reading them from disk. Returns whether there are any. If not,
    /// `waker` is woken when there are.
    fn fetch(&mut self, waker: &Waker) -> bool {
        // Only the leader serves a group. A node wakes its members when it becomes the leader.
        let is_elsewhere = self.key.subscriber.is_group() && !self.store.leadership.is_leader();
        let events = if is_elsewhere { 0 } else { self.remaining.unwrap_or(u64::MAX).min(self.batch_events) };
        // A subscription never waits for memory: its connection may stop polling it while others queue behind it.
        let budget = &self.store.response_budget;
        let want = FetchLimit { events, bytes: budget.allowance().clamp(SMALL_RESPONSE_BYTES, FETCH_BYTES) };

        let store = &self.store;
        let unread = self.unread.take().filter(|unread| self.member.holds(unread.generation));
        let assigned = match unread {
            Some(unread) if events == 0 => {
                self.unread = Some(unread);
                return false;
            }
            Some(unread) => Some(unread.limited_to(want)),
            None => store.shared_state.subscribers().assign_events(&self.key, &self.member, want, waker),
        };
        let Some(Assignment { generation, channel, packed, ranges }) = assigned else {
            self.is_lagging = false;
            return false;
        };
        debug_assert!(self.batch_events > 0, "a subscription with empty batches would never get an event");
        self.batch_events = FETCH_EVENTS.min(2 * self.batch_events);

        let filter = self.filter();
        let mut plan = ReadPlan { packed, ..ReadPlan::unpacked(channel, ranges) };
        let cached = store.messages.events().take_cached(&mut plan);
        self.member.add(generation, filtered(cached.events, filter.as_deref()), budget.reserve(cached.copied_bytes));

        if !plan.is_empty() {
            self.start_reading(plan, generation, filter);
        }
        true
    }

    /// Starts reading events from the disk or the bucket into the member's buffer.
    fn start_reading(&mut self, mut plan: ReadPlan, generation: u64, filter: Option<Arc<Filter>>) {
        debug_assert!(self.reading.is_none(), "a second read would cancel the first, whose events are assigned");

        let store = self.store.clone();
        let member = Arc::clone(&self.member);
        let is_local = plan.packed.is_none() || !store.messages.packs().has_objects(plan.channel);
        let reserved = is_local.then(|| store.response_budget.reserve(plan.bytes(EVENT_OVERHEAD_BYTES)));

        self.is_lagging = true;
        self.reading = Some(Box::pin(async move {
            let memory = match reserved {
                Some(memory) => memory,
                None => match download_and_reserve(&store, &mut plan).await {
                    Ok(memory) => memory,
                    Err(error) => return ReadOutcome::Failed(error),
                },
            };

            let read = store.messages.events().read(&plan).await;
            let unread = unread_part(plan, generation, read.next_sequence());
            let is_buffered = member.add(generation, filtered(read.events, filter.as_deref()), memory);

            match read.error {
                Some(error) => ReadOutcome::Failed(error),
                None if is_buffered => ReadOutcome::Buffered(unread),
                None => ReadOutcome::Revoked,
            }
        }));
    }

    /// Returns the events that have reached a lost client, but that its application may not have read.
    fn unread_events(&self) -> Option<UnreadEvents> {
        let store = &self.store;
        if store.is_strict || !store.state.supports(Feature::GroupRewinds) {
            return None;
        }

        let undelivered = self.member.taken().0.saturating_sub(self.member.arrivals.delivered()?);
        let events = self.sent.unread(undelivered, self.connection.unread_bytes(), store.runtime.clock.now());
        if events.is_empty() {
            return None;
        }

        let channel =
            store.shared_state.read(|state| state.channel(Kind::EventsStore, &self.key.channel).map(Channel::id))?;
        let subscriber = self.key.subscriber.clone();
        Some(UnreadEvents { channel, subscriber, events, generation: self.member.cursor_generation })
    }

    /// Has those events delivered again. For a group the leader does that, so that the rewind follows its own commits.
    fn return_unread_events(&self, unread: UnreadEvents) {
        let store = &self.store;

        match store.leadership.link_to_leader().filter(|_| unread.subscriber.is_group()) {
            Some(link) => link.notify(Notification::Unread(unread.into())),
            None => store.proposer.redeliver(&unread),
        }
    }

    /// Returns the filter that the subscription's group has now.
    fn filter(&self) -> Option<Arc<Filter>> {
        let SubscriptionKey { channel, subscriber, .. } = &self.key;
        let store = &self.store;
        let settings = store.state.rules().resolve(Kind::EventsStore, store.state.topic_of(channel))?;
        settings.filter_for(subscriber.name()).filter(|_| subscriber.is_group()).cloned()
    }
}

/// Waits for the bucket, then shortens the plan to what the response budget allows by now, and reserves its memory.
async fn download_and_reserve(store: &EventStore, plan: &mut ReadPlan) -> Result<MemoryReservation, Unavailable> {
    store.messages.events().download(plan).await?;

    let budget = &store.response_budget;
    if let Some(packed) = &mut plan.packed {
        let one_event = packed.bytes / packed.count.max(1);
        packed.bytes = packed.bytes.min(budget.allowance().max(SMALL_RESPONSE_BYTES).max(one_event));
    }
    Ok(budget.reserve(plan.bytes(EVENT_OVERHEAD_BYTES)))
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
    #[inline]
    pub fn taken(&self) -> (u64, bool) {
        self.0.taken()
    }

    /// Records that the transport, having just found the stream open, polls it for more data.
    #[inline]
    pub fn record_poll(&self) {
        self.0.arrivals.record_poll();
    }

    /// Records that the first `events` events were written.
    #[inline]
    pub fn record_written(&self, events: u64) {
        self.0.arrivals.record_written(events);
    }
}

impl Drop for StoredSubscription {
    fn drop(&mut self) {
        self.record_traffic();
        let leave = if self.connection.is_lost() { Leave::Lost } else { Leave::Clean };
        let left = self.store.shared_state.subscribers().leave(&self.key, &self.member, leave);
        if let Some(commit) = left.as_ref().and_then(|left| left.commit.as_ref()) {
            let operation = commit.encode();
            // This is ordered before the client's next request.
            self.store.proposer.submit(vec![operation]).forget();
        }

        let unread = if leave == Leave::Lost { self.unread_events() } else { None };
        if let Some(Left { mut cursor, .. }) = left {
            cursor.after = unread.as_ref().and_then(UnreadEvents::last_read).unwrap_or(u64::MAX).min(cursor.after);
            self.store.departures.record(&self.key.subscriber, cursor, &self.connection);
        }
        if let Some(unread) = unread {
            self.return_unread_events(unread);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use futures_util::task::noop_waker_ref;
    use kubemq_formats::{Message, Subscriber};
    use kubemq_proto::subscribe::Position;
    use kubemq_storage::fs::MemoryDisk;

    use super::*;
    use crate::testing::start;

    #[tokio::test(flavor = "multi_thread")]
    async fn read_ahead_is_bounded() {
        let node = start(&MemoryDisk::default()).await;
        let session = node.session();
        let events = 3 * FETCH_EVENTS;
        let store = (0..events).map(|_| {
            let client = "c".to_owned();
            let channel = "e".to_owned();
            session.events().store_event(Message { client, channel, body: "x".into(), ..Message::default() })
        });
        assert!(join_all(store).await.into_iter().all(|stored| stored.unwrap().result.is_ok()));
        let subscriber = Subscriber { client: "r".to_owned(), channel: "e".to_owned(), group: String::new() };
        let mut reading = session.stored_events().subscribe_stored(&subscriber, Position::First).await.unwrap();
        let waiting = || node.gateway().state().view(|view| view.waiting_events()) as u64;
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
        let node = crate::testing::start_uncached(&MemoryDisk::default()).await;
        let session = node.session();
        let event =
            Message { client: "c".into(), channel: "e".into(), body: vec![7; 1000].into(), ..Message::default() };
        for _ in 0..20 {
            session.events().store_event(event.clone()).await.unwrap().result.unwrap();
        }

        let subscriber = Subscriber { client: "r".to_owned(), channel: "e".to_owned(), group: String::new() };
        let mut reading = session.stored_events().subscribe_stored(&subscriber, Position::First).await.unwrap();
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
