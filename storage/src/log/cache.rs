//! The entries that are in memory, and the reading of their parts.
//!
//! The [`Tail`] holds the newest entries. They are readable before they are written, and pinned until they are synced
//! and applied. An older entry is in memory if it was read ahead.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::chunk::{Chunk, copy_if_small, pins_too_much};
use super::entry::{Entry, Parts};
use super::shared::LogIndex;
use super::{Log, PartRead, PartsRead};

/// The memory overhead per entry.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// Consecutive entries, ending with the last entry of the log.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    entries: VecDeque<Entry>,
    bytes: u64,
    /// Entries before this index are applied.
    applied_before: u64,
}

impl Tail {
    /// Returns the index of the oldest cached entry.
    pub(crate) fn first(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.id.index)
    }

    /// Returns the entry at `index` if it is cached.
    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        let position = index.checked_sub(self.first()?)?;
        self.entries.get(usize::try_from(position).ok()?)
    }

    /// Appends an entry.
    pub(crate) fn push(&mut self, entry: Entry) {
        self.bytes += weight(&entry);
        self.entries.push_back(entry);
    }

    /// Drops the entries from `index` on.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        while self.entries.back().is_some_and(|entry| entry.id.index >= index) {
            self.bytes -= self.entries.pop_back().map_or(0, |entry| weight(&entry));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Records that the entries before `index` are applied.
    pub(crate) fn applied_before(&mut self, index: u64) {
        self.applied_before = self.applied_before.max(index);
    }

    /// Evicts the oldest entries until the rest fit in `budget`. Entries that are not both applied and synced are never
    /// evicted.
    pub(crate) fn evict(&mut self, synced_before: u64, budget: u64) {
        let evictable_before = synced_before.min(self.applied_before);
        while self.bytes > budget && self.entries.front().is_some_and(|entry| entry.id.index < evictable_before) {
            self.bytes -= self.entries.pop_front().map_or(0, |entry| weight(&entry));
        }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn weight(entry: &Entry) -> u64 {
    entry.parts.as_bytes().len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// An entry that is in memory. It stays there for as long as this value or one of its parts exists, so the holder of
/// the parts must copy them if [`CachedEntry::is_pinned_by_too_little`].
#[derive(Debug)]
pub struct CachedEntry {
    /// The entry's timestamp.
    pub time: u64,
    parts: Parts,
    /// Set if the parts were read from a file, and so are not verified yet.
    chunk: Option<Arc<Chunk>>,
}

impl CachedEntry {
    /// Returns a part without copying it, or `None` if it is missing or corrupt.
    #[must_use]
    pub fn part(&self, part: u16) -> Option<Bytes> {
        match &self.chunk {
            None => self.parts.get(part),
            Some(chunk) => self.parts.get_checked(part).inspect(|bytes| chunk.record_use(bytes.len())),
        }
    }

    /// Returns whether parts of this total size would keep much more memory alive than their holder accounts for.
    #[must_use]
    pub fn is_pinned_by_too_little(&self, bytes: usize) -> bool {
        pins_too_much(bytes, self.buffer_bytes())
    }

    pub(super) fn parts(&self, parts: Range<u16>) -> Option<PartsRead> {
        let mut bytes = Vec::with_capacity(parts.len());
        for part in parts {
            bytes.push(self.part(part)?);
        }

        copy_if_small(&mut bytes, self.buffer_bytes());
        Some(PartsRead { time: self.time, bytes })
    }

    /// Returns the size of the buffer that the parts are slices of.
    fn buffer_bytes(&self) -> u64 {
        self.chunk.as_ref().map_or(self.parts.as_bytes().len() as u64, |chunk| chunk.buffer_bytes())
    }
}

impl LogIndex {
    pub(super) fn tail_entry(&self, entry: u64) -> Option<CachedEntry> {
        self.tail.get(entry).map(|entry| CachedEntry { time: entry.time, parts: entry.parts.clone(), chunk: None })
    }
}

impl Log {
    /// Returns an entry if it is in memory and no body file can take precedence over a part of it.
    #[must_use]
    pub fn cached_entry(&self, entry: u64) -> Option<CachedEntry> {
        let chunk = {
            let index = self.0.shared.index.lock();
            if index.body_files.may_have(entry) {
                return None;
            }
            if let Some(cached) = index.tail_entry(entry) {
                return Some(cached);
            }
            index.read_ahead.find(entry)?
        };

        let (_, entry) = chunk.lookup(entry)?;
        Some(CachedEntry { time: entry.time, parts: entry.parts.clone(), chunk: Some(chunk) })
    }

    /// Returns a part of an entry if it is in memory.
    #[must_use]
    pub fn cached_part(&self, entry: u64, part: u16) -> Option<PartRead> {
        let cached = self.cached_entry(entry)?;
        let mut bytes = cached.part(part)?;

        copy_if_small(std::slice::from_mut(&mut bytes), cached.buffer_bytes());
        Some(PartRead { time: cached.time, bytes })
    }

    /// Returns parts of an entry if they are in memory. They pin at most twice their size.
    pub(super) fn cached_parts(&self, entry: u64, parts: Range<u16>) -> Option<PartsRead> {
        self.cached_entry(entry)?.parts(parts)
    }
}
