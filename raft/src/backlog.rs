//! Counts the bytes that were appended to the log and are not on this node's disk yet.
//!
//! They stay in memory until they are. The followers can commit entries without the leader's disk, so a leader with a
//! slower disk than theirs would otherwise accumulate all traffic.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kubemq_runtime::sync::Notify;

/// At this many unwritten bytes, a leader proposes nothing more.
pub const MAX_UNWRITTEN_BYTES: usize = 64 << 20;

/// The bytes that were appended to the log and are not on disk yet. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Backlog(Arc<BacklogInner>);

#[derive(Default)]
struct BacklogInner {
    bytes: AtomicUsize,
    drained: Notify,
}

impl Backlog {
    pub(crate) fn add(&self, bytes: usize) {
        self.0.bytes.fetch_add(bytes, Ordering::SeqCst);
    }

    pub(crate) fn remove(&self, bytes: usize) {
        let before = self.0.bytes.fetch_sub(bytes, Ordering::SeqCst);
        debug_assert!(before >= bytes, "more bytes were written than appended");

        if before >= MAX_UNWRITTEN_BYTES {
            self.0.drained.notify_waiters();
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes() >= MAX_UNWRITTEN_BYTES
    }

    /// Waits until the backlog is below its limit.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            let drained = self.0.drained.notified();
            if !self.is_full() {
                return;
            }
            drained.await;
        }
    }
}
