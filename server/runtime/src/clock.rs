//! Time: how much of it passed, the wall clock, sleeping and deadlines.
//!
//! [`Clock::now`] counts all time that passes, also while the machine sleeps, and nobody can set it. Whoever waits is
//! woken by a timer that stands still in that sleep: late by as much, and never early.

use std::fmt;
use std::future::Future;
use std::ops::{Add, Sub};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustix::time::{ClockId, clock_gettime};

/// A point of the time that passes: nanoseconds since the clock was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// Returns the point `nanos` nanoseconds after the clock was made.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since the clock was made.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to `self`, zero when `earlier` is later.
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

/// A start of the machine, as a clock knows it: it tells how much time passed between two processes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Boot {
    /// What names this start of the machine, and no other.
    pub id: String,
    /// How long after it the clock was made.
    pub age: Duration,
}

/// The time that a deadline passed before the awaited thing happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed;

/// What stands behind a [`Clock`].
pub trait TimeSource: Send + Sync + 'static {
    /// Returns how much time has passed, sleep of the machine included.
    fn now(&self) -> Instant;
    /// Returns the wall-clock time, which may jump.
    fn wall(&self) -> UnixNanos;
    /// Returns a future that ends at `deadline`, or later by what the machine sleeps until then.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()>;
    /// Returns the start of the machine, where it is known.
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
    /// Returns a clock over `source`.
    pub fn new(source: impl TimeSource) -> Self {
        Self(Arc::new(source))
    }

    /// Returns the system's clock.
    #[must_use]
    pub fn real() -> Self {
        Self::new(SystemTime::start())
    }

    /// Returns how much time has passed since the clock was made, sleep of the machine included.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.0.now()
    }

    /// Returns the wall-clock time, which may jump.
    #[must_use]
    pub fn wall(&self) -> UnixNanos {
        self.0.wall()
    }

    /// Returns the start of the machine; nothing where the system does not tell it. Reads a file of the kernel.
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

    /// Awaits `future` for at most `duration`. The future is polled first, so what is ready is never late.
    ///
    /// # Errors
    ///
    /// [`Elapsed`] when the time passed first; the future is dropped then.
    pub fn timeout<F: Future>(&self, duration: Duration, future: F) -> Timeout<'_, F> {
        self.timeout_at(self.now() + duration, future)
    }

    /// Awaits `future` until `deadline` at most. The future is polled first, so what is ready is never late.
    ///
    /// # Errors
    ///
    /// [`Elapsed`] when the deadline passed first; the future is dropped then.
    pub fn timeout_at<F: Future>(&self, deadline: Instant, future: F) -> Timeout<'_, F> {
        Timeout { future, clock: self, deadline, sleep: None }
    }
}

pin_project_lite::pin_project! {
    /// A future with a deadline. It is no `async fn`, which would have room for the future twice and copy it each time.
    #[must_use = "futures do nothing unless they are awaited"]
    pub struct Timeout<'a, F> {
        #[pin]
        future: F,
        clock: &'a Clock,
        deadline: Instant,
        // Made only when the future has to wait: most do not.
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
    /// What the clock of the machine showed when this one was made.
    start: Duration,
}

impl SystemTime {
    fn start() -> Self {
        Self { start: since_boot() }
    }
}

/// Returns how long ago the machine started. What the standard library offers stands still while it sleeps.
fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

impl TimeSource for SystemTime {
    fn now(&self) -> Instant {
        Instant(saturating_nanos(since_boot().saturating_sub(self.start)))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the door to time")]
    fn wall(&self) -> UnixNanos {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        UnixNanos(saturating_nanos(since_epoch))
    }

    #[expect(clippy::disallowed_methods, reason = "this is the door to time")]
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(deadline.since(self.now())))
    }

    fn boot(&self) -> Option<Boot> {
        let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let id = id.trim().to_owned();
        (!id.is_empty()).then_some(Boot { id, age: self.start })
    }
}

fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_ready_is_never_late() {
        let clock = Clock::real();
        let past = clock.now() - Duration::from_secs(1);
        assert_eq!(clock.timeout_at(past, async { 7 }).await, Ok(7));
        assert_eq!(clock.timeout_at(past, std::future::pending::<()>()).await, Err(Elapsed));
    }

    #[test]
    fn two_clocks_of_one_boot_tell_the_time_between_them() {
        let [first, second] = [Clock::real(), Clock::real()];
        let (earlier, later) = (first.boot().unwrap(), second.boot().unwrap());
        assert_eq!(earlier.id, later.id);
        assert!(!earlier.id.is_empty() && later.age >= earlier.age);
        let at = |boot: &Boot, clock: &Clock| boot.age + clock.now().since(Instant::default());
        let (one, other) = (at(&earlier, &first), at(&later, &second));
        assert!(one <= other && other <= at(&earlier, &first), "they count from the same moment");
    }

    #[test]
    fn arithmetic_saturates() {
        let early = Instant::from_nanos(5);
        let late = early + Duration::MAX;
        assert_eq!(late.as_nanos(), u64::MAX);
        assert_eq!(early.since(late), Duration::ZERO);
    }
}
