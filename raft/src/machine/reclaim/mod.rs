//! Reclaims disk space. Segments without referenced parts are removed. Sparse segments, in which few parts are
//! referenced, are compacted: those parts are copied, and then the segment is removed.
//!
//! The plan is made when a snapshot is taken. Entries up to that snapshot can only lose references later, never gain
//! them, so the plan stays valid however late it is executed. A body file that has been appended to since then is kept.
//! A copy is durable before its source is removed, so a reader always finds one of the two.

use std::collections::BTreeSet;

use kubemq_runtime::sync::{mpsc, oneshot};
use kubemq_runtime::{OnFailure, chain};
use kubemq_storage::log::{Body, Log, PartSpan, SegmentInfo};
use kubemq_storage::snapshot::Reserve;

use self::span_list::SpanList;
use self::sweep::{Sweep, SweepOptions};
use crate::error::Error;
use crate::machine::Shared;
use crate::state_machine::PartRange;
use crate::walk::Walk;

pub(crate) mod dead_bytes;
pub(crate) mod discard;
pub(crate) mod early;
mod span_list;
mod sweep;
#[cfg(test)]
mod tests;

/// After copying this much, compaction gives way to a snapshot that may be due.
const MAX_COPIED_BYTES_PER_CALL: u64 = 512 << 20;

/// Requests a snapshot now and receives the result.
pub(crate) type SnapshotRequest = oneshot::Sender<Result<(), Error>>;

/// Writes a snapshot and reclaims space. The maintenance task logs a failure, after which the caller can only go on.
pub(crate) async fn reclaim_now(requests: &mpsc::Sender<SnapshotRequest>) {
    let (request, response) = oneshot::channel();
    if requests.send(request).await.is_ok() {
        response.await.ok();
    }
}

/// The segments that can be reclaimed as of one snapshot.
#[derive(Default)]
pub(crate) struct ReclaimPlan {
    /// Segments without referenced parts.
    unreferenced: Vec<SegmentInfo>,
    sparse: Vec<SegmentUsage>,
    /// Sparse segments with more to copy than this round allows. The next plan handles them first.
    unfinished: BTreeSet<u64>,
    /// More segments would be compacted if the disk were low on space.
    has_spared_segments: bool,
    /// Referenced parts that no local file contains.
    missing: MissingParts,
}

/// How much of a plan may be executed now.
#[derive(Clone, Copy)]
pub(crate) struct ReclaimLimit {
    /// The last entry that is purged.
    pub(crate) purged: u64,
    /// The first entry whose bodies a backup has yet to read.
    pub(crate) first_leased: u64,
}

impl ReclaimLimit {
    const fn without_leases(purged: u64) -> Self {
        Self { purged, first_leased: u64::MAX }
    }

    fn allows(self, segment: &SegmentInfo) -> bool {
        let last = segment.last.unwrap_or(0);
        last < self.first_leased && (segment.bodies_only || last <= self.purged)
    }
}

/// Referenced parts that are missing from disk.
#[derive(Clone, Copy, Default)]
struct MissingParts {
    parts: u64,
    /// The entry index and part number of the first missing part.
    first: Option<(u64, u16)>,
}

/// A segment and its referenced parts.
struct SegmentUsage {
    segment: SegmentInfo,
    parts: u64,
    /// The size of a copy of the parts.
    bytes: u64,
    referenced: SpanList,
    /// Not all referenced parts are listed, so the segment is kept after those are copied.
    is_partial: bool,
}

impl ReclaimPlan {
    /// Makes a plan from the parts that the snapshot of entry `upto` references. Later entries are not covered by the
    /// snapshot and are kept.
    ///
    /// # Errors
    ///
    /// Fails if the previous snapshot is needed and cannot be read. Nothing is planned in that case.
    pub(crate) async fn build(shared: &Shared, upto: u64, referenced: Walk<Vec<PartRange>>) -> Result<Self, Error> {
        let log = shared.log.clone();
        let options = SweepOptions {
            upto,
            max_ranges: shared.max_compaction_ranges,
            is_disk_low: log.is_disk_low(),
            preferred: shared.tracker.lock().unfinished_segments.clone(),
        };

        let mark = async move { Self::compute(&log, options, referenced).await };
        let planned = shared.runtime.tasks.spawn_thread("snapshot-mark", OnFailure::Log, mark);
        let plan =
            planned.await.map_err(|_| Error::Stopped("the task that plans log compaction panicked".to_owned()))??;

        let missing = if upto < shared.log.release_mark() { MissingParts::default() } else { plan.missing };
        let previously_missing = {
            let mut tracker = shared.tracker.lock();
            tracker.unfinished_segments.clone_from(&plan.unfinished);
            tracker.is_plan_outdated = false;
            std::mem::replace(&mut tracker.missing_parts, missing.parts)
        };
        if let Some((entry, part)) = missing.first
            && missing.parts > previously_missing
        {
            tracing::error!(
                bodies = missing.parts,
                entry,
                part,
                "bodies of stored messages are missing from this node's files; entry and part identify the first"
            );
        }
        Ok(plan)
    }

