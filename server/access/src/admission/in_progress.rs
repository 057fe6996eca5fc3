//! Counts calls in progress, so that shutdown can wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kubemq_runtime::sync::Notify;

/// A count of calls in progress.
#[derive(Default)]
pub struct InProgress(Arc<Count>);

#[derive(Default)]
struct Count {
    calls: AtomicUsize,
    idle: Notify,
}

impl InProgress {
    /// Counts a call as in progress until the guard is dropped.
    #[inline]
    #[must_use]
    pub fn enter(&self) -> CallGuard {
        self.0.calls.fetch_add(1, Ordering::AcqRel);
        CallGuard(Arc::clone(&self.0))
    }

    /// Waits until no call is in progress.
    pub async fn idle(&self) {
        loop {
            let mut notified = std::pin::pin!(self.0.idle.notified());
            notified.as_mut().enable();
            if self.0.calls.load(Ordering::Acquire) == 0 {
                return;
            }
            notified.await;
        }
    }
}

/// A guard for one call in progress.
pub struct CallGuard(Arc<Count>);

impl Drop for CallGuard {
    #[inline]
    fn drop(&mut self) {
        let calls = self.0.calls.fetch_sub(1, Ordering::AcqRel);
        debug_assert!(calls > 0, "a call is counted until its guard is dropped");
        if calls == 1 {
            self.0.idle.notify_waiters();
        }
    }
}
