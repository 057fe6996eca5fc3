//! Tells responses when their connection has written them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;

use parking_lot::Mutex;

/// Counts how many times a connection has flushed all its pending output to the kernel. Clones belong to the same
/// connection, and every request has one in its extensions.
#[derive(Clone, Debug, Default)]
pub(super) struct FlushCounter(Arc<FlushState>);

#[derive(Debug, Default)]
struct FlushState {
    count: AtomicU64,
    /// One waker per waiting response. A connection has only a few.
    waiting: Mutex<Vec<Waker>>,
}

impl FlushCounter {
    pub(super) fn count(&self) -> u64 {
        self.0.count.load(Ordering::Acquire)
    }

    /// Registers a waker for the next flush.
    pub(super) fn wait(&self, waker: &Waker) {
        let mut waiting = self.0.waiting.lock();
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    }

    pub(super) fn add(&self) {
        self.0.count.fetch_add(1, Ordering::AcqRel);
        let waiting = std::mem::take(&mut *self.0.waiting.lock());
        waiting.into_iter().for_each(Waker::wake);
    }
}
