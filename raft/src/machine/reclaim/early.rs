//! Reclaims space while a snapshot is being received, for a disk that cannot hold both the old and the new messages.
//!
//! The snapshot is committed, so a body that it does not reference is consumed, deleted or replaced by a committed
//! copy, whether or not the transfer completes. Only such bodies are removed. The node keeps its vote, its own snapshot
//! and the entries after that, so it counts toward a quorum as before. The log's release mark keeps a restart from
//! taking the removed bodies for corruption.

use std::collections::BTreeSet;

use kubemq_storage::log::{Location, Log};
use kubemq_storage::snapshot::Reserve;

use super::ReclaimLimit;
use super::sweep::{Sweep, SweepOptions};
use crate::error::Error;
use crate::machine::Shared;
use crate::state_machine::PartRange;

/// Returns whether the disk may be too small for the log and as much again.
pub(crate) fn may_lack_space(log: &Log) -> bool {
    let log_bytes: u64 = log.segments().iter().map(|segment| segment.bytes).sum();
    log.free_bytes().is_none_or(|free| free < log_bytes) || log.is_disk_low()
}

/// Frees the bodies that an incoming snapshot does not reference.
pub(crate) struct EarlyReclaim {
    sweep: Sweep,
    /// The last entry of the snapshot.
    upto: u64,
}

impl EarlyReclaim {
    pub(crate) fn new(shared: &Shared, upto: u64) -> Self {
        let max_ranges = shared.max_compaction_ranges;
        let options = SweepOptions { upto, max_ranges, is_disk_low: true, preferred: BTreeSet::new() };
        Self { sweep: Sweep::new(shared.log.segments(), options), upto }
    }

    /// Adds the next ranges that the snapshot references. They must be in log order.
    pub(crate) fn add(&mut self, ranges: &[PartRange], locations: &[Location]) -> Result<(), Error> {
        self.sweep.add(ranges, locations)
    }

    /// Records that all ranges have been added.
    pub(crate) fn end(&mut self) {
        self.sweep.advance_to(u64::MAX);
    }

    /// Reclaims the segments that end before the last added range, if their space may be needed.
    pub(crate) async fn free_space(&mut self, shared: &Shared) -> Result<(), Error> {
        let log = &shared.log;
        // The transfer holds one lease. Any other is for a state that may reference these bodies.
        if shared.tracker.lock().leases.len() > 1 || !may_lack_space(log) {
            return Ok(());
        }
        let mut plan = self.sweep.take_plan();
        if plan.is_empty() {
            return Ok(());
        }

        if log.is_nearly_full() {
            shared.snapshots.release(Reserve::Compaction).await?;
        }
        log.set_release_mark(self.upto.max(log.release_mark())).await?;

        let purged = log.state().purged;
        if let Some(purged) = purged {
            // The purge may not be on disk yet.
            log.purge(purged).await?;
        }
        let limit = ReclaimLimit::without_leases(purged.map_or(0, |purged| purged.index));
        plan.remove_unreferenced(log, limit).await?;
        while plan.compact_with_reserves(shared, limit).await? {}
        Ok(())
    }
}
