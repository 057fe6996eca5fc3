//! A client's connection: whether it is lost, and how much of the data written to it has reached the client.
//!
//! Data written to a socket may still be in a buffer on this machine, in the network or on the client's machine, and
//! can be lost there. The node therefore writes a ping after the data. The client's library acknowledges the ping when
//! it reads it, which proves that the data arrived. If a proxy terminates the connection, the proxy acknowledges the
//! ping, and data that reached the proxy counts as delivered. A client may still reject a large
//! event after it has arrived, so that one also needs an [`Acceptance`].

mod resets;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Instant};
use kubemq_status::clients::Registration;
use parking_lot::Mutex;

use self::resets::Resets;
use crate::fence::Fence;

/// The timeout for a client to acknowledge a ping, in the cases where the node waits for the acknowledgment.
pub const PING_ACK_TIMEOUT: Duration = Duration::from_millis(50);
/// The sustained interval between pings on a connection. An acknowledgment costs about as much as writing one event.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// How far pings may run ahead of that rate: a burst of 64. This confirms delivery to a client that takes a few events
/// and then leaves.
const PING_BURST_ALLOWANCE: Duration = Duration::from_millis(64 * 5);

/// The connection of a client. Clones refer to the same connection. The default is that of an in-process caller.
#[derive(Clone, Debug, Default)]
pub struct Connection(Arc<ConnectionState>);

#[derive(Debug, Default)]
struct ConnectionState {
    is_lost: AtomicBool,
    unread_bytes: AtomicU64,
    /// `None` for an in-process caller.
    pings: Option<Pings>,
    /// Whether an in-process caller explicitly confirms the events that it has processed.
    confirms: bool,
    /// Guards the offsets of a binding.
    fence: Option<Box<Fence>>,
    registration: Registration,
    timed_jobs: AtomicU64,
}

/// The size of the largest response that a client is known to have accepted. Its port raises it. Clones share the size.
#[derive(Clone, Debug, Default)]
pub struct AcceptedSize(Arc<AtomicU64>);

impl AcceptedSize {
    /// Records that the client has accepted a response of this size.
    #[inline]
    pub fn raise_to(&self, bytes: u64) {
        self.0.fetch_max(bytes, Ordering::AcqRel);
    }

