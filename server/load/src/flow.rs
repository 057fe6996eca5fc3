//! Decides when the next request may be sent: by a window in a closed loop, and by a schedule in an open loop.
//!
//! A request's latency is measured from its intended send time. In a closed loop, that is when its slot in the window
//! became free. In an open loop, it is fixed by the schedule, so a server stall adds to the latency of every request
//! that it delayed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::task::AtomicWaker;
use kubemq_runtime::{Clock, Instant};

use super::wire::Id;

/// The number of bits of a message number that form the counter. The remaining bits identify the flow.
const COUNTER_BITS: u32 = 40;

/// Paces the requests of one connection.
pub(super) struct Flow {
    clock: Clock,
    /// Distinguishes this flow's messages from those of other flows and earlier runs.
    tag: u64,
    /// Max number of messages in flight.
    window: u64,
    /// Messages per request.
    batch: u64,
    schedule: Option<Schedule>,
    /// Total number of messages to send. The last request is always filled, so it may exceed this.
    limit: u64,
    sent: AtomicU64,
    completed: AtomicU64,
    stopped: AtomicBool,
    ended: AtomicBool,
    waker: AtomicWaker,
}

/// The intended send times of the requests of an open loop.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) start: Instant,
    pub(super) nanos_per_request: f64,
}

impl Schedule {
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a run has far fewer than 2^52 requests or nanoseconds"
    )]
    fn time_of(&self, request: u64) -> Instant {
        Instant::from_nanos(self.start.as_nanos() + (request as f64 * self.nanos_per_request) as u64)
    }
}

impl Flow {
    /// Without a `limit`, the flow runs until it is stopped.
    pub(super) fn new(
        clock: Clock,
        tag: u64,
        window: u64,
        batch: u64,
        schedule: Option<Schedule>,
        limit: Option<u64>,
    ) -> Arc<Self> {
        Arc::new(Self {
            clock,
            tag: tag & (u64::MAX >> COUNTER_BITS),
            window: window.max(batch),
            batch,
            schedule,
            limit: limit.unwrap_or(u64::MAX),
            sent: AtomicU64::new(0),
            completed: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        })
    }

    /// Returns the id of the next request once it may be sent, or `None` after [`Flow::end`]. Between [`Flow::stop`]
    /// and the end it stays pending, which keeps the stream open for responses.
    pub(super) fn poll_next(&self, context: &mut Context<'_>) -> Poll<Option<Id>> {
        if let Some(id) = self.next() {
            return Poll::Ready(Some(id));
        }
        self.waker.register(context.waker());
        // A response or the end may have arrived between the first check and registering the waker.
        match self.next() {
            None if !self.ended.load(Ordering::Relaxed) => Poll::Pending,
            next => Poll::Ready(next),
        }
    }

    fn next(&self) -> Option<Id> {
        let number = self.sent.load(Ordering::Relaxed);
        let in_flight = number - self.completed.load(Ordering::Acquire);
        if in_flight + self.batch > self.window || number >= self.limit || self.is_stopped() {
            return None;
        }
        let now = self.clock.now();
        let intended = self.schedule.map_or(now, |schedule| schedule.time_of(number / self.batch));
        if intended > now {
            return None;
        }
        self.sent.store(number + self.batch, Ordering::Relaxed);
        Some(Id { intended, number: (self.tag << COUNTER_BITS) | number })
    }

    /// Returns whether this flow created `id`.
    pub(super) fn owns(&self, id: Id) -> bool {
        id.number >> COUNTER_BITS == self.tag
    }

    /// Returns the time until the next request is scheduled, or `None` if the window is full.
    pub(super) fn time_to_next(&self) -> Option<Duration> {
        let schedule = self.schedule?;
        let number = self.sent.load(Ordering::Acquire);
        let has_capacity = self.in_flight() + self.batch <= self.window && number < self.limit;
        has_capacity.then(|| schedule.time_of(number / self.batch).since(self.clock.now()))
    }

