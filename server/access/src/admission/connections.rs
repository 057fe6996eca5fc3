//! Counts the open connections of a port.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A counter of open connections. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Connections(Arc<AtomicU64>);

impl Connections {
    /// Returns the number of open connections.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts a connection until the result is dropped.
    #[must_use]
    pub fn track(&self) -> OpenConnection {
        self.0.fetch_add(1, Ordering::Relaxed);
        OpenConnection(self.clone())
    }
}

/// One connection that is counted in [`Connections`].
pub struct OpenConnection(Connections);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        let open = self.0.0.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(open > 0, "a connection is counted until it closes");
    }
}
