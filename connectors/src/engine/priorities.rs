//! Tracks whether a local queue may hold a message that must go before the prefetched ones.

use std::time::Duration;

use crate::runtime::Instant;

/// How long requests wait for such a message. Another consumer may have received it.
const FETCH_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Priorities {
    /// The highest priority that may be ready in the queue.
    queued: u8,
    /// The highest priority that has arrived since the last fetch started.
    arrived: u8,
    deadline: Option<Instant>,
}

impl Priorities {
    pub(super) fn record_arrival(&mut self, priority: u8) {
        self.arrived = self.arrived.max(priority);
        self.queued = self.queued.max(priority);
    }

    pub(super) fn begin_fetch(&mut self) {
        self.arrived = 0;
    }

    /// Records the lowest priority that a fetch returned. It has left no higher one in the queue.
    pub(super) fn end_fetch(&mut self, lowest: u8) {
        self.queued = self.arrived.max(lowest);
    }

    /// Returns until when requests wait for a fetch, given the priority of the next prefetched message.
    pub(super) fn wait_until(&mut self, next: Option<u8>) -> Option<Instant> {
        if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            self.queued = 0;
        }

        let is_outranked = next.is_some_and(|next| next < self.queued);
        self.deadline = is_outranked.then(|| self.deadline.unwrap_or_else(|| Instant::now() + FETCH_TIMEOUT));
        self.deadline
    }
}
