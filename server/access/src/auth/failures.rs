//! Failed authentications. They are counted, logged at a limited rate, and delayed to slow down token guessing.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_runtime::Clock;
use kubemq_runtime::sync::Semaphore;
use kubemq_status::LogLimiter;

/// How long the response to a failed authentication is delayed.
const FAILURE_DELAY: Duration = Duration::from_millis(500);
/// The max number of responses delayed at a time. Further ones are sent immediately, to bound memory.
pub const MAX_DELAYED: usize = 1024;

/// Tracks failed authentications. Clones share state.
#[derive(Clone)]
pub struct AuthFailures(Arc<AuthFailuresInner>);

struct AuthFailuresInner {
    clock: Clock,
    count: AtomicU64,
    delay_permits: Semaphore,
    log: LogLimiter,
}

impl AuthFailures {
    /// Creates a tracker that has seen no failure.
    #[must_use]
    pub fn new(clock: Clock) -> Self {
        let delay_permits = Semaphore::new(MAX_DELAYED);
        Self(Arc::new(AuthFailuresInner { clock, count: AtomicU64::new(0), delay_permits, log: LogLimiter::default() }))
    }

    /// Returns the total number of failures.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.count.load(Ordering::Relaxed)
    }

    /// Records a failure, then waits until the error may be sent to the caller.
    pub async fn add(&self, reason: &str, from: Option<IpAddr>) {
        self.0.count.fetch_add(1, Ordering::Relaxed);
        if let Some(new_failures) = self.0.log.admit(self.0.clock.now(), reason) {
            let from = from.map(|from| from.to_canonical().to_string()).unwrap_or_default();
            tracing::warn!(callers = new_failures, from, reason, "rejected callers that failed to authenticate");
        }
        if let Ok(_permit) = self.0.delay_permits.try_acquire() {
            self.0.clock.sleep(FAILURE_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn failures_are_counted_and_delayed() {
        let clock = Clock::real();
        let failures = AuthFailures::new(clock.clone());
        let begin = clock.now();
        failures.add("no token", None).await;
        assert!(clock.now().since(begin) >= FAILURE_DELAY);
        assert_eq!(failures.count(), 1);
    }

    #[tokio::test]
    async fn failures_beyond_the_limit_are_not_delayed() {
        let clock = Clock::real();
        let failures = AuthFailures::new(clock);
        let held = failures.0.delay_permits.try_acquire_many(u32::try_from(MAX_DELAYED).unwrap()).unwrap();
        assert!(failures.add("no token", None).now_or_never().is_some(), "the response was delayed beyond the limit");
        drop(held);
    }
}
