//! What this node knows about the disk space for sends.
//!
//! The leader decides whether a send fits. A node only repeats a recent rejection, so that clients that keep sending to a
//! full cluster write nothing to its disks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_broker::{OperationError, Outcome};
use kubemq_raft::batch::MAX_BYTES;
use kubemq_runtime::{Clock, Instant};

/// How long a node repeats the leader's rejection of a send.
pub const REJECTION_TTL: Duration = Duration::from_secs(1);

/// Until when the leader's last rejection is repeated, in nanoseconds, or 0.
#[derive(Default)]
pub(crate) struct RecentRejection(AtomicU64);

impl RecentRejection {
    /// Records the outcomes of a batch of this size. The rejection of a large message says nothing about small ones.
    pub(crate) fn observe(&self, bytes: usize, outcomes: &[Outcome], now: Instant) {
        if bytes <= MAX_BYTES && outcomes.contains(&Outcome::Rejected(OperationError::NoSpace)) {
            self.0.store((now + REJECTION_TTL).as_nanos(), Ordering::Relaxed);
        }
    }

    pub(crate) fn holds(&self, clock: &Clock) -> bool {
        let until = self.0.load(Ordering::Relaxed);
        if until == 0 {
            return false;
        }

        // Clear it, so that later sends need not read the clock.
        let holds = clock.now().as_nanos() < until;
        if !holds {
            self.0.compare_exchange(until, 0, Ordering::Relaxed, Ordering::Relaxed).ok();
        }
        holds
    }
}
