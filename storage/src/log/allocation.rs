//! Accounts for the disk space that the log has allocated and not yet used: the rest of the active segment, and the
//! [spare segments](super::spares).
//!
//! The log's owner appends only entries that fit in that space, so the writer never meets a full disk. Entries may not
//! use the second half of the last allocated segment. That is left for votes, purges and snapshot pointers, without
//! which nothing could be reclaimed.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::jobs::FileJob;
use super::spares::SpareSegment;
use super::{Log, callback};
use crate::Error;

/// What an append takes besides its entries: a group header, a commit index and an idle mark.
const APPEND_OVERHEAD_BYTES: u64 = 256;
/// What an entry takes besides its parts: its frame header, and its share of the footer.
const ENTRY_OVERHEAD_BYTES: u64 = 96;
/// What a segment's header and its hard state take.
const SEGMENT_START_BYTES: u64 = 512;
/// What some hundred votes take.
const VOTES_BYTES: u64 = 32 << 10;

/// What an allocation is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Need {
    /// Entries that take this much space, which are not appended yet.
    Entries(u64),
    /// The writer's next segment, with at least this capacity.
    Segment(u64),
}

/// The allocated space of one segment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SegmentSpace {
    pub(crate) len: u64,
    pub(crate) unused: u64,
}

impl SegmentSpace {
    fn of_spare(spare: &SpareSegment) -> Self {
        Self { len: spare.len, unused: spare.len.saturating_sub(SEGMENT_START_BYTES) }
    }
}

/// The allocated space that the log can still write to.
#[derive(Default)]
pub(crate) struct Allocation {
    pub(crate) active: SegmentSpace,
    /// In the order of their use. None is larger than the one before it.
    pub(crate) spares: VecDeque<SpareSegment>,
    /// The space that the appends in the writer's queue will take.
    unwritten_bytes: u64,
    /// The largest of those appends since the queue was last empty.
    largest_unwritten: u64,
}

impl Allocation {
    pub(crate) fn record_append(&mut self, bytes: u64) {
        self.unwritten_bytes += bytes;
        self.largest_unwritten = self.largest_unwritten.max(bytes);
    }

    pub(crate) fn record_written(&mut self, bytes: u64) {
        self.unwritten_bytes -= bytes;
        if self.unwritten_bytes == 0 {
            self.largest_unwritten = 0;
        }
    }

    pub(crate) const fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes
    }

    /// Makes the next spare the active segment, if it has a capacity of at least `len`.
    pub(crate) fn take_spare(&mut self, len: u64) -> Option<SpareSegment> {
        let spare = self.spares.pop_front_if(|spare| spare.len >= len)?;
        self.active = SegmentSpace::of_spare(&spare);
        Some(spare)
    }

    pub(crate) fn meets(&self, need: Need, segment_bytes: u64) -> bool {
        match need {
            Need::Entries(bytes) => self.has_space_for(bytes, segment_bytes),
            Need::Segment(len) => self.spares.front().is_some_and(|spare| spare.len >= len),
        }
    }

    /// Returns the capacity with which the next spare would meet the need.
    pub(crate) fn required_len(&self, need: Need, segment_bytes: u64) -> u64 {
        match need {
            // A vote or a truncation may start the segment before the entries arrive.
            Need::Entries(bytes) if self.spares.len() > 1 => SEGMENT_START_BYTES + VOTES_BYTES + bytes,
            Need::Entries(bytes) => SEGMENT_START_BYTES + bytes + segment_bytes / 2,
            Need::Segment(len) => len,
        }
    }

    fn has_space_for(&self, bytes: u64, segment_bytes: u64) -> bool {
        let segments = std::iter::once(self.active).chain(self.spares.iter().map(SegmentSpace::of_spare));
        let mut earlier = self.unwritten_bytes;

        for (position, SegmentSpace { len, unused }) in segments.enumerate() {
            let margin = if position == self.spares.len() { len.min(segment_bytes) / 2 } else { 0 };
            if earlier + bytes + margin <= unused {
                return true;
            }

            // An entry is never split, so the end of a segment may stay empty.
            earlier = if earlier <= unused { 0 } else { earlier - unused.saturating_sub(self.largest_unwritten) };
        }
        false
    }
}

impl Log {
    /// Returns the space that one append takes at most, given the encoded size of the parts of each of its entries.
    pub fn append_bytes(entries: impl IntoIterator<Item = usize>) -> u64 {
        let entry_bytes: u64 = entries.into_iter().map(|bytes| bytes as u64 + ENTRY_OVERHEAD_BYTES).sum();
        APPEND_OVERHEAD_BYTES + entry_bytes
    }

    /// Returns whether [appends of this size](Self::append_bytes) fit in the space that is already allocated.
    #[must_use]
    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.0.shared.index.lock().allocation.has_space_for(bytes, self.segment_bytes())
    }

    /// Returns whether the active segment has space left for some hundred votes.
    #[must_use]
    pub fn has_space_for_votes(&self) -> bool {
        self.0.shared.index.lock().allocation.active.unused >= VOTES_BYTES
    }

    /// Waits for the earlier appends, allocates space for [one of this size](Self::append_bytes), and checks the free
    /// disk space.
    ///
    /// # Errors
    ///
    /// Returns [`Error::DiskFull`] if the space cannot be had, or another I/O error.
    pub async fn allocate(&self, bytes: u64) -> Result<(), Error> {
        let (done, written) = callback();
        self.append(Vec::new(), done);
        written.await.unwrap_or(Err(Error::Closed))?;

        self.0.shared.manage_files(|reply| FileJob::Allocate { need: Need::Entries(bytes), reply }).await
    }

    /// Frees the space of the second spare segment, for a compaction whose source then replaces it. Does nothing if there
    /// is no such spare, or if queued appends may count on it.
    ///
    /// # Errors
    ///
    /// Fails if the log is closed.
    pub async fn release_spare(&self) -> Result<(), Error> {
        self.0.shared.manage_files(|reply| FileJob::ReleaseSpare { reply }).await
    }

    /// Returns whether all writes wait, because even the space for votes is used up and the disk is full.
    #[must_use]
    pub fn is_waiting_for_space(&self) -> bool {
        self.0.shared.is_waiting_for_space.load(Ordering::Relaxed)
    }
}
