//! Flow control for one replication stream to a peer.
//!
//! Limits the bytes that the peer has not acknowledged, detects a stream that makes no progress, and reports when
//! everything has been sent and acknowledged.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::{Stream, StreamExt, stream};
use kubemq_runtime::sync::Notify;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

use crate::elections::contact::SentAt;
use crate::network::{PeerFrame, Requests};

/// Limits the unacknowledged bytes of one replication stream.
pub(crate) struct Window {
    max_bytes: usize,
    state: Mutex<WindowState>,
    changed: Notify,
}

#[derive(Default)]
struct WindowState {
    /// The size and send time of each request in flight, oldest first.
    in_flight: VecDeque<(usize, SentAt)>,
    bytes: usize,
    /// Whether any response has arrived.
    has_response: bool,
    /// Whether the last request has been sent.
    input_closed: bool,
    /// When the last response arrived or data last moved, or when a request was sent on an idle stream.
    last_progress: Instant,
}

impl Window {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, state: Mutex::default(), changed: Notify::new() }
    }

    /// Applies flow control to `frames`, each of which is paired with the leader's term.
    pub(crate) fn requests(
        self: &Arc<Self>,
        frames: impl Stream<Item = (u64, PeerFrame)> + Send + Unpin + 'static,
        clock: &Clock,
    ) -> Requests {
        let state = (frames, Arc::clone(self), clock.clone());
        stream::unfold(state, |(mut frames, window, clock)| async move {
            let Some((term, frame)) = frames.next().await else {
                window.state.lock().input_closed = true;
                window.changed.notify_waiters();
                return None;
            };
            window.reserve(frame.bytes(), term, &clock).await;
            Some((frame, (frames, window, clock)))
        })
        .boxed()
    }

    /// Waits until a request of `size` bytes fits in the window. Any request fits if none is in flight.
    async fn reserve(&self, size: usize, term: u64, clock: &Clock) {
        loop {
            let changed = self.changed.notified();
            {
                let mut state = self.state.lock();
                debug_assert!(!state.input_closed, "a request follows the last one of its stream");
                if state.in_flight.is_empty() || state.bytes + size <= self.max_bytes {
                    let at = clock.now();
                    if state.in_flight.is_empty() {
                        state.last_progress = at;
                    }
                    state.in_flight.push_back((size, SentAt { term, at }));
                    state.bytes += size;
                    // Wake the stall detector, which must know that a request is in flight.
                    self.changed.notify_waiters();
                    return;
                }
            }
            changed.await;
        }
    }

    /// Records the response to the oldest request in flight and returns when that request was sent.
    pub(crate) fn acknowledge(&self, clock: &Clock) -> Option<SentAt> {
        let mut state = self.state.lock();
        state.has_response = true;
        state.last_progress = clock.now();
        self.changed.notify_waiters();
        debug_assert!(
            state.in_flight.len() <= 1 || state.bytes <= self.max_bytes,
            "only a single request may exceed the window"
        );
        let (size, sent) = state.in_flight.pop_front()?;
        state.bytes -= size;
        debug_assert!(!state.in_flight.is_empty() || state.bytes == 0, "an idle stream must have its whole window");
        Some(sent)
    }

    /// Records that data is moving.
    pub(crate) fn record_progress(&self, clock: &Clock) {
        self.state.lock().last_progress = clock.now();
    }

    /// Returns whether at least one request was sent and all requests have been acknowledged.
    pub(crate) fn is_fully_acknowledged(&self) -> bool {
        let state = self.state.lock();
        state.has_response && state.in_flight.is_empty()
    }

    /// Completes when no request is in flight and no more will be sent.
    pub(crate) async fn finished(&self) {
        loop {
            let changed = self.changed.notified();
            {
                let state = self.state.lock();
                if state.input_closed && state.in_flight.is_empty() {
                    return;
                }
            }
            changed.await;
        }
    }

    /// Completes when requests have been in flight until the `deadline`, which is given the time of the last progress.
    pub(crate) async fn stalled(&self, deadline: impl Fn(Instant) -> Instant, clock: &Clock) {
        loop {
            let changed = self.changed.notified();
            let last_progress = {
                let state = self.state.lock();
                (!state.in_flight.is_empty()).then_some(state.last_progress)
            };
            let Some(deadline) = last_progress.map(&deadline) else {
                changed.await;
                continue;
            };
            if clock.now() >= deadline {
                return;
            }
            clock.sleep_until(deadline).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use kubemq_runtime::Runtime;

    use super::*;

    #[tokio::test]
    async fn a_slow_peer_is_sent_no_more_than_the_window() {
        let clock = Runtime::real().clock;
        let window = Window::new(100);
        window.reserve(500, 1, &clock).await;
        assert!(
            window.reserve(1, 1, &clock).now_or_never().is_none(),
            "a request larger than the window is sent alone"
        );
        window.acknowledge(&clock);
        window.reserve(60, 1, &clock).await;
        window.reserve(40, 1, &clock).await;
        let third = window.reserve(60, 1, &clock);
        let acknowledge = async { window.acknowledge(&clock) };
        let both = async { tokio::join!(third, acknowledge) };
        clock.timeout(Duration::from_secs(20), both).await.unwrap();
        assert_eq!(window.state.lock().bytes, 100);
    }

    #[tokio::test]
    async fn only_a_stream_with_requests_in_flight_can_stall() {
        let clock = Runtime::real().clock;
        let window = Window::new(100);
        let deadline = |progress: Instant| progress + Duration::from_millis(1);
        assert!(clock.timeout(Duration::from_millis(50), window.stalled(deadline, &clock)).await.is_err());
        window.reserve(1, 1, &clock).await;
        clock.timeout(Duration::from_secs(20), window.stalled(deadline, &clock)).await.unwrap();
        window.acknowledge(&clock);
        assert!(window.stalled(deadline, &clock).now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_stream_is_finished_when_its_last_request_is_acknowledged() {
        let clock = Runtime::real().clock;
        let window = Arc::new(Window::new(100));
        let mut requests = window.requests(stream::iter([(1, PeerFrame::default())]), &clock);
        assert!(!window.is_fully_acknowledged() && window.finished().now_or_never().is_none());
        assert!(requests.next().await.is_some());
        assert!(requests.next().await.is_none());
        assert!(
            !window.is_fully_acknowledged() && window.finished().now_or_never().is_none(),
            "the request is still in flight"
        );
        window.acknowledge(&clock);
        assert!(window.is_fully_acknowledged());
        clock.timeout(Duration::from_secs(20), window.finished()).await.unwrap();
    }
}