    /// Returns the size in bytes.
    #[must_use]
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

/// Tells which responses a client may reject as too large after they have arrived, and when it has accepted them.
#[derive(Clone, Debug)]
pub struct Acceptance {
    /// The size up to which the client accepts every response.
    pub safe_bytes: u64,
    /// The size up to which it has proven to accept larger ones.
    pub accepted: AcceptedSize,
}

impl Acceptance {
    /// Returns what to wait for before a response of this size counts as received, or `None` if its arrival is enough.
    #[inline]
    #[must_use]
    pub fn needed_for(&self, bytes: u64) -> Option<LargeResponse> {
        (bytes > self.safe_bytes).then(|| LargeResponse { bytes, accepted: self.accepted.clone() })
    }
}

/// A response that its client may reject as too large.
#[derive(Clone, Debug)]
pub struct LargeResponse {
    bytes: u64,
    accepted: AcceptedSize,
}

impl LargeResponse {
    /// Returns whether the client has accepted this response, or another that is as large.
    #[must_use]
    #[inline]
    pub fn is_accepted(&self) -> bool {
        self.bytes <= self.accepted.get()
    }
}

/// A delivery under `processingTimeout`. Until it is dropped, its connection may ignore keepalive pings.
#[derive(Debug)]
pub struct TimedJob(Connection);

impl Drop for TimedJob {
    fn drop(&mut self) {
        let Self(connection) = self;
        connection.0.timed_jobs.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The ping state of a connection. Only one ping is in flight at a time.
#[derive(Debug)]
struct Pings {
    clock: Clock,
    written: AtomicU64,
    acked: AtomicU64,
    resets: Resets,
    /// Whether data that needs confirmation was written since the last ping.
    is_wanted: AtomicBool,
    /// When the last ping was written, in nanoseconds.
    sent_at: AtomicU64,
    /// When the next ping would be due at the sustained rate, in nanoseconds.
    due: AtomicU64,
    /// The task that writes.
    writer: AtomicWaker,
    /// Notified of each ping acknowledgment.
    ack_received: Notify,
}

impl Pings {
    /// Returns the last ping that proves a delivery to a stream that has outlived this many resets.
    fn confirming(&self, outlived: u64) -> u64 {
        // Read first: an ack that follows a reset is then never seen without it.
        let acked = self.acked.load(Ordering::Acquire);

        self.resets.last_trusted_ack(outlived, &self.clock).unwrap_or(acked)
    }

    /// Returns whether a ping is needed and none is in flight.
    fn should_send(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
            && self.acked.load(Ordering::Relaxed) >= self.written.load(Ordering::Relaxed)
    }
}

/// Tells a transport when to write a ping.
#[derive(Default)]
pub struct Pinger {
    /// Fires when a rate-limited ping may be sent. Without this timer there might be no further write, and the last
    /// events of a burst would never be confirmed.
    delay: Option<BoxFuture<'static, ()>>,
}

impl Pinger {
    /// Returns the number of a ping to write now, after all data that the transport has queued for `connection`. The
    /// transport polls again after each read or write, and when it is woken.
    pub fn poll(&mut self, connection: &Connection, cx: &mut Context<'_>) -> Poll<u64> {
        while let Some(pings) = connection.0.pings.as_ref().filter(|pings| pings.should_send()) {
            if let Some(number) = connection.ping() {
                self.delay = None;
                return Poll::Ready(number);
            }
            ready!(self.delay.get_or_insert_with(|| pings.clock.sleep(PING_INTERVAL)).as_mut().poll(cx));
            self.delay = None;
        }
        Poll::Pending
    }
}

impl Connection {
    /// Returns a network connection, whose transport writes pings and reports their acknowledgments.
    #[must_use]
    pub fn over_network(clock: Clock) -> Self {
        let pings = Pings {
            clock,
            resets: Resets::default(),
            written: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            is_wanted: AtomicBool::new(false),
            sent_at: AtomicU64::new(0),
            due: AtomicU64::new(0),
            writer: AtomicWaker::new(),
            ack_received: Notify::new(),
        };
        Self(Arc::new(ConnectionState { pings: Some(pings), ..ConnectionState::default() }))
    }

    /// Returns the connection of an in-process caller that confirms stored events explicitly. Events that it takes but
    /// does not report as written are redelivered to the next subscription.
    #[must_use]
    pub fn with_explicit_confirmation() -> Self {
        Self(Arc::new(ConnectionState { confirms: true, ..ConnectionState::default() }))
    }

    /// Like [`Self::with_explicit_confirmation`], for a binding whose offsets count only while it is the owner.
    #[must_use]
    pub fn fenced(fence: Fence) -> Self {
        Self(Arc::new(ConnectionState { confirms: true, fence: Some(Box::new(fence)), ..ConnectionState::default() }))
    }

    /// Returns the fencing token that guards this connection's writes, if it has one.
    #[inline]
    pub fn fence(&self) -> Option<&Fence> {
        self.0.fence.as_deref()
    }

    /// Returns whether the caller is in this process and confirms stored events explicitly.
    #[inline]
    pub fn confirms_explicitly(&self) -> bool {
        self.0.confirms
    }

    /// Returns the connection's entry in the list of clients.
    #[inline]
    pub fn registration(&self) -> &Registration {
        &self.0.registration
    }

    /// Notes that the client holds a message whose `processingTimeout` is running.
    pub fn begin_timed_job(&self) -> TimedJob {
        self.0.timed_jobs.fetch_add(1, Ordering::Relaxed);
        TimedJob(self.clone())
    }

    /// Returns whether the client holds a message whose `processingTimeout` is running.
    #[must_use]
    #[inline]
    pub fn has_timed_job(&self) -> bool {
        self.0.timed_jobs.load(Ordering::Relaxed) > 0
    }

    /// Marks the connection as lost.
    pub fn mark_lost(&self) {
        self.0.is_lost.store(true, Ordering::Release);
    }

    /// Records, before [`Self::mark_lost`], the most bytes on any stream that the application may not have read.
    #[inline]
    pub fn record_unread_bytes(&self, bytes: u64) {
        self.0.unread_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns those bytes, or 0 if the transport cannot tell.
    #[inline]
    pub fn unread_bytes(&self) -> u64 {
        self.0.unread_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the connection is lost, as opposed to a stream that its client ended.
    #[must_use]
    #[inline]
    pub fn is_lost(&self) -> bool {
        self.0.is_lost.load(Ordering::Acquire)
    }

    /// Returns whether the caller is not in this process.
    #[inline]
    pub fn is_over_network(&self) -> bool {
        self.0.pings.is_some()
    }

    /// Registers a waker for when a ping is needed and there is nothing else to write.
    pub fn register_writer(&self, writer: &Waker) {
        if let Some(pings) = &self.0.pings {
            pings.writer.register(writer);
        }
    }

    /// Returns the number of a ping to write now, or `None` if none is needed or the rate limit forbids it.
    pub fn ping(&self) -> Option<u64> {
        let pings = self.0.pings.as_ref().filter(|pings| pings.should_send())?;
        let written = pings.written.load(Ordering::Relaxed);
        let now = pings.clock.now();
        let due = Instant::from_nanos(pings.due.load(Ordering::Relaxed));
        if now + PING_BURST_ALLOWANCE < due {
            return None;
        }
        pings.due.store((due.max(now) + PING_INTERVAL).as_nanos(), Ordering::Relaxed);
        pings.sent_at.store(now.as_nanos(), Ordering::Relaxed);
        pings.is_wanted.store(false, Ordering::Relaxed);
        pings.written.store(written + 1, Ordering::Release);
        Some(written + 1)
    }

    /// Returns when the unacknowledged ping was written, if there is one.
    #[must_use]
    pub fn pending_ping_sent_at(&self) -> Option<Instant> {
        let pings = self.0.pings.as_ref()?;
        let is_in_flight = pings.acked.load(Ordering::Relaxed) < pings.written.load(Ordering::Relaxed);
        is_in_flight.then(|| Instant::from_nanos(pings.sent_at.load(Ordering::Relaxed)))
    }

    /// Records that the client acknowledged a ping.
    pub fn record_ping_ack(&self, number: u64) {
        if let Some(pings) = &self.0.pings
            && number == pings.written.load(Ordering::Relaxed)
        {
            pings.acked.store(number, Ordering::Release);
            pings.ack_received.notify_waiters();
        }
    }

    /// Records that the client canceled a stream.
    pub fn record_reset(&self) {
        if let Some(pings) = &self.0.pings {
            pings.resets.record(pings.acked.load(Ordering::Relaxed), pings.clock.now());
        }
    }

    /// Records that the transport has closed the streams of all resets so far.
    pub fn mark_resets_applied(&self) {
        if let Some(pings) = &self.0.pings {
            pings.resets.mark_applied();
        }
    }

    /// Waits until the client has read everything written so far. Never completes if the connection is lost first.
    /// Cancel safe.
    pub async fn wait_until_read(&self) {
        let Some(pings) = &self.0.pings else { return };
        // A ping that is already in flight may have been written before the data.
        let next = pings.written.load(Ordering::Acquire) + 1;
        loop {
            let mut ack_received = std::pin::pin!(pings.ack_received.notified());
            ack_received.as_mut().enable();
            if pings.acked.load(Ordering::Acquire) >= next {
                return;
            }
            self.request_ping();
            ack_received.await;
        }
    }

    /// Requests a ping immediately, bypassing the rate limit.
    pub fn request_ping(&self) {
        if let Some(pings) = &self.0.pings {
            pings.due.store(0, Ordering::Relaxed);
            pings.is_wanted.store(true, Ordering::Relaxed);
            pings.writer.wake();
        }
    }
}

/// Tracks how many events of one subscription were written to its connection, and how many reached the client.
#[derive(Debug, Default)]
pub struct DeliveryTracker {
    connection: Connection,
    marks: Mutex<Marks>,
    /// The events that the client may still reject, each with the number of events before it. Their sizes increase.
    large_events: Mutex<VecDeque<(u64, LargeResponse)>>,
}

/// Records which events were written before which ping. Only one ping is in flight at a time, so two marks are enough.
#[derive(Debug, Default)]
struct Marks {
    delivered: u64,
    older: Mark,
    newer: Mark,
    /// The number of resets on the connection that are known to have canceled other streams.
    outlived_resets: u64,
    /// The number of resets that the transport had applied when it last polled the stream.
    resets_at_last_poll: u64,
}

/// The number of events written before a ping, which confirms them.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    ping: u64,
    events: u64,
}

impl DeliveryTracker {
    /// Returns a tracker for one stream on `connection`.
    #[must_use]
    pub fn new(connection: Connection) -> Self {
        Self { connection, ..Self::default() }
    }

    /// Records that the transport, having just found the stream open, polls it for more data.
    #[inline]
    pub fn record_poll(&self) {
        let Some(pings) = &self.connection.0.pings else { return };
        let mut marks = self.marks.lock();

        // Another thread may have applied a reset since that check, so it covers only those seen at the previous poll.
        marks.outlived_resets = std::mem::replace(&mut marks.resets_at_last_poll, pings.resets.applied());
    }

    /// Records that the first `events` events were written, or discarded after a reset.
    pub fn record_written(&self, events: u64) {
        let Some(pings) = &self.connection.0.pings else {
            let mut marks = self.marks.lock();
            marks.delivered = marks.delivered.max(events);
            return;
        };

        let ping = pings.written.load(Ordering::Relaxed) + 1;
        let mut marks = self.marks.lock();
        if marks.newer.ping < ping && marks.older.ping <= pings.confirming(marks.outlived_resets) {
            marks.delivered = marks.older.events;
            marks.older = marks.newer;
        }

        marks.newer = Mark { ping, events: events.max(marks.newer.events) };
        pings.is_wanted.store(true, Ordering::Relaxed);
    }

    /// Returns whether the connection is lost.
    #[must_use]
    #[inline]
    pub fn is_lost(&self) -> bool {
        self.connection.is_lost()
    }

    /// Returns whether the client is reached over a network.
    #[must_use]
    #[inline]
    pub fn is_over_network(&self) -> bool {
        self.connection.is_over_network()
    }

    /// Returns whether the caller is in this process and confirms events explicitly.
    pub(crate) fn is_confirmed_by_caller(&self) -> bool {
        self.connection.0.confirms
    }

    /// Records that the client may reject the event that follows the first `events` ones.
    pub fn record_large_event(&self, events: u64, event: LargeResponse) {
        let mut large_events = self.large_events.lock();

        // Evidence for an earlier event that is as large also covers this one.
        if large_events.back().is_none_or(|(_, last)| last.bytes < event.bytes) {
            large_events.push_back((events, event));
        }
    }

    /// Returns how many events are confirmed as delivered: those that have arrived, up to the first that the client may
    /// still reject. Returns `None` for an in-process caller that does not confirm them, because it has every event
    /// that it took.
    #[inline]
    pub fn delivered(&self) -> Option<u64> {
        let arrived = self.arrived()?;

        let mut large_events = self.large_events.lock();
        while large_events.pop_front_if(|(_, event)| event.is_accepted()).is_some() {}
        Some(large_events.front().map_or(arrived, |(before, _)| arrived.min(*before)))
    }

    /// Like [`Self::delivered`], but includes the events that the client may still reject.
    pub fn arrived(&self) -> Option<u64> {
        if self.connection.0.confirms {
            return Some(self.marks.lock().delivered);
        }
        let pings = self.connection.0.pings.as_ref()?;
        let marks = self.marks.lock();
        let acked = pings.confirming(marks.outlived_resets);
        let mark = [marks.newer, marks.older].into_iter().find(|mark| mark.ping <= acked);
        Some(mark.map_or(marks.delivered, |mark| mark.events))
    }

    /// Requests a ping unless all `events` are already confirmed. Returns whether it did.
    pub fn request_confirmation(&self, events: u64) -> bool {
        let is_unconfirmed = self.delivered().is_some_and(|delivered| delivered < events);
        if is_unconfirmed {
            self.connection.request_ping();
        }
        is_unconfirmed
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use kubemq_runtime::UnixNanos;
    use kubemq_runtime::clock::TimeSource;

    use super::resets::CANCEL_TIME;
    use super::*;

    /// A clock that moves only when the test sets it.
    #[derive(Clone, Default)]
    struct ManualTime(Arc<Mutex<Duration>>);

    impl TimeSource for ManualTime {
        fn now(&self) -> Instant {
            Instant::from_nanos(0) + *self.0.lock()
        }

        fn wall(&self) -> UnixNanos {
            UnixNanos(0)
        }

        fn sleep_until(&self, _: Instant) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
    }

    fn connected() -> (Connection, DeliveryTracker) {
        let connection = Connection::over_network(Clock::real());
        (connection.clone(), DeliveryTracker::new(connection))
    }

    #[test]
    fn events_before_an_acked_ping_count_as_delivered() {
        let (connection, tracker) = connected();
        assert_eq!(connection.ping(), None, "nothing was written");
        tracker.record_written(3);
        assert_eq!(tracker.delivered(), Some(0));
        assert_eq!(connection.ping(), Some(1));
        tracker.record_written(5);
        assert_eq!(connection.ping(), None, "only one ping is in flight at a time");
        connection.record_ping_ack(1);
        assert_eq!(tracker.delivered(), Some(3));
        assert_eq!(connection.ping(), Some(2));
        tracker.record_written(9);
        tracker.record_written(10);
        assert_eq!(tracker.delivered(), Some(3));
        connection.record_ping_ack(7);
        assert_eq!(tracker.delivered(), Some(3), "no ping with that number was sent");
        connection.record_ping_ack(2);
        assert_eq!(tracker.delivered(), Some(5));
        assert_eq!(connection.ping(), Some(3));
        connection.record_ping_ack(3);
        assert_eq!((tracker.delivered(), connection.ping()), (Some(10), None));
    }

    #[test]
    fn nothing_from_a_large_event_on_is_delivered_until_the_client_has_accepted_it() {
        let (connection, tracker) = connected();
        let accepted = AcceptedSize::default();
        for (events, bytes) in [(3, 50), (5, 40), (7, 60)] {
            tracker.record_large_event(events, LargeResponse { bytes, accepted: accepted.clone() });
        }
        tracker.record_written(10);
        connection.record_ping_ack(connection.ping().unwrap());
        assert_eq!((tracker.arrived(), tracker.delivered()), (Some(10), Some(3)));

        accepted.raise_to(50);
        assert_eq!(tracker.delivered(), Some(7));
        accepted.raise_to(60);
        assert_eq!(tracker.delivered(), Some(10));
    }

    #[test]
    fn events_discarded_with_a_stream_are_not_confirmed_by_later_pings() {
        let connection = Connection::over_network(Clock::new(ManualTime::default()));
        let tracker = DeliveryTracker::new(connection.clone());
        tracker.record_written(3);
        connection.record_ping_ack(connection.ping().unwrap());
        tracker.record_written(5);

        connection.record_reset();
        connection.mark_resets_applied();
        tracker.record_poll();
        for events in 6..10 {
            connection.record_ping_ack(connection.ping().unwrap());
            tracker.record_written(events);
            assert_eq!(tracker.delivered(), Some(3));
        }
    }

    #[test]
    fn an_ack_that_follows_a_reset_confirms_only_streams_that_were_seen_open_since() {
        let connection = Connection::over_network(Clock::new(ManualTime::default()));
        let canceled = DeliveryTracker::new(connection.clone());
        let open = DeliveryTracker::new(connection.clone());
        canceled.record_written(5);
        open.record_written(2);

        connection.record_reset();
        connection.record_ping_ack(connection.ping().unwrap());
        canceled.record_poll();
        canceled.record_poll();

        connection.mark_resets_applied();
        open.record_poll();
        open.record_poll();
        connection.record_reset();

        assert_eq!((canceled.delivered(), open.delivered()), (Some(0), Some(2)));
    }

    #[test]
    fn an_old_reset_does_not_hide_a_new_one() {
        let time = ManualTime::default();
        let connection = Connection::over_network(Clock::new(time.clone()));
        let tracker = DeliveryTracker::new(connection.clone());
        tracker.record_written(3);
        connection.record_reset();

        *time.0.lock() = CANCEL_TIME;
        connection.record_reset();
        connection.record_ping_ack(connection.ping().unwrap());

        assert_eq!(tracker.delivered(), Some(0));
    }

    #[test]
    fn an_idle_stream_is_confirmed_once_it_has_outlived_a_reset() {
        let time = ManualTime::default();
        let connection = Connection::over_network(Clock::new(time.clone()));
        let tracker = DeliveryTracker::new(connection.clone());

        tracker.record_written(3);
        connection.record_reset();
        connection.record_ping_ack(connection.ping().unwrap());
        assert_eq!(tracker.delivered(), Some(0));

        *time.0.lock() = CANCEL_TIME / 2;
        connection.record_reset();
        assert_eq!(tracker.delivered(), Some(0));

        *time.0.lock() = CANCEL_TIME;
        assert_eq!(tracker.delivered(), Some(3), "a reset that follows the ack does not matter");
    }

    #[test]
    fn pings_are_rate_limited_unless_requested() {
        let (connection, tracker) = connected();
        let clock = Clock::real();
        let begin = clock.now();
        let pings = (0..10_000).filter(|events| {
            tracker.record_written(*events);
            let ping = connection.ping();
            ping.into_iter().for_each(|number| connection.record_ping_ack(number));
            ping.is_some()
        });
        let pings = pings.count() as u128;
        let took = clock.now().since(begin);
        let max = (PING_BURST_ALLOWANCE + took).as_nanos() / PING_INTERVAL.as_nanos() + 2;
        assert!(pings < 10_000 && pings <= max, "{pings} in {took:?}");
        assert!(tracker.request_confirmation(10_000) && connection.ping().is_some());
    }

    #[tokio::test]
    async fn a_rate_limited_ping_is_sent_later_without_further_writes() {
        let (connection, tracker) = connected();
        let mut pinger = Pinger::default();
        let burst = async {
            // More than two bursts of pings: the timeout polls once more when it expires, which allows one extra burst.
            for events in 1..=200 {
                tracker.record_written(events);
                connection.record_ping_ack(std::future::poll_fn(|cx| pinger.poll(&connection, cx)).await);
            }
        };
        Clock::real().timeout(Duration::from_secs(60), burst).await.unwrap();
        assert_eq!(tracker.delivered(), Some(200));
    }

    #[tokio::test]
    async fn waiting_for_a_read_needs_the_ack_of_a_new_ping() {
        let (connection, tracker) = connected();
        tracker.record_written(1);
        assert_eq!(connection.ping(), Some(1));
        let mut read = std::pin::pin!(connection.wait_until_read());
        assert!(read.as_mut().now_or_never().is_none() && connection.ping().is_none(), "a ping is in flight");
        connection.record_ping_ack(1);
        assert!(read.as_mut().now_or_never().is_none(), "that ping was written before the wait began");
        assert_eq!(connection.ping(), Some(2));
        connection.record_ping_ack(2);
        assert!(read.now_or_never().is_some());
        assert!(Connection::default().wait_until_read().now_or_never().is_some());
    }

    #[test]
    fn explicitly_confirmed_events_count_as_delivered() {
        let tracker = DeliveryTracker::new(Connection::with_explicit_confirmation());
        assert_eq!(tracker.delivered(), Some(0));
        tracker.record_written(3);
        assert_eq!(tracker.delivered(), Some(3));
    }

    #[test]
    fn an_in_process_caller_is_never_pinged() {
        let tracker = DeliveryTracker::default();
        tracker.record_written(3);
        assert!(tracker.delivered().is_none() && !tracker.request_confirmation(3));
    }
}
