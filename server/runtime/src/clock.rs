//! Monotonic time, the wall clock, sleeps and timeouts.
//!
//! [`Clock::now`] is monotonic, includes time in which the host is suspended, and cannot be set. Timers do not advance
//! during a suspend, so they fire late by that long, but never early.

use std::fmt;
use std::future::Future;
use std::ops::{Add, Sub};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::time::clock_gettime;

use crate::platform;

/// A point in monotonic time: nanoseconds since the clock was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// Returns the instant `nanos` nanoseconds after the clock was created.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the clock was created.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to `self`, or zero if `earlier` is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(duration)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(saturating_nanos(duration)))
    }
}

/// Wall-clock time: nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixNanos(pub u64);

impl Add<Duration> for UnixNanos {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(duration)))
    }
}

/// Relates a clock to the host's current boot, so that the time between two processes can be measured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Boot {
    /// The unique id of this boot.
    pub id: String,
    /// The host's uptime when the clock was created.
    pub uptime: Duration,
}

/// The error returned when a deadline passes before the future completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed;

/// The implementation behind a [`Clock`].
pub trait TimeSource: Send + Sync + 'static {
    /// Returns the monotonic time, which includes time in which the host was suspended.
    fn now(&self) -> Instant;
    /// Returns the wall-clock time, which may jump.
    fn wall(&self) -> UnixNanos;
    /// Returns a future that completes at `deadline`, or later by however long the host is suspended until then.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;
    /// Returns the host's current boot, if known.
    fn boot(&self) -> Option<Boot> {
        None
    }
}

/// The clock of one node.
#[derive(Clone)]
pub struct Clock(Arc<dyn TimeSource>);

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}

impl Clock {
    /// Creates a clock backed by `source`.
    pub fn new(source: impl TimeSource) -> Self {
        Self(Arc::new(source))
    }

    /// Returns the system clock.
    #[must_use]
    pub fn real() -> Self {
        Self::new(SystemTime::start())
    }

    /// Returns the time since the clock was created, including time in which the host was suspended.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.0.now()
    }

    /// Returns the wall-clock time, which may jump.
    #[must_use]
    pub fn wall(&self) -> UnixNanos {
        self.0.wall()
    }

    /// Returns the host's current boot, or `None` if the system does not report it. Reads a file in `/proc`.
    #[must_use]
    pub fn boot(&self) -> Option<Boot> {
        self.0.boot()
    }

    /// Sleeps for `duration`. Cancel safe.
    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now() + duration)
    }

    /// Sleeps until `deadline`. Cancel safe.
    pub fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        self.0.sleep_until(deadline)
    }

    /// Awaits `future` for at most `duration`. The future is polled first, so a ready future never times out.
    ///
    /// # Errors
    ///
    /// Returns [`Elapsed`] and drops the future if the timeout expires first.
    pub fn timeout<F: Future>(&self, duration: Duration, future: F) -> Timeout<'_, F> {
        self.timeout_at(self.now() + duration, future)
    }

    /// Awaits `future` until `deadline`. The future is polled first, so a ready future never times out.
    ///
    /// # Errors
    ///
    /// Returns [`Elapsed`] and drops the future if the deadline passes first.
    pub fn timeout_at<F: Future>(&self, deadline: Instant, future: F) -> Timeout<'_, F> {
        Timeout { future, clock: self, deadline, sleep: None }
    }
}

pin_project_lite::pin_project! {
    /// A future with a deadline. This is not an `async fn`, which would store the inner future twice and copy it on
    /// every call.
    #[must_use = "futures do nothing unless they are awaited"]
    pub struct Timeout<'a, F> {
        #[pin]
        future: F,
        clock: &'a Clock,
        deadline: Instant,
        // Created only if the future has to wait, which most do not.
        sleep: Option<BoxFuture<'static, ()>>,
    }
}

impl<F: Future> Future for Timeout<'_, F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(value) = this.future.poll(cx) {
            return Poll::Ready(Ok(value));
        }
        let sleep = this.sleep.get_or_insert_with(|| this.clock.sleep_until(*this.deadline));
        sleep.as_mut().poll(cx).map(|()| Err(Elapsed))
    }
}

struct SystemTime {
    /// The host's uptime when this clock was created.
    start: Duration,
}

impl SystemTime {
    fn start() -> Self {
        Self { start: since_boot() }
    }
}

/// Returns the host's uptime. The standard library's monotonic clock stops during a suspend.
fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(platform::UPTIME_CLOCK)).unwrap_or_default()
}

impl TimeSource for SystemTime {
    fn now(&self) -> Instant {
        Instant(saturating_nanos(since_boot().saturating_sub(self.start)))
    }

    #[expect(clippy::disallowed_methods, reason = "this module implements the clock interface")]
    fn wall(&self) -> UnixNanos {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        UnixNanos(saturating_nanos(since_epoch))
    }

    #[expect(clippy::disallowed_methods, reason = "this module implements the clock interface")]
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(deadline.since(self.now())))
    }

    fn boot(&self) -> Option<Boot> {
        let id = platform::boot_id()?.trim().to_owned();
        (!id.is_empty()).then_some(Boot { id, uptime: self.start })
    }
}

fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_ready_future_never_times_out() {
        let clock = Clock::real();
        let past = clock.now() - Duration::from_secs(1);
        assert_eq!(clock.timeout_at(past, async { 7 }).await, Ok(7));
        assert_eq!(clock.timeout_at(past, std::future::pending::<()>()).await, Err(Elapsed));
    }

    #[test]
    fn two_clocks_of_the_same_boot_are_comparable() {
        let [first, second] = [Clock::real(), Clock::real()];
        let (earlier, later) = (first.boot().unwrap(), second.boot().unwrap());
        assert_eq!(earlier.id, later.id);
        assert!(!earlier.id.is_empty() && later.uptime >= earlier.uptime);
        let at = |boot: &Boot, clock: &Clock| boot.uptime + clock.now().since(Instant::default());
        let (one, other) = (at(&earlier, &first), at(&later, &second));
        assert!(one <= other && other <= at(&earlier, &first), "both clocks count from the same boot");
    }

    #[test]
    fn arithmetic_saturates() {
        let early = Instant::from_nanos(5);
        let late = early + Duration::MAX;
        assert_eq!(late.as_nanos(), u64::MAX);
        assert_eq!(early.since(late), Duration::ZERO);
    }
}
