//! Entries that were read from a file into one buffer, and how much of such a buffer a reader may pin in memory.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::PartsRead;
use super::entry::Entry;
use crate::Error;

/// The size of the first chunk.
pub(super) const MIN_CHUNK_BYTES: u64 = 64 << 10;
/// Returned slices pin at most this many times their own size in memory.
const MAX_PINNED_RATIO: u64 = 2;

/// Consecutive entries read from a file. Their frames and part tables are verified; their parts are not yet.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) segment: u64,
    first: u64,
    pub(crate) bytes: u64,
    /// The total size of the parts that consumers have taken.
    used_bytes: AtomicU64,
    /// The entries, each with the file offset of its frame.
    entries: Vec<(u64, Entry)>,
    path: PathBuf,
}

impl Chunk {
    /// Returns a chunk of the entries from `first` on, which were read from the segment at `path`.
    pub(super) fn new(segment: u64, path: PathBuf, first: u64, entries: Vec<(u64, Entry)>) -> Self {
        debug_assert!(!entries.is_empty(), "a chunk must hold the entry that it was read for");

        let bytes = entries.iter().map(|(_, entry)| entry.parts.as_bytes().len() as u64).sum();
        Self { segment, first, bytes, used_bytes: AtomicU64::new(0), entries, path }
    }

    /// Returns the index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(crate) fn lookup(&self, index: u64) -> Option<&(u64, Entry)> {
        self.entries.get(usize::try_from(index.checked_sub(self.first)?).ok()?)
    }

    /// Returns an entry's timestamp.
    pub(crate) fn time(&self, index: u64) -> Option<u64> {
        self.lookup(index).map(|(_, entry)| entry.time)
    }

    /// Returns an entry after verifying all its parts.
    pub(crate) fn entry(&self, index: u64) -> Option<Result<Entry, Error>> {
        let (offset, entry) = self.lookup(index)?;
        Some(match entry.parts.first_corrupt() {
            None => Ok(entry.clone()),
            Some(part) => Err(self.corruption_error(*offset, index, part)),
        })
    }

    /// Returns parts after verifying them.
    pub(super) fn parts(&self, index: u64, parts: Range<u16>) -> Result<PartsRead, Error> {
        let (offset, entry) = self.lookup(index).ok_or(Error::NotFound { entry: index, part: parts.start })?;

        let mut bytes = Vec::with_capacity(parts.len());
        for part in parts {
            match entry.parts.get_checked(part) {
                Some(intact) => bytes.push(intact),
                None if part < entry.parts.count() => return Err(self.corruption_error(*offset, index, part)),
                None => return Err(Error::NotFound { entry: index, part }),
            }
        }

        self.record_use(bytes.iter().map(Bytes::len).sum());
        copy_if_small(&mut bytes, self.buffer_bytes());
        Ok(PartsRead { time: entry.time, bytes })
    }

    /// Returns about how much memory a slice of it pins.
    pub(crate) fn buffer_bytes(&self) -> u64 {
        self.bytes.max(MIN_CHUNK_BYTES)
    }

    pub(crate) fn record_use(&self, bytes: usize) {
        self.used_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(super) fn is_mostly_used(&self) -> bool {
        self.used_bytes.load(Ordering::Relaxed) * 5 >= self.bytes * 3
    }

    fn corruption_error(&self, offset: u64, entry: u64, part: u16) -> Error {
        let reason = format!("checksum mismatch in part {part} of entry {entry}");
        Error::Corrupt { path: self.path.clone(), offset, reason }
    }
}

/// Copies `parts` into one new buffer if they are a small share of their buffer of `buffer_bytes` bytes. Otherwise
/// their holder would pin that whole buffer in memory while accounting only for the parts.
pub(super) fn copy_if_small(parts: &mut [Bytes], buffer_bytes: u64) {
    if !pins_too_much(parts.iter().map(Bytes::len).sum(), buffer_bytes) {
        return;
    }

    let mut copy = Bytes::from(parts.concat());
    for part in parts {
        *part = copy.split_to(part.len());
    }
}

/// Returns whether slices of this total size are too small a part of their buffer to keep it in memory.
pub(super) fn pins_too_much(bytes: usize, buffer_bytes: u64) -> bool {
    bytes as u64 * MAX_PINNED_RATIO < buffer_bytes
}
