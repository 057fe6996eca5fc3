//! A bounded pool of connections or sessions, each of which serves one request at a time.

#![cfg_attr(not(feature = "full"), allow(dead_code, reason = "no single kind uses all of this module"))]

use std::time::Duration;

use kubemq_connectors::Failure;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// How many requests use a pool at once, unless it has its own limit.
pub(super) const MAX_IN_USE: usize = 16;

pub(super) struct Pool<T> {
    permits: Semaphore,
    /// With the time of its last use, the most recent one last.
    idle: Mutex<Vec<(T, Instant)>>,
    max_in_use: usize,
    max_idle: Duration,
}

impl<T> Pool<T> {
    /// Creates a pool that does not reuse what has been idle for `max_idle`.
    pub(super) fn new(max_idle: Duration) -> Self {
        Self::with_limit(MAX_IN_USE, max_idle)
    }

    pub(super) fn with_limit(max_in_use: usize, max_idle: Duration) -> Self {
        Self { permits: Semaphore::new(max_in_use), idle: Mutex::default(), max_in_use, max_idle }
    }

    /// Waits for the permit that a request holds while it takes, creates or uses an item.
    pub(super) async fn permit(&self, timeout: Duration) -> Result<SemaphorePermit<'_>, Failure> {
        let permit = tokio::time::timeout(timeout, self.permits.acquire()).await.ok().and_then(Result::ok);
        let seconds = timeout.as_secs();
        let count = self.max_in_use;
        permit.ok_or_else(|| Failure::unavailable(format_args!("all {count} connections were busy for {seconds} s")))
    }

    /// Takes the most recently used item, and drops those that are too old or no longer usable.
    pub(super) fn take(&self, is_usable: impl Fn(&mut T) -> bool) -> Option<T> {
        let mut idle = self.idle.lock();
        idle.retain_mut(|(item, used_at)| used_at.elapsed() < self.max_idle && is_usable(item));
        idle.pop().map(|(item, _)| item)
    }

    /// Takes the most recently used item, however old it is. Returns it with the time of its last use.
    pub(super) fn pop(&self) -> Option<(T, Instant)> {
        self.idle.lock().pop()
    }

    /// Takes the items that are too old or no longer usable, so that the caller can close them.
    pub(super) fn take_expired(&self, is_usable: impl Fn(&T) -> bool) -> Vec<T> {
        let has_expired = |(item, used_at): &mut (T, Instant)| used_at.elapsed() >= self.max_idle || !is_usable(item);
        self.idle.lock().extract_if(.., has_expired).map(|(item, _)| item).collect()
    }

    pub(super) fn put(&self, item: T) {
        self.idle.lock().push((item, Instant::now()));
    }

    /// Drops the idle items. If one is broken, the others probably are too.
    pub(super) fn clear(&self) {
        self.idle.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pool_is_bounded_and_reuses_only_fresh_items() {
        let timeout = Duration::from_secs(1);
        let pool = Pool::new(timeout);
        pool.put("old");
        let permits = futures_util::future::join_all((0..=MAX_IN_USE).map(|_| pool.permit(timeout))).await;
        assert_eq!(permits.iter().flatten().count(), MAX_IN_USE);
        pool.put("fresh");
        pool.put("closed");
        assert_eq!([(); 2].map(|()| pool.take(|item| *item != "closed")), [Some("fresh"), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn expired_items_are_returned_for_closing() {
        let max_idle = Duration::from_secs(1);
        let pool = Pool::new(max_idle);
        pool.put("old");
        tokio::time::advance(max_idle).await;
        pool.put("fresh");
        pool.put("closed");

        assert_eq!(pool.take_expired(|item| *item != "closed"), ["old", "closed"]);
        assert_eq!(pool.pop(), Some(("fresh", Instant::now())));
    }
}
