//! Bounds the memory of requests that were read and are not finished, such as messages that wait for their commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kubemq_runtime::sync::Notify;

/// A connection is not read while its unfinished requests have this size.
pub const MAX_BACKLOG_BYTES: usize = 32 << 20;
/// A connection may have this much, however much the others have.
const GUARANTEED_BYTES: usize = 64 << 10;
/// What each request counts, in addition to its frames.
const REQUEST_OVERHEAD_BYTES: usize = 512;

/// The backlog of all connections of a port.
pub(crate) struct PortBacklog {
    bytes: AtomicUsize,
    max_bytes: usize,
}

impl PortBacklog {
    pub(crate) fn new(max_bytes: usize) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), max_bytes })
    }
}

/// The backlog of one connection.
pub(crate) struct Backlog {
    bytes: AtomicUsize,
    port: Arc<PortBacklog>,
    shrunk: Notify,
}

/// The share of one request. Dropping it ends the request.
pub(crate) struct Charge {
    backlog: Arc<Backlog>,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn new(port: Arc<PortBacklog>) -> Arc<Self> {
        Arc::new(Self { bytes: AtomicUsize::new(0), port, shrunk: Notify::new() })
    }

    /// Adds a request whose frames have this size.
    pub(crate) fn charge(self: &Arc<Self>, frame_bytes: usize) -> Charge {
        let bytes = frame_bytes + REQUEST_OVERHEAD_BYTES;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.port.bytes.fetch_add(bytes, Ordering::Relaxed);

        Charge { backlog: Arc::clone(self), bytes }
    }

    pub(crate) fn has_room(&self) -> bool {
        let own = self.bytes.load(Ordering::Relaxed);

        own < GUARANTEED_BYTES
            || own < MAX_BACKLOG_BYTES && self.port.bytes.load(Ordering::Relaxed) < self.port.max_bytes
    }

    /// Waits until the connection may be read. That depends on no other connection, because its own backlog drains.
    pub(crate) async fn wait_for_room(&self) {
        while !self.has_room() {
            self.shrunk.notified().await;
        }
    }
}

impl Charge {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.backlog.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.backlog.port.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.backlog.shrunk.notify_one();
    }
}