    async fn compute(log: &Log, options: SweepOptions, mut referenced: Walk<Vec<PartRange>>) -> Result<Self, Error> {
        let mut sweep = Sweep::new(log.segments(), options);

        while let Some(ranges) = referenced.next().await? {
            match log.locate(ranges.iter().map(PartRange::span).collect()).await {
                Ok(locations) => sweep.add(&ranges, &locations)?,
                // The repair of that file needs a running node and a snapshot, so neither may fail here.
                Err(error) if error.is_corruption() => {
                    tracing::error!(error = %chain(&error), "cannot read a body file; newer segments are not reclaimed until it is repaired");
                    return Ok(sweep.take_plan());
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(sweep.finish(log.segment_bytes()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unreferenced.is_empty() && self.sparse.is_empty()
    }

    /// Returns whether the plan has a segment that ends at or after this entry.
    pub(crate) fn reaches(&self, entry: u64) -> bool {
        let mut segments = self.unreferenced.iter().chain(self.sparse.iter().map(|sparse| &sparse.segment));
        segments.any(|segment| segment.last.unwrap_or(0) >= entry)
    }

    /// Returns whether the plan has been fully executed and a new plan would find more to reclaim.
    pub(crate) fn needs_another_round(&self, log: &Log) -> bool {
        self.is_empty() && (!self.unfinished.is_empty() || (self.has_spared_segments && log.is_disk_low()))
    }

    /// Returns the last reserve that the snapshot with this plan may use.
    pub(crate) fn max_reserve(&self) -> Reserve {
        match (self.unreferenced.is_empty(), self.sparse.is_empty()) {
            (false, _) => Reserve::LastResort,
            (true, false) => Reserve::Compaction,
            (true, true) => Reserve::Normal,
        }
    }

    /// Removes the unreferenced segments up to the limit; the rest stay in the plan. Returns whether there were
    /// any.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub(crate) async fn remove_unreferenced(&mut self, log: &Log, limit: ReclaimLimit) -> Result<bool, Error> {
        let removable: Vec<SegmentInfo> = self.unreferenced.extract_if(.., |segment| limit.allows(segment)).collect();
        if removable.is_empty() {
            return Ok(false);
        }

        log.remove_segments(removable).await?;
        Ok(true)
    }

    /// Compacts some of the sparse segments up to the limit; the rest stay in the plan. Returns whether there
    /// were any.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or on corruption if a referenced part cannot be read. The affected segment is kept, and
    /// the others are still compacted. A segment that failed only because the disk is full stays in the plan.
    pub(crate) async fn compact(&mut self, log: &Log, limit: ReclaimLimit) -> Result<bool, Error> {
        // Copies must not be appended to a file that is itself compacted.
        let newest_body_file = log.segments().into_iter().rfind(|segment| segment.bodies_only);
        if newest_body_file.is_some_and(|newest| self.sparse.iter().any(|it| it.segment.number == newest.number)) {
            log.finish_body_file().await?;
        }

        // Log order keeps messages of similar age in one file, but a full disk may have space only for a small copy.
        if log.is_nearly_full() {
            self.sparse.sort_by_key(|sparse| sparse.bytes);
        }
        let mut bytes = 0;
        let mut ready = Vec::new();
        for sparse in self.sparse.extract_if(.., |sparse| limit.allows(&sparse.segment)) {
            bytes += sparse.bytes;
            ready.push(sparse);
            if bytes >= MAX_COPIED_BYTES_PER_CALL {
                break;
            }
        }

        let mut first_failure = Ok(!ready.is_empty());
        for sparse in ready {
            if let Err(error) = sparse.compact(log).await {
                if error.is_disk_full() {
                    self.sparse.push(sparse);
                }
                first_failure = first_failure.and(Err(error));
            }
        }
        first_failure
    }

    /// Like [`Self::compact`], but frees space for the copies if the disk is full: first the reserve for compaction, and
    /// then a spare segment, which is enough for the copies of any segment.
    ///
    /// # Errors
    ///
    /// The same.
    pub(crate) async fn compact_with_reserves(&mut self, shared: &Shared, limit: ReclaimLimit) -> Result<bool, Error> {
        let Shared { log, snapshots, .. } = shared;
        let lacks_space = |result: &Result<bool, Error>| result.as_ref().is_err_and(Error::is_disk_full);

        let mut compacted = self.compact(log, limit).await;
        if lacks_space(&compacted) {
            snapshots.release(Reserve::Compaction).await?;
            compacted = self.compact(log, limit).await;
        }
        if lacks_space(&compacted) {
            log.release_spare().await?;
            compacted = self.compact(log, limit).await;
        }
        compacted
    }
}

impl SegmentUsage {
    async fn compact(&self, log: &Log) -> Result<(), Error> {
        let Self { segment, referenced, is_partial, .. } = self;
        for batch in referenced.batches() {
            copy(log, segment.number, batch.spans()).await?;
        }
        if !is_partial {
            log.remove_segments(vec![*segment]).await?;
        }

        let runs = referenced.len();
        tracing::debug!(segment = segment.number, runs, bytes = segment.bytes, is_partial, "segment compacted");
        Ok(())
    }
}

/// Copies parts of `segment` into a body file.
async fn copy(log: &Log, segment: u64, spans: Vec<PartSpan>) -> Result<(), Error> {
    // An attempt that ran out of disk space may have copied some already.
    let mut locations = log.locate(spans).await?;
    locations.retain(|location| location.holder.segment() == Some(segment));
    let spans: Vec<PartSpan> = locations.into_iter().map(|location| location.span).collect();

    let reads = log.read_ranges(&spans).await;
    let mut bodies = Vec::new();
    for (PartSpan { entry, parts }, read) in spans.into_iter().zip(reads) {
        let read = read?;
        bodies.extend(parts.zip(read.bytes).map(|(part, bytes)| Body { entry, part, time: read.time, bytes }));
    }
    Ok(log.insert_bodies(bodies).await?)
}
