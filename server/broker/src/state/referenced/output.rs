//! Collects the merged ranges: removes what several sources reference, and joins neighbors.

use crate::reference::Reference;
use crate::state::snapshot_format::RestoreError;

/// Max number of ranges that one step returns.
const RANGES_PER_STEP: usize = 4096;

/// Neighbors are joined only up to this size, so that the mean size in a range does not hide a large message.
const MAX_JOINED_BYTES: u32 = 256 << 10;

/// Consecutive bodies of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReferencedRange {
    /// The entry.
    pub entry: u64,
    /// The part that contains the first body.
    pub first_part: u16,
    /// Number of parts; never 0.
    pub count: u16,
    /// Their total size in the log. This is approximate, because the messages of a run are assumed to have equal sizes.
    pub bytes: u32,
}

impl ReferencedRange {
    pub(super) fn start(self) -> Reference {
        Reference::new(self.entry, self.first_part)
    }

    /// The part after the last one.
    fn end_part(self) -> u32 {
        u32::from(self.first_part) + u32::from(self.count)
    }

    /// Returns the parts that follow `before`, if there are any.
    fn after(self, before: Self) -> Option<Self> {
        if self.entry != before.entry || u32::from(self.first_part) >= before.end_part() {
            return Some(self);
        }

        let count = self.end_part().checked_sub(before.end_part()).filter(|count| *count > 0)?;
        let bytes = u64::from(self.bytes) * u64::from(count) / u64::from(self.count);
        Some(Self { entry: self.entry, first_part: before.end_part() as u16, count: count as u16, bytes: bytes as u32 })
    }

    /// Returns both ranges as one, if `next` starts where this one ends.
    fn joined(self, next: Self) -> Option<Self> {
        if self.entry != next.entry || self.end_part() != u32::from(next.first_part) {
            return None;
        }

        let bytes = self.bytes.checked_add(next.bytes).filter(|bytes| *bytes <= MAX_JOINED_BYTES)?;
        Some(Self { count: self.count.checked_add(next.count)?, bytes, ..self })
    }
}

/// The ranges of the current step.
#[derive(Debug, Default)]
pub(super) struct Output {
    ranges: Vec<ReferencedRange>,
    /// The start of the range that was pushed last.
    last_start: Reference,
    /// The range that reaches furthest, in this step or an earlier one.
    furthest: Option<ReferencedRange>,
}

impl Output {
    /// Adds a range. Fails if it starts before the previous one, because callers delete what the walk has skipped.
    pub(super) fn push(&mut self, range: ReferencedRange) -> Result<(), RestoreError> {
        if range.start() < self.last_start {
            return Err(RestoreError::Inconsistent("the messages of a channel are not in log order"));
        }
        self.last_start = range.start();

        let Some(range) = self.furthest.map_or(Some(range), |furthest| range.after(furthest)) else { return Ok(()) };
        self.furthest = Some(range);

        if let Some(last) = self.ranges.last_mut()
            && let Some(joined) = last.joined(range)
        {
            *last = joined;
        } else {
            self.ranges.push(range);
        }
        Ok(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.ranges.len() >= RANGES_PER_STEP
    }

    pub(super) fn take(&mut self) -> Vec<ReferencedRange> {
        std::mem::take(&mut self.ranges)
    }
}
