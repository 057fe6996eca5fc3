//! The caller's deadline, and how long before it the response must be sent.
//!
//! Callers often set their deadline equal to the time that they ask the node to wait. A response sent at the deadline
//! never arrives, and any auto-acked messages in it are lost. So the node stops waiting a little before the deadline.
//!
//! An empty response tells the caller that nothing came for as long as it asked to wait. If that is not true because of
//! the deadline, the node holds the response back until the deadline has passed, and then reports an error.

use std::time::Duration;

use kubemq_runtime::{Clock, Instant};

/// The time needed to settle messages and send them to the client. A wait ends this long before the client's deadline.
pub(super) const DELIVERY_MARGIN: Duration = Duration::from_millis(250);
/// The safety margin is at most the caller's timeout divided by this number.
const MAX_MARGIN_DIVISOR: u32 = 8;

/// The caller's deadline, if it set one. The default has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deadline(Option<CallTimeout>);

#[derive(Clone, Copy, Debug)]
struct CallTimeout {
    timeout: Duration,
    expires_at: Instant,
}

impl Deadline {
    /// Returns the deadline of a call that starts `now` with the given timeout.
    #[must_use]
    pub fn after(timeout: Duration, now: Instant) -> Self {
        Self(Some(CallTimeout { timeout, expires_at: now + timeout }))
    }

    /// Returns when the deadline expires, or `None` if the caller set none.
    #[must_use]
    pub fn expires_at(self) -> Option<Instant> {
        self.0.map(|given| given.expires_at)
    }

    /// Shortens a wait until `end` so that the response has `margin` left to reach the caller.
    pub(super) fn limit_wait(self, end: Instant, margin: Duration) -> Instant {
        self.0.map_or(end, |given| end.min(given.expires_at - margin.min(given.timeout / MAX_MARGIN_DIVISOR)))
    }

    /// Like [`Deadline::limit_wait`], but with a quarter of the margin: the latest time at which the response may be
    /// sent.
    pub(super) fn latest_response(self, end: Instant, margin: Duration) -> Instant {
        self.0.map_or(end, |given| end.min(given.expires_at - margin.min(given.timeout / MAX_MARGIN_DIVISOR) / 4))
    }

    /// Returns whether at least half of the margin is left at `now`. Half is enough, because a shortened wait may end a
    /// little late.
    pub(super) fn allows(self, now: Instant, margin: Duration) -> bool {
        self.0.is_none_or(|given| now <= given.expires_at - margin.min(given.timeout / MAX_MARGIN_DIVISOR) / 2)
    }

    /// Waits until the deadline has passed, if there is one.
    pub(super) async fn passed(self, clock: &Clock) {
        if let Some(expires_at) = self.expires_at() {
            clock.sleep_until(expires_at).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_before_the_deadline() {
        let at = |millis: u64| Instant::from_nanos(millis * 1_000_000);
        let margin = Duration::from_millis(100);
        let two_seconds = Deadline::after(Duration::from_secs(2), at(1000));
        assert_eq!(two_seconds.limit_wait(at(3000), margin), at(2900));
        assert_eq!(
            two_seconds.limit_wait(at(2000), margin),
            at(2000),
            "a wait that ends well before the deadline is not shortened"
        );
        assert!(two_seconds.allows(at(2950), margin) && !two_seconds.allows(at(2951), margin));
        let short = Deadline::after(Duration::from_millis(80), at(1000));
        assert_eq!(short.limit_wait(at(3000), margin), at(1070), "most of a short timeout is available for waiting");
        assert_eq!(Deadline::default().limit_wait(at(3000), margin), at(3000));
    }
}
