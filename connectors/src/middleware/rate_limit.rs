//! Limits requests per second and spaces them evenly: the first passes immediately, and each later one a fixed interval
//! after the previous one.
//!
//! `governor` cannot reserve a slot. It counts from when a waiter wakes up, so without a burst the timer's resolution of
//! a millisecond would cap every rate at 1,000 per second.

use std::time::Duration;

use crate::runtime::{self, Instant};
use crate::{Field, Values};

/// The rate limit settings.
pub const FIELDS: &[Field] =
    &[Field::number("rate_per_seconds", 0, i32::MAX as i64, "maximum requests per second; 0 means no limit")
        .aliases(&["rate_per_second"])
        .default("0")];

/// A request that is at most this late for its slot does not delay the later ones. Timers are late by a millisecond or
/// more, which would otherwise lower every rate.
const MAX_LATENESS: Duration = Duration::from_millis(10);

pub(crate) struct RateLimit {
    interval: Duration,
    /// When the next request may start. Requests get the lock in the order of their arrival.
    next: tokio::sync::Mutex<Option<Instant>>,
}

impl RateLimit {
    pub(super) fn new(properties: &Values) -> Self {
        let rate = u32::try_from(properties.number("rate_per_seconds")).unwrap_or(0);
        let interval = if rate == 0 { Duration::ZERO } else { Duration::from_secs(1) / rate };
        Self { interval, next: tokio::sync::Mutex::default() }
    }

    pub(crate) fn is_limited(&self) -> bool {
        !self.interval.is_zero()
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    /// Waits until a request could start at once, without taking its slot. Cancel safe.
    pub(crate) async fn until_free(&self) {
        let next = self.next.lock().await;
        if let Some(slot) = next.filter(|slot| *slot > Instant::now()) {
            runtime::sleep_until(slot).await;
        }
    }

    /// Waits for a request's time slot. A cancelled wait leaves its slot to the next request.
    pub(super) async fn acquire(&self) {
        if !self.is_limited() {
            return;
        }

        // Counting from the arrival keeps the rate exact when the interval is shorter than the timer's resolution.
        let arrival = Instant::now();
        let mut next = self.next.lock().await;
        let slot = next.filter(|next| arrival <= *next + MAX_LATENESS).unwrap_or(arrival);

        if slot > Instant::now() {
            runtime::sleep_until(slot).await;
        }
        *next = Some(slot + self.interval);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cancelled_requests_do_not_delay_later_ones() {
        let limit = RateLimit::new(&Values::check(&[FIELDS], [("rate_per_second", "1")]).unwrap());
        let begin = Instant::now();
        limit.acquire().await;

        for _ in 0..50 {
            assert_eq!(limit.acquire().now_or_never(), None);
        }
        limit.acquire().await;

        assert_eq!(begin.elapsed().as_secs(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_spread_over_the_second() {
        let limit = |rate: &str| RateLimit::new(&Values::check(&[FIELDS], [("rate_per_second", rate)]).unwrap());
        let begin = Instant::now();
        let hundred = limit("100");
        for _ in 0..101 {
            hundred.acquire().await;
        }
        assert!(begin.elapsed() >= Duration::from_secs(1), "{:?}", begin.elapsed());

        let begin = Instant::now();
        let fast = limit("5000");
        futures_util::future::join_all((0..=5000).map(|_| fast.acquire())).await;
        assert!((1000..1010).contains(&begin.elapsed().as_millis()), "{:?}", begin.elapsed());

        let begin = Instant::now();
        let none = limit("0");
        for _ in 0..1000 {
            none.acquire().await;
        }
        assert_eq!(begin.elapsed(), Duration::ZERO);
        assert!(Values::check(&[FIELDS], [("rate_per_seconds", "-100")]).is_err());
    }
}
