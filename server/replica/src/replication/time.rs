//! Cluster time, and its conversion to the time that clients see.

use std::time::Duration;

use kubemq_broker::Documents;
use kubemq_raft::{ClockOffset, Node as Raft};
use kubemq_runtime::UnixNanos;
use kubemq_runtime::sync::{SyncArc, watch};

use crate::wall_clock::{WallClock, past_wall_time};

/// The cluster's clock.
#[derive(Clone)]
pub struct ClusterClock(SyncArc<ClockParts>);

pub(super) struct ClockParts {
    pub(super) raft: Raft,
    pub(super) documents: watch::Receiver<Documents>,
}

impl ClusterClock {
    pub(super) fn new(parts: ClockParts) -> Self {
        Self(SyncArc::new(parts))
    }

    /// Returns cluster time, in which TTLs, delays and retention are measured. Clients see it shifted by an
    /// [offset](Self::offset).
    #[must_use]
    #[inline]
    pub fn now(&self) -> UnixNanos {
        UnixNanos(self.0.raft.time().now())
    }

    /// Returns the present offset from cluster time to the time that clients see. For the past, use [`Self::wall_clock`].
    #[must_use]
    #[inline]
    pub fn offset(&self) -> ClockOffset {
        self.0.raft.time().offset()
    }

    /// Returns the conversion of past and future cluster times, as of the entries that this node has applied.
    #[must_use]
    pub fn wall_clock(&self) -> WallClock {
        WallClock::new(self.0.documents.borrow().clock().clone(), self.offset())
    }

    /// Converts the time of one entry that this node has applied to the time that clients see.
    #[must_use]
    #[inline]
    pub fn past_wall_time(&self, time: u64) -> u64 {
        past_wall_time(self.0.documents.borrow().clock(), self.offset(), time)
    }

    /// Returns the time that clients see, in nanoseconds since the Unix epoch.
    #[must_use]
    #[inline]
    pub fn wall_time(&self) -> u64 {
        self.offset().to_wall_time(self.now().0)
    }

    /// Scales a timeout between nodes by the lease, which grows on a slow network.
    #[must_use]
    pub fn stretch(&self, timeout: Duration) -> Duration {
        self.0.raft.stretch(timeout)
    }
}
