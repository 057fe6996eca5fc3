//! What this node knows about the disk space for sends.
//!
//! The leader decides whether a send fits. A node only repeats a recent rejection, so that clients that keep sending to a
//! full cluster write nothing to its disks. Without [`Feature::Admission`] the leader cannot reject a send, so each node
//! guesses from its own disk and from the health reports.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{Feature, Operation, OperationError, Outcome};
use kubemq_raft::RejectSends;
use kubemq_raft::batch::MAX_BYTES;
use kubemq_runtime::{Clock, Instant};

use super::outbox::{MAX_PENDING_BYTES, MAX_UNCONFIRMED_BYTES};
use super::replica::Replica;

/// How long a node repeats the leader's rejection of a send.
pub const REJECTION_TTL: Duration = Duration::from_secs(1);

/// Whether the cluster supports [`Feature::Admission`]. It is read where the catalog's lock must not be taken.
#[derive(Clone, Default)]
pub(crate) struct LeaderAdmits(Arc<AtomicBool>);

impl LeaderAdmits {
    pub(crate) fn set_level(&self, level: u32) {
        self.0.store(level >= Feature::Admission.level(), Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the function with which this node rejects sends while it leads.
    pub(crate) fn reject_sends(&self) -> RejectSends {
        let admits = self.clone();
        Box::new(move |operations: &[Bytes]| if admits.get() { Operation::reject_sends(operations) } else { None })
    }
}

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

/// Decides whether this node rejects a send for lack of disk space before the leader sees it.
#[derive(Default)]
pub(crate) struct DiskSpace {
    leader_admits: LeaderAdmits,
    /// Follows from the health reports. It is kept here because every send reads it.
    majority_lacks_space: AtomicBool,
}

impl DiskSpace {
    pub(crate) fn new(leader_admits: LeaderAdmits) -> Self {
        Self { leader_admits, majority_lacks_space: AtomicBool::new(false) }
    }

    pub(crate) fn leader_admits(&self) -> bool {
        self.leader_admits.get()
    }

    pub(crate) fn set_majority_lacks_space(&self, lacks_space: bool) {
        self.majority_lacks_space.store(lacks_space, Ordering::Relaxed);
    }
}

impl Replica {
    /// Returns whether this node rejects all sends for lack of disk space, without asking the leader.
    pub(crate) fn rejects_sends(&self) -> bool {
        if self.disk_space().leader_admits() {
            self.outbox().recent_rejection().holds(&self.runtime().clock) || self.raft().is_disk_full()
        } else {
            self.lacks_disk_space()
        }
    }

    /// Returns whether this node's disk is nearly full, or the disks of so many voters that the rest are no majority. Only
    /// the leader knows about the other disks at once.
    pub(crate) fn lacks_disk_space(&self) -> bool {
        let space = self.disk_space();
        if space.leader_admits() {
            self.raft().lacks_space_for_sends()
        } else {
            self.log().is_nearly_full() || space.majority_lacks_space.load(Ordering::Relaxed)
        }
    }

    /// Returns whether messages of this size may be submitted. Where this node has to guess, they count twice: the last
    /// check of the disk may have missed a similar write, or another node may accept one at the same time.
    pub(crate) fn may_submit(&self, bytes: usize) -> bool {
        if self.disk_space().leader_admits() {
            return true;
        }

        let log = self.log();
        let Some(free) = log.free_bytes() else { return true };
        let fits_after = |earlier: usize| free >= (earlier + 2 * bytes) as u64 + log.segment_bytes();

        // The first check keeps the outbox's lock off the usual path.
        fits_after(MAX_PENDING_BYTES + MAX_UNCONFIRMED_BYTES) || fits_after(self.outbox().unconfirmed_bytes())
    }
}
