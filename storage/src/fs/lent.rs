//! Disk space that is free only for a moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the space that its owner has freed and will soon take again. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct LentSpace(Arc<AtomicU64>);

impl LentSpace {
    pub(crate) fn add(&self, bytes: u64) {
        self.0.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