    /// Counts `messages` as completed. Call [`Flow::wake`] afterward to notify the sender.
    pub(super) fn completed(&self, messages: u64) {
        self.completed.fetch_add(messages, Ordering::Release);
    }

    /// Wakes the sender so that it polls again.
    pub(super) fn wake(&self) {
        self.waker.wake();
    }

    /// Stops sending requests.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
        self.waker.wake();
    }

    /// Closes the request streams. An open stream would keep its connection alive.
    pub(super) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
        self.stop();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    /// Returns the number of messages that were sent and have not completed.
    pub(super) fn in_flight(&self) -> u64 {
        self.sent.load(Ordering::Acquire).saturating_sub(self.completed.load(Ordering::Acquire))
    }

    /// Returns whether every message has completed and no more will be sent.
    pub(super) fn is_drained(&self) -> bool {
        (self.is_stopped() || self.sent.load(Ordering::Acquire) >= self.limit) && self.in_flight() == 0
    }

    /// Returns whether the flow has no message limit, so that only [`Flow::stop`] ends it.
    pub(super) fn is_endless(&self) -> bool {
        self.limit == u64::MAX
    }
}

#[cfg(test)]
mod tests {
    use futures_util::task::noop_waker_ref;

    use super::*;

    fn ready(flow: &Flow) -> Option<Id> {
        match flow.poll_next(&mut Context::from_waker(noop_waker_ref())) {
            Poll::Ready(id) => Some(id.expect("the flow has not ended")),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_window_limits_messages_in_flight() {
        let flow = Flow::new(Clock::real(), 0, 4, 2, None, None);
        assert_eq!(
            [ready(&flow), ready(&flow), ready(&flow)].map(|id| id.map(|id| id.number)),
            [Some(0), Some(2), None]
        );
        flow.completed(2);
        assert_eq!(ready(&flow).map(|id| id.number), Some(4));
        assert_eq!(flow.in_flight(), 4);
        flow.stop();
        flow.completed(4);
        assert!(ready(&flow).is_none() && flow.is_drained());
        flow.end();
        assert!(flow.poll_next(&mut Context::from_waker(noop_waker_ref())) == Poll::Ready(None));
    }

    #[test]
    fn a_flow_with_a_limit_ends_by_itself() {
        let flow = Flow::new(Clock::real(), 0, 8, 2, None, Some(3));
        assert_eq!([ready(&flow), ready(&flow), ready(&flow)].map(|id| id.is_some()), [true, true, false]);
        flow.completed(3);
        assert!(!flow.is_drained(), "the whole last request counts, even beyond the limit");
        flow.completed(1);
        assert!(flow.is_drained() && !flow.is_endless());
    }

    #[test]
    fn a_flow_recognizes_its_own_messages() {
        let flows = [7, 8].map(|tag| Flow::new(Clock::real(), tag, 4, 1, None, None));
        let id = ready(&flows[0]).unwrap();
        assert!(flows[0].owns(id) && !flows[1].owns(id));
    }

    #[test]
    fn a_late_request_keeps_its_scheduled_time() {
        let clock = Clock::real();
        let start = clock.now();
        let flow = Flow::new(clock.clone(), 0, 1, 1, Some(Schedule { start, nanos_per_request: 1.0 }), None);
        assert_eq!(ready(&flow).map(|id| id.intended), Some(start));
        // The full window delays the second request, but its intended time does not change.
        assert!(ready(&flow).is_none());
        flow.completed(1);
        assert_eq!(ready(&flow).map(|id| id.intended), Some(start + Duration::from_nanos(1)));

        let later = Schedule { start: clock.now() + Duration::from_secs(3600), nanos_per_request: 1.0 };
        assert!(ready(&Flow::new(clock, 0, 1, 1, Some(later), None)).is_none());
    }
}
