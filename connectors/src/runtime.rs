//! Time, randomness and tasks for the engine and the middleware.
//!
//! They are tokio's and the system's, as for the drivers, except in a task that runs [`on`] another [`Runtime`]. That is
//! how the simulation runs bindings.

use std::ops::{Add, Sub};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::Either;
use kubemq_runtime::clock::Elapsed;
use kubemq_runtime::{Clock, OnFailure, Random, Runtime, Task, Tasks, UnixNanos};

tokio::task_local! {
    static SCOPE: Scope;
}

#[derive(Clone)]
struct Scope {
    runtime: Runtime,
    /// Stands for the start of the runtime's clock. Only differences are visible, so its value has no effect.
    origin: Instant,
}

/// Runs `future`, and the bindings that it starts, on `runtime`. This call itself reads the system clock.
pub fn on<F: Future>(runtime: Runtime, future: F) -> impl Future<Output = F::Output> {
    SCOPE.scope(Scope { runtime, origin: Instant::now() }, future)
}

/// A point in monotonic time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(tokio::time::Instant);

impl Instant {
    pub(crate) fn now() -> Self {
        SCOPE
            .try_with(|scope| scope.origin + Duration::from_nanos(scope.runtime.clock.now().as_nanos()))
            .unwrap_or_else(|_| Self(tokio::time::Instant::now()))
    }

    pub(crate) fn elapsed(self) -> Duration {
        Self::now().saturating_duration_since(self)
    }

    pub(crate) fn saturating_duration_since(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.saturating_duration_since(earlier)
    }
}

pub(crate) fn wall() -> UnixNanos {
    SCOPE.try_with(|scope| scope.runtime.clock.wall()).unwrap_or_else(|_| Clock::real().wall())
}

pub(crate) fn random() -> Random {
    SCOPE.try_with(|scope| scope.runtime.random.clone()).unwrap_or_else(|_| Random::from_system())
}

/// The duration counts from this call, not from the first poll.
pub(crate) fn sleep(duration: Duration) -> impl Future<Output = ()> {
    SCOPE
        .try_with(|scope| Either::Left(scope.runtime.clock.sleep(duration)))
        .unwrap_or_else(|_| Either::Right(tokio::time::sleep(duration)))
}

pub(crate) fn sleep_until(deadline: Instant) -> impl Future<Output = ()> {
    SCOPE
        .try_with(|scope| Either::Left(scope.runtime.clock.sleep(deadline - Instant::now())))
        .unwrap_or_else(|_| Either::Right(tokio::time::sleep_until(deadline.0)))
}

/// Awaits `future` for at most `duration`. A ready future never times out.
pub(crate) fn timeout<F: Future>(duration: Duration, future: F) -> impl Future<Output = Result<F::Output, Elapsed>> {
    match SCOPE.try_with(|scope| scope.runtime.clock.clone()) {
        Ok(clock) => Either::Left(Box::pin(async move { clock.timeout(duration, future).await })),
        Err(_) => Either::Right(tokio::time::timeout(duration, future).map(|result| result.map_err(|_| Elapsed))),
    }
}

/// Starts a task on the runtime of the current one. It moves to other threads while the node is busy.
pub(crate) fn spawn(name: &'static str, future: impl Future<Output = ()> + Send + 'static) -> Task<()> {
    let future = future.boxed();

    match SCOPE.try_with(Scope::clone) {
        Ok(scope) => scope.runtime.tasks.spawn_movable(name, OnFailure::Log, SCOPE.scope(scope.clone(), future)),
        Err(_) => Tasks::tokio().spawn_movable(name, OnFailure::Log, future),
    }
}
