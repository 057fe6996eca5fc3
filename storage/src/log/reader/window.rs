//! Buffered reads from one segment.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::Error;
use crate::fs::File;
use crate::log::frame::{FRAME_HEADER_BYTES, FrameHeader, GROUP_HEADER_BYTES, is_group};
use crate::log::read_ahead::SEQUENTIAL_READ_BYTES;
use crate::log::shared::{Segment, Shared};
use crate::log::stats::LogCounters;

/// Up to this size, a read that starts in the buffer copies what is there instead of reading it again.
const MAX_JOINED_BYTES: u64 = 16 << 10;
/// A read is assumed to bring at least this much into the kernel's page cache.
const MIN_CACHED_BYTES: u64 = 16 << 10;

/// A segment's file and the bytes that were read from it last.
pub(super) struct Window<'a> {
    shared: &'a Shared,
    pub(super) segment: Segment,
    file: Arc<dyn File>,
    base: u64,
    bytes: Bytes,
    /// Includes everything that was read.
    touched: Option<Range<u64>>,
}

impl<'a> Window<'a> {
    pub(super) async fn open(shared: &'a Shared, segment: Segment) -> Result<Self, Error> {
        let file = shared.files.open(&segment.file).await?;
        Ok(Self { shared, segment, file, base: 0, bytes: Bytes::new(), touched: None })
    }

    /// Returns the size of the buffer of which the last result is a slice.
    pub(super) fn buffer_bytes(&self) -> u64 {
        self.bytes.len() as u64
    }

    fn has(&self, range: &Range<u64>) -> bool {
        self.base <= range.start && range.end <= self.base + self.buffer_bytes()
    }

    /// Returns the bytes in `range`. If they are not buffered, also reads those up to `ahead_to`.
    pub(super) async fn get(&mut self, range: Range<u64>, ahead_to: u64) -> Result<Bytes, Error> {
        if !self.has(&range) {
            let end = ahead_to.min(self.segment.end).max(range.end);
            match self.fill(range.start..end).await {
                // The bad sector may be in the part that is only read ahead.
                Err(Error::Unreadable { .. }) if end > range.end => self.fill(range.clone()).await?,
                filled => filled?,
            }
        }
        if !self.has(&range) {
            return Err(self.segment.corruption_error(range.start, "short read before the end of the segment"));
        }

        Ok(self.bytes.slice(to_usize(range.start - self.base)..to_usize(range.end - self.base)))
    }

    /// Returns the bytes in the first of `ranges`. A read also covers the next ranges, while each starts at most
    /// `max_gap` bytes after the one before it.
    pub(super) async fn get_first(&mut self, ranges: &[Range<u64>], max_gap: u64) -> Result<Bytes, Error> {
        let Some((first, rest)) = ranges.split_first() else { return Ok(Bytes::new()) };

        let mut ahead_to = first.end;
        if !self.has(first) {
            for next in rest {
                let is_near = (first.start..=ahead_to + max_gap).contains(&next.start);
                if !is_near || next.end - first.start > SEQUENTIAL_READ_BYTES {
                    break;
                }
                ahead_to = ahead_to.max(next.end);
            }
        }
        self.get(first.clone(), ahead_to).await
    }

    /// Returns the unverified header and the position of the frame at `offset`, skipping a group header. Returns `None`
    /// at the end of the written data.
    pub(super) async fn frame_at(
        &mut self,
        mut offset: u64,
        ahead_to: u64,
    ) -> Result<Option<(FrameHeader, Range<u64>)>, Error> {
        if offset >= self.segment.end {
            return Ok(None);
        }
        let mut bytes = self.get(offset..offset + FRAME_HEADER_BYTES as u64, ahead_to).await?;
        if is_group(&bytes) {
            offset += GROUP_HEADER_BYTES as u64;
            bytes = self.get(offset..offset + FRAME_HEADER_BYTES as u64, ahead_to).await?;
        }

        let header = FrameHeader::decode(&bytes).map_err(|reason| self.segment.corruption_error(offset, reason))?;
        let end = offset + (FRAME_HEADER_BYTES + header.length) as u64;
        if end > self.segment.end {
            return Err(self.segment.corruption_error(offset, "a frame extends past the end of its segment"));
        }
        Ok(Some((header, offset..end)))
    }

    async fn fill(&mut self, range: Range<u64>) -> Result<(), Error> {
        let is_joined = range.end - range.start <= MAX_JOINED_BYTES && self.has(&(range.start..range.start + 1));
        let kept = if is_joined { self.bytes.slice(to_usize(range.start - self.base)..) } else { Bytes::new() };

        let start = range.start + kept.len() as u64;
        let read = self.file.read_at(start, to_usize(range.end - start)).await?;
        LogCounters::add(&self.shared.counters.file_reads, 1);

        self.bytes = if is_joined { [kept, read].concat().into() } else { read };
        self.base = range.start;
        let touched = self.touched.get_or_insert(range.clone());
        *touched = touched.start.min(range.start)..touched.end.max(range.end);
        Ok(())
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        if let Some(Range { start, end }) = self.touched {
            self.shared.record_read(self.segment.number, start..end.max(start + MIN_CACHED_BYTES));
        }
    }
}

fn to_usize(length: u64) -> usize {
    usize::try_from(length).unwrap_or(usize::MAX)
}
