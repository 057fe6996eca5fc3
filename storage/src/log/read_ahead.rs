//! The read-ahead cache, and the decision when to read ahead.
//!
//! A consumer earns its read-ahead: about as much is read ahead as it has just used of the bytes before. A replay of
//! one channel among many therefore reads nothing but its own events.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::chunk::{Chunk, MIN_CHUNK_BYTES};

/// The read size for sequential access.
pub const SEQUENTIAL_READ_BYTES: u64 = 1 << 20;
/// The max total size of the read-ahead cache.
pub const MAX_READ_AHEAD_BYTES: u64 = 16 << 20;
/// A read continues a cached chunk if it starts within this many entries after it.
const MAX_SEQUENTIAL_GAP: u64 = 64;
/// Max consumers whose reads are tracked.
const MAX_STREAKS: usize = 32;
/// A read continues a streak if it starts within this many bytes after it, not counting a part table.
const MAX_STREAK_GAP_BYTES: u64 = 512;

/// Adjacent bytes of a segment that were read one after another.
struct Streak {
    segment: u64,
    bytes: Range<u64>,
}

impl Streak {
    fn length(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    fn is_continued_by(&self, segment: u64, offset: u64) -> bool {
        let max_gap = MAX_STREAK_GAP_BYTES + self.length().min(SEQUENTIAL_READ_BYTES) / 8;
        self.segment == segment && offset.checked_sub(self.bytes.end).is_some_and(|gap| gap <= max_gap)
    }
}

/// The chunks that were read ahead, and the recent reads that decide on the next one. Both lists are oldest first.
#[derive(Default)]
pub(crate) struct ReadAhead {
    chunks: VecDeque<Arc<Chunk>>,
    streaks: VecDeque<Streak>,
}

impl ReadAhead {
    /// Returns the cached chunk that holds the entry at `index`.
    pub(crate) fn find(&self, index: u64) -> Option<Arc<Chunk>> {
        self.chunks.iter().rev().find(|chunk| chunk.lookup(index).is_some()).cloned()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.bytes).sum()
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&Chunk) -> bool) {
        self.chunks.retain(|chunk| keep(chunk));
    }

    /// Caches a chunk, and evicts the oldest ones beyond the limit.
    pub(super) fn insert(&mut self, chunk: &Arc<Chunk>) {
        self.chunks.push_back(Arc::clone(chunk));

        let mut bytes = self.bytes();
        while bytes > MAX_READ_AHEAD_BYTES && self.chunks.len() > 1 {
            bytes -= self.chunks.pop_front().map_or(0, |chunk| chunk.bytes);
        }
    }

    /// Returns the size of the chunk for a reader of whole entries.
    pub(super) fn budget_for_entries(&self, from: u64) -> u64 {
        if self.chunk_before(from).is_some() { SEQUENTIAL_READ_BYTES } else { MIN_CHUNK_BYTES }
    }

    /// Returns the size of the chunk for a consumer of `entry`, if most of the chunk before it was used.
    pub(super) fn budget_after_chunk(&self, entry: u64) -> Option<u64> {
        let chunk = self.chunk_before(entry)?;
        chunk.is_mostly_used().then(|| (2 * chunk.bytes).clamp(MIN_CHUNK_BYTES, SEQUENTIAL_READ_BYTES))
    }

    /// Records that a consumer reads `bytes`. Returns how many bytes directly before them it has read.
    pub(super) fn extend_streak(&mut self, segment: u64, bytes: Range<u64>) -> u64 {
        let continued = self.streaks.iter().rposition(|streak| streak.is_continued_by(segment, bytes.start));
        let previous = continued.and_then(|position| self.streaks.remove(position));
        let start = previous.as_ref().map_or(bytes.start, |streak| streak.bytes.start);

        if self.streaks.len() >= MAX_STREAKS {
            self.streaks.pop_front();
        }
        self.streaks.push_back(Streak { segment, bytes: start..bytes.end });
        previous.map_or(0, |streak| streak.length())
    }

    fn chunk_before(&self, entry: u64) -> Option<&Arc<Chunk>> {
        let near = self.chunks.iter().filter(|chunk| (chunk.end()..chunk.end() + MAX_SEQUENTIAL_GAP).contains(&entry));
        near.max_by_key(|chunk| chunk.end())
    }
}
