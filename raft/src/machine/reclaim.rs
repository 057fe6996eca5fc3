//! Reclaims disk space. Segments without referenced parts are removed. Sparse segments, in which few parts are
//! referenced, are compacted: those parts are copied, and then the segment is removed.
//!
//! The plan is made when a snapshot is taken. Entries up to that snapshot can only lose references later, never gain
//! them, so the plan stays valid however late it is executed. A body file that has been appended to since then is kept.
//! A copy is durable before its source is removed, so a reader always finds one of the two.

use std::collections::BTreeMap;

use kubemq_runtime::OnFailure;
use kubemq_storage::log::{Body, Log, SegmentInfo};
use kubemq_storage::snapshot::Reserve;

use crate::error::Error;
use crate::machine::Shared;
use crate::state_machine::PartRange;
use crate::walk::Walk;

/// A segment is compacted if less than 1/N of its bytes are referenced.
const SPARSE_RATIO: u64 = 4;
/// Bytes of bodies that are copied per write.
const COPY_BATCH_BYTES: usize = 1 << 20;

/// The segments that can be reclaimed as of one snapshot.
#[derive(Default)]
pub(crate) struct ReclaimPlan {
    /// Segments without referenced parts.
    unreferenced: Vec<SegmentInfo>,
    sparse: Vec<SparseSegment>,
    /// There is more to copy than one round allows. The rest is handled by the next plan.
    has_more: bool,
    /// Referenced parts that no local file contains.
    missing: MissingParts,
}

/// Referenced parts that are missing from disk.
#[derive(Clone, Copy, Default)]
struct MissingParts {
    /// The number of parts. A part that is referenced twice counts twice.
    parts: u64,
    /// The entry index and part number of the first missing part.
    first: Option<(u64, u16)>,
}

impl MissingParts {
    fn add_range(&mut self, referenced: PartRange) {
        self.parts += u64::from(referenced.count);
        let position = (referenced.entry, referenced.first);
        self.first = Some(self.first.map_or(position, |first| first.min(position)));
    }
}

/// How much of one segment is referenced.
#[derive(Clone, Copy, Default)]
struct SegmentUsage {
    bytes: u64,
    /// A range that is reported twice counts twice.
    ranges: usize,
}

/// A sparse segment and its referenced parts.
struct SparseSegment {
    segment: SegmentInfo,
    referenced: Vec<PartRange>,
    /// The max number of ranges to copy in this round.
    max_ranges: usize,
    /// The segment has more referenced ranges than that, so it is kept until all are copied.
    is_partial: bool,
}

impl ReclaimPlan {
    /// Makes a plan from two walks over the parts that the snapshot of entry `upto` references. Later entries are not
    /// covered by the snapshot and are kept.
    ///
    /// # Errors
    ///
    /// Fails if the previous snapshot is needed and cannot be read. Nothing is planned in that case.
    pub(crate) async fn build(
        shared: &Shared,
        upto: u64,
        referenced: [Walk<Vec<PartRange>>; 2],
    ) -> Result<Self, Error> {
        let log = shared.log.clone();
        let max_ranges = shared.max_compaction_ranges;
        let mark = async move { Self::compute(&log, upto, referenced, max_ranges).await };
        let planned = shared.runtime.tasks.spawn_thread("snapshot-mark", OnFailure::Log, mark);
        let plan =
            planned.await.map_err(|_| Error::Stopped("the task that plans log compaction panicked".to_owned()))??;
        let previously_missing = std::mem::replace(&mut shared.tracker.lock().missing_parts, plan.missing.parts);
        if let Some((entry, part)) = plan.missing.first.filter(|_| plan.missing.parts > previously_missing) {
            let bodies = plan.missing.parts;
            tracing::error!(
                bodies,
                entry,
                part,
                "bodies of stored messages are missing from this node's files; entry and part identify the first"
            );
        }
        Ok(plan)
    }

