//! Reads what only old releases saved: up to 0.4.0, a backup has its bodies out of log order, and some of them twice.
//!
//! The check of a backup must find each body in bounded memory. So this is an external sort: sorted batches
//! of positions go to the [`Spool`], and are merged at the end.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use kubemq_storage::log::{Body, Holder, Log, PartSpan};

use super::BackupError;
use super::spool::Spool;

/// How many ranges are sorted in memory at a time.
const BATCH_RANGES: usize = 256 * 1024;
/// The size of a range in the spool: its start and its end.
const RANGE_BYTES: usize = 16;
/// How much of each batch is in memory during the merge.
const READ_BYTES: u64 = 256 * RANGE_BYTES as u64;

/// Numbers the parts of all entries in log order.
pub(super) fn position(entry: u64, part: u16) -> u64 {
    entry << 16 | u64::from(part)
}

/// Collects [`position`]s in any order.
#[derive(Default)]
pub(super) struct SeenBodies {
    unsorted: Vec<Range<u64>>,
    batches: Vec<SpooledRanges>,
}

impl SeenBodies {
    pub(super) async fn add(&mut self, position: u64, spool: &mut Spool) -> Result<(), BackupError> {
        let end = position.saturating_add(1);
        match self.unsorted.last_mut() {
            Some(last) if last.end == position => last.end = end,
            _ => self.unsorted.push(position..end),
        }

        if self.unsorted.len() == BATCH_RANGES {
            self.write_batch(spool).await?;
        }
        Ok(())
    }

    pub(super) async fn into_sorted(mut self, spool: &mut Spool) -> Result<SortedBodies, BackupError> {
        self.write_batch(spool).await?;

        // Each batch starts at an empty range before all others.
        let queue = (0..self.batches.len()).map(|index| Reverse((0, index))).collect();
        Ok(SortedBodies { batches: self.batches, queue, covered_until: 0 })
    }

    async fn write_batch(&mut self, spool: &mut Spool) -> Result<(), BackupError> {
        self.unsorted.sort_unstable_by_key(|range| range.start);
        let mut bytes = Vec::with_capacity(self.unsorted.len() * RANGE_BYTES);
        for range in self.unsorted.drain(..) {
            bytes.put_u64_le(range.start);
            bytes.put_u64_le(range.end);
        }

        let unread = spool.append(&bytes).await?;
        self.batches.push(SpooledRanges { unread, buffer: Bytes::new(), current_end: 0 });
        Ok(())
    }
}

/// Sorted ranges in the spool.
struct SpooledRanges {
    unread: Range<u64>,
    buffer: Bytes,
    current_end: u64,
}

impl SpooledRanges {
    /// Moves to the next range and returns its start.
    async fn advance(&mut self, spool: &Spool) -> Result<Option<u64>, BackupError> {
        if self.buffer.is_empty() {
            let end = self.unread.end.min(self.unread.start + READ_BYTES);
            self.buffer = spool.read(self.unread.start..end).await?;
            self.unread.start = end;
        }
        if self.buffer.len() < RANGE_BYTES {
            return Ok(None);
        }

        let start = self.buffer.get_u64_le();
        self.current_end = self.buffer.get_u64_le();
        Ok(Some(start))
    }
}

/// The collected positions, for lookups in ascending order.
pub(super) struct SortedBodies {
    batches: Vec<SpooledRanges>,
    /// The start of each batch's current range, and the batch's index.
    queue: BinaryHeap<Reverse<(u64, usize)>>,
    /// The greatest end of the ranges that have left the queue.
    covered_until: u64,
}

impl SortedBodies {
    /// Returns the first position of `wanted` that was not seen. It must follow the ranges of all earlier calls.
    pub(super) async fn first_missing(
        &mut self,
        wanted: Range<u64>,
        spool: &Spool,
    ) -> Result<Option<u64>, BackupError> {
        while self.covered_until < wanted.end {
            let next = wanted.start.max(self.covered_until);
            let index = match self.queue.peek() {
                Some(Reverse((start, index))) if *start <= next => *index,
                _ => return Ok(Some(next)),
            };
            self.queue.pop();

            let batch = &mut self.batches[index];
            self.covered_until = self.covered_until.max(batch.current_end);
            if let Some(start) = batch.advance(spool).await? {
                self.queue.push(Reverse((start, index)));
            }
        }
        Ok(None)
    }
}

/// Drops the bodies that the log already has.
pub(super) async fn drop_stored(bodies: &mut Vec<Body>, log: &Log) -> Result<(), BackupError> {
    let span = |body: &Body| PartSpan { entry: body.entry, parts: body.part..body.part.saturating_add(1) };
    let mut locations = log.locate(bodies.iter().map(span).collect()).await?.into_iter();

    bodies.retain(|_| locations.next().is_none_or(|location| location.holder == Holder::None));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::MAX_SPOOL_MEMORY_BYTES;
    use crate::backup::tests::scratch;

    #[tokio::test]
    async fn gaps_are_found_among_more_unordered_bodies_than_fit_in_memory() {
        const END: u64 = 600_000;
        const GAPS: [u64; 3] = [0, 300_001, END - 1];
        let mut spool = Spool::new(scratch().await);
        let mut seen = SeenBodies::default();

        // Three interleaved channels, one after another, and the first again.
        for channel in [2, 0, 1, 2] {
            for position in (channel..END).step_by(3).filter(|position| !GAPS.contains(position)) {
                seen.add(position, &mut spool).await.unwrap();
            }
        }
        let mut sorted = seen.into_sorted(&mut spool).await.unwrap();
        assert!(spool.append(&[]).await.unwrap().end > MAX_SPOOL_MEMORY_BYTES as u64);

        let mut missing = Vec::new();
        for start in (0..END).step_by(10) {
            missing.extend(sorted.first_missing(start..start + 10, &spool).await.unwrap());
        }
        assert_eq!(missing, GAPS);
    }
}
