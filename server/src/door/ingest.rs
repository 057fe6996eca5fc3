//! A budget of bytes for requests on their way in.
//!
//! Whoever is about to gather a message of more than [`FREE`] bytes takes its bytes from here first, in the order in which
//! calls ask, and as long as there are none its connection is not read. A message takes all its bytes at once, so that calls
//! cannot wait for each other. Small messages, and those that have arrived whole, pay nothing: the windows of their
//! connections bound them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kubemq_runtime::sync::{OwnedSemaphorePermit, Semaphore};

/// A message up to this size, in bytes, is never waited for.
pub(crate) const FREE: usize = 64 * 1024;
/// Bytes are counted in units of this, rounded up.
pub(crate) const UNIT: usize = 1024;
/// How long a message that has paid may bring no byte while others wait for the budget.
const STALL: Duration = Duration::from_secs(30);

/// The budget of a node. Clones share it.
#[derive(Clone)]
pub struct Ingest(Arc<Budget>);

struct Budget {
    units: Arc<Semaphore>,
    total: usize,
    waiting: AtomicUsize,
    stall: Duration,
}

impl Ingest {
    /// Returns a budget of `bytes`. A message that is larger takes all of it.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self::with_stall(bytes, STALL)
    }

    pub(crate) fn with_stall(bytes: usize, stall: Duration) -> Self {
        let total = bytes.div_ceil(UNIT).clamp(1, Semaphore::MAX_PERMITS.min(u32::MAX as usize));
        let units = Arc::new(Semaphore::new(total));
        Self(Arc::new(Budget { units, total, waiting: AtomicUsize::new(0), stall }))
    }

    /// Returns the bytes that there are.
    #[must_use]
    pub fn total(&self) -> usize {
        self.0.total * UNIT
    }

    /// Returns the bytes that are taken.
    #[must_use]
    pub fn used(&self) -> usize {
        (self.0.total - self.0.units.available_permits()) * UNIT
    }

    /// Returns how long a message that has paid may bring nothing while others wait.
    pub(crate) fn stall(&self) -> Duration {
        self.0.stall
    }

    /// Returns how many calls wait for bytes.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.0.waiting.load(Ordering::Relaxed)
    }

    /// Takes the bytes of a message, once there are so many.
    pub(crate) async fn take(self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let units = u32::try_from(bytes.div_ceil(UNIT).min(self.0.total)).unwrap_or(u32::MAX);
        let _waiting = WaitingCall::count(&self.0);
        Arc::clone(&self.0.units).acquire_many_owned(units).await.ok()
    }
}

/// One call that waits for bytes.
struct WaitingCall(Arc<Budget>);

impl WaitingCall {
    fn count(budget: &Arc<Budget>) -> Self {
        budget.waiting.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(budget))
    }
}

impl Drop for WaitingCall {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}