    /// Walks the referenced parts twice: first to total them per segment, then to collect up to `max_ranges` ranges
    /// from the sparse segments.
    async fn compute(
        log: &Log,
        upto: u64,
        referenced: [Walk<Vec<PartRange>>; 2],
        max_ranges: usize,
    ) -> Result<Self, Error> {
        let [mut first_pass, mut second_pass] = referenced;
        let segments = with_cumulative_last_index(log.segments());
        let mut usage_by_segment: BTreeMap<u64, SegmentUsage> = BTreeMap::new();
        let mut missing = MissingParts::default();
        while let Some(ranges) = first_pass.next().await? {
            for (segment, referenced) in split_by_segment(log, ranges) {
                match segment {
                    Some(segment) => {
                        let usage = usage_by_segment.entry(segment).or_default();
                        usage.bytes += u64::from(referenced.bytes);
                        usage.ranges += 1;
                    }
                    None => missing.add_range(referenced),
                }
            }
        }
        let mut plan = Self { missing, ..select_segments(segments, upto, &usage_by_segment, max_ranges) };
        let sparse = &mut plan.sparse;
        let numbers: BTreeMap<u64, usize> =
            sparse.iter().enumerate().map(|(position, sparse)| (sparse.segment.number, position)).collect();
        if !numbers.is_empty() {
            while let Some(ranges) = second_pass.next().await? {
                for (segment, referenced) in split_by_segment(log, ranges) {
                    if let Some(sparse) =
                        segment.and_then(|segment| numbers.get(&segment)).and_then(|position| sparse.get_mut(*position))
                    {
                        sparse.add(referenced);
                    }
                }
            }
        }
        // Copy in log order, so that each file is read sequentially and nothing is read twice.
        sparse.iter_mut().for_each(|sparse| PartRange::sort_and_merge(&mut sparse.referenced));
        plan.has_more |= sparse.iter().any(|sparse| sparse.is_partial);
        Ok(plan)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.unreferenced.is_empty() && self.sparse.is_empty()
    }

    /// Returns whether the plan has been fully executed and a new plan would find more to reclaim.
    pub(crate) fn needs_another_round(&self) -> bool {
        self.has_more && self.is_empty()
    }

    /// Returns the last reserve that the snapshot with this plan may use.
    pub(crate) fn max_reserve(&self) -> Reserve {
        match (self.unreferenced.is_empty(), self.sparse.is_empty()) {
            (false, _) => Reserve::LastResort,
            (true, false) => Reserve::Compaction,
            (true, true) => Reserve::Normal,
        }
    }

    /// Removes the unreferenced segments up to the purge point; the rest stay in the plan. Returns whether there were
    /// any.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub(crate) async fn remove_unreferenced(&mut self, log: &Log, purged: u64) -> Result<bool, Error> {
        let removable: Vec<SegmentInfo> =
            self.unreferenced.extract_if(.., |segment| is_purged(segment, purged)).collect();
        if removable.is_empty() {
            return Ok(false);
        }
        log.remove_segments(removable).await?;
        Ok(true)
    }

    /// Compacts the sparse segments up to the purge point; the rest stay in the plan. Returns whether there were any.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or on corruption if a referenced part cannot be read. The affected segment is kept, and
    /// the others are still compacted. A segment that failed only because the disk is full stays in the plan.
    pub(crate) async fn compact(&mut self, log: &Log, purged: u64) -> Result<bool, Error> {
        let ready: Vec<SparseSegment> =
            self.sparse.extract_if(.., |sparse| is_purged(&sparse.segment, purged)).collect();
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
}

impl SparseSegment {
    fn add(&mut self, referenced: PartRange) {
        if self.referenced.len() < self.max_ranges {
            self.referenced.push(referenced);
        } else {
            self.is_partial = true;
        }
    }

    async fn compact(&self, log: &Log) -> Result<(), Error> {
        let Self { segment, referenced, is_partial, .. } = self;
        copy(log, segment.number, referenced).await?;
        if !is_partial {
            log.remove_segments(vec![*segment]).await?;
        }
        let runs = referenced.len();
        tracing::debug!(segment = segment.number, runs, bytes = segment.bytes, is_partial, "segment compacted");
        Ok(())
    }
}

fn is_purged(segment: &SegmentInfo, purged: u64) -> bool {
    segment.bodies_only || segment.last.unwrap_or(0) <= purged
}

