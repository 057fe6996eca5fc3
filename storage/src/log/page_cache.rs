//! Limits how much of the log's files stays in the kernel's page cache: the most recently written data, and the most
//! recently read older data.
//!
//! By default the kernel allocates new pages for all file I/O until memory runs out. Other processes then wait for
//! reclaim, and in a container the cache counts as the broker's memory. New pages are also slow to obtain in a virtual
//! machine whose host provides memory on demand. The log therefore tells the kernel which data it is unlikely to read
//! again, so that the kernel reuses the same pages. These are only hints and never affect what a read returns.

use std::collections::VecDeque;
use std::ops::Range;

/// Bytes of older data that stay in the page cache after a read, because other readers may follow the first.
pub const MAX_READ_CACHE_BYTES: u64 = 64 << 20;
/// Bytes that are evicted from the page cache together.
const EVICTION_UNIT_BYTES: u64 = 4 << 20;

/// A byte range in a segment file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct FileRange {
    pub(super) segment: u64,
    pub(super) range: Range<u64>,
}

/// The recently written and recently read file ranges that may stay in the page cache.
#[derive(Debug)]
pub(crate) struct PageCache {
    written: RecentRanges,
    read: RecentRanges,
}

impl PageCache {
    /// Creates a tracker that keeps about `written` bytes of recently written data.
    pub(super) fn new(written: u64) -> Self {
        Self { written: RecentRanges::new(written), read: RecentRanges::new(MAX_READ_CACHE_BYTES) }
    }

    /// Records a write and returns the ranges to evict in exchange.
    pub(super) fn record_write(&mut self, segment: u64, range: Range<u64>) -> Vec<FileRange> {
        self.written.add(segment, range)
    }

    /// Records a read and returns the ranges to evict in exchange.
    pub(super) fn read(&mut self, segment: u64, range: Range<u64>) -> Vec<FileRange> {
        // Recently written data is evicted only by later writes.
        if self.written.contains(segment, range.start) { Vec::new() } else { self.read.add(segment, range) }
    }

    /// Returns the number of tracked bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.written.bytes + self.read.bytes
    }
}

/// The most recently written or read ranges, oldest first.
#[derive(Debug)]
struct RecentRanges {
    max_bytes: u64,
    bytes: u64,
    ranges: VecDeque<FileRange>,
}

impl RecentRanges {
    fn new(max_bytes: u64) -> Self {
        Self { max_bytes, bytes: 0, ranges: VecDeque::new() }
    }

    fn add(&mut self, segment: u64, range: Range<u64>) -> Vec<FileRange> {
        self.bytes += range.end.saturating_sub(range.start);
        match self.ranges.back_mut() {
            Some(last)
                if last.segment == segment
                    && last.range.end == range.start
                    && last.range.end - last.range.start < EVICTION_UNIT_BYTES =>
            {
                last.range.end = range.end;
            }
            _ => self.ranges.push_back(FileRange { segment, range }),
        }
        let mut evicted = Vec::new();
        // Keep the newest range, which is still growing.
        while self.bytes > self.max_bytes && self.ranges.len() > 1 {
            let Some(oldest) = self.ranges.pop_front() else { break };
            self.bytes -= oldest.range.end.saturating_sub(oldest.range.start);
            evicted.push(oldest);
        }
        evicted
    }

    fn contains(&self, segment: u64, at: u64) -> bool {
        self.ranges.iter().any(|cached| cached.segment == segment && cached.range.contains(&at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_oldest_writes_are_evicted_first_and_only_as_needed() {
        let mut cache = PageCache::new(16 * MIB);
        let mut evicted_end = 0;
        for at in 0..1000 {
            for evicted in cache.record_write(1, at * MIB / 4..(at + 1) * MIB / 4) {
                assert_eq!(
                    (evicted.segment, evicted.range.start),
                    (1, evicted_end),
                    "ranges are evicted in order and without gaps"
                );
                evicted_end = evicted.range.end;
            }
            let written = (at + 1) * MIB / 4;
            assert_eq!(cache.bytes(), written - evicted_end);
            assert!(
                cache.bytes() <= 16 * MIB && (evicted_end == 0 || cache.bytes() + EVICTION_UNIT_BYTES >= 16 * MIB),
                "{}",
                cache.bytes()
            );
        }
        assert!(evicted_end > 200 * MIB);
    }

    #[test]
    fn ranges_of_different_files_are_not_merged() {
        let mut cache = PageCache::new(8 * MIB);
        assert!(cache.record_write(1, 60 * MIB..63 * MIB).is_empty());
        assert!(cache.record_write(2, 0..4 * MIB).is_empty());
        assert_eq!(cache.record_write(2, 4 * MIB..7 * MIB), [FileRange { segment: 1, range: 60 * MIB..63 * MIB }]);
        // A range that exceeds the whole limit stays until the next write.
        let evicted = cache.record_write(3, 0..100 * MIB);
        assert_eq!(evicted.iter().map(|evicted| evicted.segment).collect::<Vec<_>>(), [2, 2]);
        assert_eq!(cache.record_write(4, 0..1), [FileRange { segment: 3, range: 0..100 * MIB }]);
    }

    #[test]
    fn reading_old_data_does_not_evict_recent_writes() {
        let mut cache = PageCache::new(16 * MIB);
        assert!(cache.record_write(9, 0..4 * MIB).is_empty());
        let mut evicted = Vec::new();
        for at in 0..200 {
            evicted.extend(cache.read(1, at * MIB..(at + 1) * MIB));
            assert!(
                cache.read(9, at % 4 * MIB..(at % 4 + 1) * MIB).is_empty(),
                "recent writes are evicted only by later writes"
            );
        }
        assert_eq!(cache.bytes(), 4 * MIB + MAX_READ_CACHE_BYTES);
        assert!(
            evicted.iter().all(|evicted| evicted.segment == 1) && evicted.last().unwrap().range.end == 136 * MIB,
            "{evicted:?}"
        );
    }
}
