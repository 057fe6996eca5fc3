//! Callers who are refused: counted, told in the log now and then, and answered slowly, so that nobody tries many tokens.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_runtime::sync::Semaphore;
use kubemq_runtime::{Clock, Instant};
use parking_lot::Mutex;

/// How long a caller who is refused waits for his answer.
const SLOWED: Duration = Duration::from_millis(500);
/// How many wait at once; the others are answered at once, for they would take the memory.
const MOST_SLOWED: usize = 1024;
/// The time between two lines about them in the log.
const TOLD_EVERY: Duration = Duration::from_secs(10);

/// Callers who were refused. Clones count the same.
#[derive(Clone)]
pub struct Refusals(Arc<RefusalsInner>);

struct RefusalsInner {
    clock: Clock,
    count: AtomicU64,
    slowed: Semaphore,
    /// When they were told last, and how many there had been.
    told: Mutex<Option<(Instant, u64)>>,
}

impl Refusals {
    pub(crate) fn new(clock: Clock) -> Self {
        let slowed = Semaphore::new(MOST_SLOWED);
        Self(Arc::new(RefusalsInner { clock, count: AtomicU64::new(0), slowed, told: Mutex::default() }))
    }

    /// Returns how many there were.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.0.count.load(Ordering::Relaxed)
    }

    /// Notes a caller who is refused for `reason`, and returns when he may be told.
    pub(crate) async fn add(&self, reason: &str, from: Option<IpAddr>) {
        let count = self.0.count.fetch_add(1, Ordering::Relaxed) + 1;
        if let Some(more) = self.is_to_be_told(count) {
            let from = from.map(|from| from.to_canonical().to_string()).unwrap_or_default();
            tracing::warn!(callers = more, from, reason, "callers were refused: they did not prove who they are");
        }
        if let Ok(_slowed) = self.0.slowed.try_acquire() {
            self.0.clock.sleep(SLOWED).await;
        }
    }

    /// Returns how many are to be told now, if any.
    fn is_to_be_told(&self, count: u64) -> Option<u64> {
        let now = self.0.clock.now();
        let mut told = self.0.told.lock();
        let before = match *told {
            Some((at, _)) if now.since(at) < TOLD_EVERY => return None,
            Some((_, before)) => before,
            None => 0,
        };
        *told = Some((now, count));
        Some(count - before)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn they_are_counted_slowed_and_told_once_in_a_while() {
        let clock = Clock::real();
        let refusals = Refusals::new(clock.clone());
        let begin = clock.now();
        refusals.add("no token", None).await;
        assert!(clock.now().since(begin) >= SLOWED);
        assert_eq!((refusals.count(), refusals.is_to_be_told(2)), (1, None));
        // As after a while.
        *refusals.0.told.lock() = None;
        assert_eq!(refusals.is_to_be_told(7), Some(7));
    }

    #[tokio::test]
    async fn a_flood_of_them_takes_no_memory() {
        let clock = Clock::real();
        let refusals = Refusals::new(clock);
        let held = refusals.0.slowed.try_acquire_many(u32::try_from(MOST_SLOWED).unwrap()).unwrap();
        assert!(refusals.add("no token", None).now_or_never().is_some(), "it waits for its turn");
        drop(held);
    }
}