/// Splits ranges at segment boundaries and pairs each with its segment, or with `None` if no local file contains it.
fn split_by_segment(log: &Log, referenced: Vec<PartRange>) -> impl Iterator<Item = (Option<u64>, PartRange)> {
    referenced.into_iter().flat_map(move |run| {
        let mut rest = run;
        std::iter::from_fn(move || {
            if rest.count == 0 {
                return None;
            }
            let (segment, contiguous) = log.locate_parts(rest.entry, rest.first, rest.count);
            let bytes_here = u64::from(rest.bytes) * u64::from(contiguous) / u64::from(rest.count);
            let here = PartRange { count: contiguous, bytes: u32::try_from(bytes_here).unwrap_or(u32::MAX), ..rest };
            rest.first = rest.first.saturating_add(contiguous);
            rest.count -= contiguous;
            rest.bytes -= here.bytes;
            Some((segment, here))
        })
    })
}

/// Copies parts of `segment` into body files.
async fn copy(log: &Log, segment: u64, referenced: &[PartRange]) -> Result<(), Error> {
    let mut bodies = Vec::new();
    let mut bytes = 0;
    for PartRange { entry, first, count, .. } in referenced.iter().copied() {
        for part in first..first.saturating_add(count) {
            // An attempt that ran out of disk space may have copied it already.
            if log.locate_parts(entry, part, 1).0.is_some_and(|holder| holder != segment) {
                continue;
            }
            let read = log.read_part(entry, part).await?;
            bytes += read.bytes.len();
            bodies.push(Body { entry, part, time: read.time, bytes: read.bytes });
            if bytes >= COPY_BATCH_BYTES {
                log.insert_bodies(std::mem::take(&mut bodies)).await?;
                bytes = 0;
            }
        }
    }
    Ok(log.insert_bodies(bodies).await?)
}

/// Returns the segments with each one's last index raised to the end of the log at the time it was sealed. A segment
/// that holds only a vote or a truncation has no entries, but removing it before the earlier segments would leave a gap
/// in the log.
fn with_cumulative_last_index(mut segments: Vec<SegmentInfo>) -> Vec<SegmentInfo> {
    segments.sort_by_key(|segment| segment.number);
    let mut reached = None;
    for segment in segments.iter_mut().filter(|segment| !segment.bodies_only) {
        reached = reached.max(segment.last);
        segment.last = reached;
    }
    segments
}

/// Selects the unreferenced and the sparse segments among the sealed ones up to entry `upto`, based on their usage. At
/// most `max_ranges` ranges are copied in one round.
fn select_segments(
    segments: Vec<SegmentInfo>,
    upto: u64,
    usage_by_segment: &BTreeMap<u64, SegmentUsage>,
    max_ranges: usize,
) -> ReclaimPlan {
    // Do not compact the newest body file, because the copies may be appended to it.
    let newest_body_file = segments.iter().filter(|segment| segment.bodies_only).map(|segment| segment.number).max();
    let covered = |segment: &SegmentInfo| segment.sealed && segment.last.is_none_or(|last| last <= upto);
    let mut plan = ReclaimPlan::default();
    let mut sparse = Vec::new();
    for segment in segments.into_iter().filter(covered) {
        match usage_by_segment.get(&segment.number) {
            None => plan.unreferenced.push(segment),
            Some(usage) if usage.bytes * SPARSE_RATIO < segment.bytes && Some(segment.number) != newest_body_file => {
                sparse.push((usage, segment));
            }
            Some(_) => {}
        }
    }
    // Compact the cheapest segments first. The last one may be copied only partly, which leaves less for the next
    // round.
    sparse.sort_by_key(|(usage, _)| usage.bytes);
    let mut remaining = max_ranges;
    for (usage, segment) in sparse {
        let quota = usage.ranges.min(remaining);
        remaining -= quota;
        if quota > 0 {
            plan.sparse.push(SparseSegment {
                segment,
                referenced: Vec::with_capacity(quota),
                max_ranges: quota,
                is_partial: false,
            });
        } else {
            plan.has_more = true;
        }
    }
    plan
}

#[cfg(test)]
mod tests;
