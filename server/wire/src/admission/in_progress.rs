//! Counts calls in progress, so that shutdown can wait for them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kubemq_runtime::sync::Notify;

/// A count of calls in progress.
#[derive(Default)]
pub(crate) struct InProgress(Arc<Count>);

#[derive(Default)]
struct Count {
    calls: AtomicUsize,
    idle: Notify,
}

impl InProgress {
    /// Counts a call as in progress until the guard is dropped.
    pub(crate) fn enter(&self) -> CallGuard {
        self.0.calls.fetch_add(1, Ordering::AcqRel);
        CallGuard(Arc::clone(&self.0))
    }

    /// Waits until no call is in progress.
    pub(crate) async fn idle(&self) {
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
pub(crate) struct CallGuard(Arc<Count>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        if self.0.calls.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.0.idle.notify_waiters();
        }
    }
}
