//! The stream resets on a client's connection, which limit what its ping acknowledgments prove.
//!
//! A client discards the data of a stream that it has canceled, but still acknowledges the pings. The HTTP/2 library
//! does not tell which stream a subscription uses. So an acknowledgment that follows a reset counts for a subscription
//! only once that has outlived the reset: its stream was seen open afterwards, or [`CANCEL_TIME`] has passed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

/// How long the subscription of a canceled stream may take to end.
pub(super) const CANCEL_TIME: Duration = Duration::from_secs(1);

/// The resets of one connection, numbered from 1.
#[derive(Debug, Default)]
pub(super) struct Resets {
    received: AtomicU64,
    /// How many of them the library has applied to their streams.
    applied: AtomicU64,
    /// The last reset after each acknowledgment, oldest first. A new reset removes those older than [`CANCEL_TIME`].
    recent: Mutex<VecDeque<Reset>>,
}

#[derive(Debug)]
struct Reset {
    number: u64,
    at: Instant,
    /// The last ping that the client acknowledged before it.
    acked: u64,
}

impl Reset {
    fn is_recent(&self, now: Instant) -> bool {
        now.since(self.at) < CANCEL_TIME
    }
}

impl Resets {
    /// Records a reset that follows the acknowledgment of the ping `acked`.
    pub(super) fn record(&self, acked: u64, now: Instant) {
        let number = self.received.fetch_add(1, Ordering::Relaxed) + 1;
        let mut recent = self.recent.lock();

        while recent.pop_front_if(|reset| !reset.is_recent(now)).is_some() {}
        recent.pop_back_if(|reset| reset.acked == acked);
        recent.push_back(Reset { number, at: now, acked });
    }

    /// Records that the library has applied every reset so far.
    pub(super) fn mark_applied(&self) {
        self.applied.store(self.received.load(Ordering::Relaxed), Ordering::Release);
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Returns the last ping acknowledged before any reset that may have canceled a stream, given how many resets that
    /// stream is known to have outlived. Returns `None` if there is no such reset.
    pub(super) fn last_trusted_ack(&self, outlived: u64, clock: &Clock) -> Option<u64> {
        let recent = self.recent.lock();

        recent.iter().find(|reset| reset.number > outlived && reset.is_recent(clock.now())).map(|reset| reset.acked)
    }
}
