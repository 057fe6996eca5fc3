//! Makes a plan in one pass over the referenced parts, which arrive in log order. A segment is judged as soon as the
//! pass is beyond its last entry.

use std::collections::{BTreeMap, BTreeSet};

use kubemq_storage::log::{Body, Holder, Location, SegmentInfo};

use super::span_list::SpanList;
use super::{ReclaimPlan, SegmentUsage};
use crate::error::Error;
use crate::state_machine::{PartRange, RestoreError};

/// A segment is always compacted if the copy takes less than this percentage of its size.
const VERY_SPARSE_PERCENT: u64 = 25;
/// Segments below this percentage are compacted if together they free at least one segment. A single one is usually the
/// front of a queue, which consumers are about to empty.
const SPARSE_PERCENT: u64 = 75;
/// Every segment below this percentage is compacted if the disk is low on space.
const LOW_DISK_PERCENT: u64 = 90;

pub(super) struct SweepOptions {
    /// The last entry of the snapshot whose references are swept.
    pub(super) upto: u64,
    /// Max ranges that are listed for copying.
    pub(super) max_ranges: usize,
    pub(super) is_disk_low: bool,
    /// Segments that are known to be sparse. No others are listed until these are judged, because well-used files with
    /// the same entries could take up the whole list in every round.
    pub(super) preferred: BTreeSet<u64>,
}

pub(super) struct Sweep {
    options: SweepOptions,
    /// The segments that are not judged yet, by number.
    pending: BTreeMap<u64, SegmentUsage>,
    /// The last entry and the number of each of them.
    ends: BTreeSet<(u64, u64)>,
    /// The entry that the pass has reached.
    entry: u64,
    listed_ranges: usize,
    plan: ReclaimPlan,
}

impl Sweep {
    pub(super) fn new(segments: Vec<SegmentInfo>, mut options: SweepOptions) -> Self {
        let mut pending = BTreeMap::new();
        let mut ends = BTreeSet::new();
        for segment in with_cumulative_last_index(segments) {
            let last = segment.last.unwrap_or(0);
            if segment.sealed && last <= options.upto {
                let usage =
                    SegmentUsage { segment, parts: 0, bytes: 0, referenced: SpanList::default(), is_partial: false };
                pending.insert(segment.number, usage);
                ends.insert((last, segment.number));
            }
        }

        options.preferred.retain(|number| pending.contains_key(number));
        Self { options, pending, ends, entry: 0, listed_ranges: 0, plan: ReclaimPlan::default() }
    }

    /// Adds the next referenced ranges, given their locations.
    ///
    /// # Errors
    ///
    /// Fails if they are not in log order, which makes the plan worthless.
    pub(super) fn add(&mut self, ranges: &[PartRange], locations: &[Location]) -> Result<(), Error> {
        for location in locations {
            let span = &location.span;
            if span.entry < self.entry {
                return Err(RestoreError("the referenced parts are not in log order".to_owned()).into());
            }
            self.advance_to(span.entry);

            let parts = span.parts.len() as u64;
            let range = ranges[location.position];
            match location.holder {
                Holder::BodyFile(number) => self.record(number, location, location.body_bytes),
                Holder::Log(number) => {
                    let bytes = u64::from(range.bytes) * parts / u64::from(range.count);
                    self.record(number, location, bytes + parts * Body::OVERHEAD_BYTES);
                }
                Holder::None => {
                    self.plan.missing.parts += parts;
                    self.plan.missing.first.get_or_insert((span.entry, span.parts.start));
                }
            }
        }
        Ok(())
    }

    /// Returns the plan for the segments that were judged since the last call.
    pub(super) fn take_plan(&mut self) -> ReclaimPlan {
        debug_assert!(self.listed_ranges <= self.options.max_ranges, "the list of ranges to copy exceeds its limit");
        let mut plan = std::mem::take(&mut self.plan);
        for sparse in &plan.sparse {
            self.listed_ranges -= sparse.referenced.len();
            plan.unfinished.extend(sparse.is_partial.then_some(sparse.segment.number));
        }

        plan.sparse.retain(|sparse| sparse.referenced.len() > 0);
        plan
    }

    /// Returns the plan, after all referenced parts have been added.
    pub(super) fn finish(mut self, segment_bytes: u64) -> ReclaimPlan {
        self.advance_to(u64::MAX);

        let optional = self.plan.sparse.iter().filter(|usage| !usage.is_below(VERY_SPARSE_PERCENT));
        let optional_savings: u64 = optional.map(|usage| usage.segment.bytes - usage.bytes).sum();
        if !self.options.is_disk_low && (1..segment_bytes).contains(&optional_savings) {
            self.plan.sparse.retain(|usage| usage.is_below(VERY_SPARSE_PERCENT));
            self.plan.has_spared_segments = true;
        }
        self.take_plan()
    }

    fn record(&mut self, number: u64, location: &Location, bytes: u64) {
        let Some(usage) = self.pending.get_mut(&number) else { return };
        usage.parts += location.span.parts.len() as u64;
        usage.bytes += bytes;

        let SweepOptions { max_ranges, preferred, .. } = &self.options;
        if self.listed_ranges < *max_ranges && (preferred.is_empty() || preferred.contains(&number)) {
            usage.referenced.push(location.span.clone(), bytes);
            self.listed_ranges += 1;
        } else {
            usage.is_partial = true;
        }
    }

    pub(super) fn advance_to(&mut self, entry: u64) {
        self.entry = entry;

        while self.ends.first().is_some_and(|(last, _)| *last < entry) {
            if let Some(usage) = self.ends.pop_first().and_then(|(_, number)| self.pending.remove(&number)) {
                self.judge(usage);
            }
        }
    }

    fn judge(&mut self, usage: SegmentUsage) {
        debug_assert!(usage.segment.sealed, "the segment that is being written must not be reclaimed");
        self.options.preferred.remove(&usage.segment.number);
        let threshold = if self.options.is_disk_low { LOW_DISK_PERCENT } else { SPARSE_PERCENT };

        if usage.parts == 0 {
            self.plan.unreferenced.push(usage.segment);
        } else if usage.is_below(threshold) {
            self.plan.sparse.push(usage);
        } else {
            self.listed_ranges -= usage.referenced.len();
            self.plan.has_spared_segments |= usage.is_below(LOW_DISK_PERCENT);
        }
    }
}

impl SegmentUsage {
    /// Returns whether a copy would take less than `percent` of the segment's size. A body file with a corrupt footer
    /// always counts as sparse, because its index stays in memory until it is copied.
    const fn is_below(&self, percent: u64) -> bool {
        if self.segment.bodies_only && self.segment.has_corrupt_footer {
            return true;
        }

        // A small body file consists mostly of headers, and so would its copy.
        let is_fully_used = self.segment.bodies_only && self.parts >= self.segment.parts;
        !is_fully_used && self.bytes * 100 < self.segment.bytes * percent
    }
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
