//! The tasks that read the log's files. They locate a frame through the sparse index, verify what they read, and read 1
//! MiB ahead for sequential readers.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_runtime::sync::oneshot;

use super::entry::Entry;
use super::frame::{FRAME_HEADER_BYTES, Frame, FrameHeader, GROUP_HEADER_BYTES, Kind, is_group};
use super::position::Span;
use super::scrub::{self, ScrubJob};
use super::shared::{LogIndex, Segment, Shared};
use super::stats::LogCounters;
use super::{PartRead, PartsRead};
use crate::Error;
use crate::fs::File;

/// The read size for random access.
const RANDOM_READ_BYTES: u64 = 64 << 10;
/// The read size for sequential access.
pub const SEQUENTIAL_READ_BYTES: u64 = 1 << 20;
/// The max total size of the read-ahead cache.
pub const MAX_READ_AHEAD_BYTES: u64 = 16 << 20;
/// A returned slice pins at most this many times its own size in memory.
const MAX_PINNED_RATIO: u64 = 4;
/// A read counts as sequential if it starts within this many entries after a cached chunk.
const MAX_SEQUENTIAL_GAP: u64 = 64;

/// A job for the reader tasks.
pub(crate) enum ReadJob {
    /// Read the chunk that starts with this entry.
    Entries { from: u64, reply: oneshot::Sender<Result<Arc<Chunk>, Error>> },
    /// Read a part from a body segment.
    Body { entry: u64, part: u16, reply: oneshot::Sender<Result<PartRead, Error>> },
    /// Verify a range of a sealed segment.
    Scrub(ScrubJob),
}

/// Consecutive entries read from a file. Their frames and part tables are verified; their parts are not yet.
pub(crate) struct Chunk {
    pub(crate) segment: u64,
    first: u64,
    pub(super) bytes: u64,
    /// The entries, each with the file offset of its frame.
    entries: Vec<(u64, Entry)>,
    path: std::path::PathBuf,
}

impl Chunk {
    /// Returns the index after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(super) fn lookup(&self, index: u64) -> Option<&(u64, Entry)> {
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

    /// Returns a part after verifying it.
    pub(crate) fn part(&self, index: u64, part: u16) -> Option<Result<PartRead, Error>> {
        let (offset, entry) = self.lookup(index)?;
        Some(match entry.parts.get_checked(part) {
            Some(bytes) => Ok(PartRead { time: entry.time, bytes: copy_if_small(bytes, self.bytes) }),
            None if part < entry.parts.count() => Err(self.corruption_error(*offset, index, part)),
            None => Err(Error::NotFound { entry: index, part }),
        })
    }

    /// Returns parts after verifying them. They remain slices of the chunk, because a sequential reader soon uses all
    /// of it.
    pub(crate) fn parts(&self, index: u64, parts: Range<u16>) -> Option<Result<PartsRead, Error>> {
        let (offset, entry) = self.lookup(index)?;
        let mut bytes = Vec::with_capacity(parts.len());
        for part in parts {
            match entry.parts.get_checked(part) {
                Some(intact) => bytes.push(intact),
                None if part < entry.parts.count() => return Some(Err(self.corruption_error(*offset, index, part))),
                None => return Some(Err(Error::NotFound { entry: index, part })),
            }
        }
        Some(Ok(PartsRead { time: entry.time, bytes }))
    }

    fn corruption_error(&self, offset: u64, entry: u64, part: u16) -> Error {
        let reason = format!("checksum mismatch in part {part} of entry {entry}");
        Error::Corrupt { path: self.path.clone(), offset, reason }
    }
}

/// Copies `part` if it is a small slice of a buffer of `buffer_bytes` bytes. Otherwise a slow holder would pin the
/// whole buffer in memory while accounting only for the slice.
pub(super) fn copy_if_small(part: Bytes, buffer_bytes: u64) -> Bytes {
    if pins_too_much(part.len(), buffer_bytes) { Bytes::copy_from_slice(&part) } else { part }
}

/// Returns whether slices of this total size are too small a part of their buffer to keep it in memory.
pub(super) fn pins_too_much(bytes: usize, buffer_bytes: u64) -> bool {
    bytes as u64 * MAX_PINNED_RATIO < buffer_bytes
}

impl LogIndex {
    /// Returns the cached chunk that holds the entry at `index`.
    pub(crate) fn find_chunk(&self, index: u64) -> Option<Arc<Chunk>> {
        self.read_ahead.iter().find(|chunk| chunk.first <= index && index < chunk.end()).cloned()
    }

    /// Returns the size of the read-ahead cache.
    pub(crate) fn read_ahead_bytes(&self) -> u64 {
        self.read_ahead.iter().map(|chunk| chunk.bytes).sum()
    }

    /// Caches a chunk, and evicts the oldest ones beyond the limit.
    fn cache_chunk(&mut self, chunk: &Arc<Chunk>) {
        self.read_ahead.push_back(Arc::clone(chunk));
        let mut bytes = self.read_ahead_bytes();
        while bytes > MAX_READ_AHEAD_BYTES && self.read_ahead.len() > 1 {
            bytes -= self.read_ahead.pop_front().map_or(0, |chunk| chunk.bytes);
        }
    }
}

/// Serves reads until the queue is closed.
pub(crate) async fn run(shared: Arc<Shared>, thread: usize) {
    let timer = &shared.read_timers[thread];
    while let Some(job) = shared.reads.pop().await {
        timer.start(shared.clock.now());
        // The requester may have stopped waiting.
        match job {
            ReadJob::Entries { from, reply } => drop(reply.send(read_chunk(&shared, from).await)),
            ReadJob::Body { entry, part, reply } => drop(reply.send(read_body(&shared, entry, part).await)),
            ReadJob::Scrub(ScrubJob { cursor, budget, reply }) => {
                drop(reply.send(scrub::scrub(&shared, cursor, budget).await));
            }
        }
        timer.stop();
    }
}

async fn read_chunk(shared: &Shared, from: u64) -> Result<Arc<Chunk>, Error> {
    let missing = Error::NotFound { entry: from, part: 0 };
    let (generation, spans, segment, budget) = {
        let index = shared.index.lock();
        // Another reader task may have cached it in the meantime.
        if let Some(chunk) = index.find_chunk(from) {
            return Ok(chunk);
        }
        let is_sequential =
            index.read_ahead.iter().any(|chunk| (chunk.end()..chunk.end() + MAX_SEQUENTIAL_GAP).contains(&from));
        let budget = if is_sequential { SEQUENTIAL_READ_BYTES } else { RANDOM_READ_BYTES };
        let spans = index.positions.spans(from, budget);
        let Some(first) = spans.first() else { return Err(missing) };
        let Some(segment) = index.segments.get(&first.segment).cloned() else { return Err(missing) };
        (index.generation, spans, segment, budget)
    };
    let Some(number) = spans.first().map(|span| span.segment) else { return Err(missing) };
    let mut frames = FrameCursor::open(shared, &segment, number).await?;
    let entries = frames.entries(&spans, from, budget).await?;
    if entries.is_empty() {
        return Err(missing);
    }
    let bytes = entries.iter().map(|(_, entry)| entry.parts.as_bytes().len() as u64).sum();
    let chunk = Arc::new(Chunk { segment: number, first: from, bytes, entries, path: segment.file.path.clone() });
    let mut index = shared.index.lock();
    // Do not cache entries that were truncated during the read.
    if index.generation == generation && index.segments.contains_key(&number) {
        index.cache_chunk(&chunk);
    }
    Ok(chunk)
}

async fn read_body(shared: &Shared, entry: u64, part: u16) -> Result<PartRead, Error> {
    let missing = Error::NotFound { entry, part };
    let (range, segment) = {
        let index = shared.index.lock();
        let Some((_, range)) = index.find_body(entry, part) else { return Err(missing) };
        let Some(segment) = index.segments.get(&range.segment).cloned() else { return Err(missing) };
        (range, segment)
    };
    let mut frames = FrameCursor::open(shared, &segment, range.segment).await?;
    let mut offset = range.offset;
    loop {
        let Some((frame, next)) = frames.frame(offset, RANDOM_READ_BYTES).await? else { return Err(missing) };
        let id = frame.header.id;
        if frame.header.kind == Kind::Body && id.index == entry && id.node == u64::from(part) {
            let bytes = copy_if_small(frame.payload, frames.bytes.len() as u64);
            return Ok(PartRead { time: frame.header.time, bytes });
        }
        if frame.header.kind != Kind::Body || id.index != entry {
            return Err(missing);
        }
        offset = next;
    }
}

/// A cursor that steps through the frames of a segment.
struct FrameCursor<'a> {
    shared: &'a Shared,
    segment: &'a Segment,
    number: u64,
    file: Arc<dyn File>,
    base: u64,
    bytes: Bytes,
}

impl<'a> FrameCursor<'a> {
    async fn open(shared: &'a Shared, segment: &'a Segment, number: u64) -> Result<Self, Error> {
        let file = shared.files.open(&segment.file).await?;
        Ok(Self { shared, segment, number, file, base: 0, bytes: Bytes::new() })
    }

    /// Returns about `budget` bytes of the entries in `spans`, starting at `from`, and at least the first.
    async fn entries(&mut self, spans: &[Span], from: u64, budget: u64) -> Result<Vec<(u64, Entry)>, Error> {
        let mut entries: Vec<(u64, Entry)> = Vec::new();
        let Some(first) = spans.first() else { return Ok(entries) };
        let mut taken = 0;
        for span in spans {
            let mut offset = span.offset;
            let mut index = span.from;
            while index < span.to {
                // The requested entry may be at the very end of the span.
                let read_size = if entries.is_empty() {
                    budget.max(RANDOM_READ_BYTES)
                } else {
                    budget.saturating_sub(taken).max(RANDOM_READ_BYTES)
                };
                let is_buffered = offset >= self.base && offset < self.base + self.bytes.len() as u64;
                if !entries.is_empty() && (taken >= budget || !is_buffered) {
                    return Ok(entries);
                }
                let Some((frame, next)) = self.frame(offset, read_size).await? else { return Ok(entries) };
                if let Some(entry) =
                    frame.to_entry().map_err(|error| self.corruption_error(offset, error.to_string()))?
                {
                    if entry.id.index != index {
                        return Ok(entries);
                    }
                    if index >= from {
                        taken += frame.size();
                        entries.push((offset, entry));
                    }
                    index += 1;
                }
                offset = next;
            }
        }
        debug_assert!(first.from <= from, "the first span holds the first entry");
        Ok(entries)
    }

    /// Returns the frame at `offset`, skipping a group header, and the offset of the next frame. Returns `None` at the
    /// end of the written data.
    async fn frame(&mut self, mut offset: u64, read_size: u64) -> Result<Option<(Frame, u64)>, Error> {
        if offset >= self.segment.end {
            return Ok(None);
        }
        let mut bytes = self.get(offset, FRAME_HEADER_BYTES.min(self.remaining(offset)), read_size).await?;
        if is_group(&bytes) {
            offset += GROUP_HEADER_BYTES as u64;
            bytes = self.get(offset, FRAME_HEADER_BYTES.min(self.remaining(offset)), read_size).await?;
        }
        let header = FrameHeader::decode(&bytes).map_err(|reason| self.corruption_error(offset, reason.to_owned()))?;
        let length = FRAME_HEADER_BYTES + header.length;
        if length > self.remaining(offset) {
            return Err(self.corruption_error(offset, "a frame extends past the end of its segment".to_owned()));
        }
        let bytes = self.get(offset, length, read_size).await?;
        let frame = Frame::decode(&bytes).map_err(|reason| self.corruption_error(offset, reason.to_owned()))?;
        Ok(Some((frame, offset + length as u64)))
    }

    fn remaining(&self, offset: u64) -> usize {
        usize::try_from(self.segment.end.saturating_sub(offset)).unwrap_or(usize::MAX)
    }

    /// Returns `length` bytes at `offset`. If they are not buffered, reads about `read_size` bytes.
    async fn get(&mut self, offset: u64, length: usize, read_size: u64) -> Result<Bytes, Error> {
        let buffer_end = self.base + self.bytes.len() as u64;
        if offset < self.base || offset + length as u64 > buffer_end {
            let read_size = usize::try_from(read_size).unwrap_or(usize::MAX).min(self.remaining(offset)).max(length);
            self.bytes = match self.file.read_at(offset, read_size).await {
                // The bad sector may be in the part that is only read ahead.
                Err(Error::Unreadable { .. }) if read_size > length => self.file.read_at(offset, length).await?,
                read => read?,
            };
            self.base = offset;
            LogCounters::add(&self.shared.counters.file_reads, 1);
            self.shared.record_read(self.number, offset..offset + self.bytes.len() as u64);
            if self.bytes.len() < length {
                return Err(self.corruption_error(offset, "short read before the end of the segment".to_owned()));
            }
        }
        let start = usize::try_from(offset - self.base).unwrap_or(0);
        Ok(self.bytes.slice(start..start + length))
    }

    fn corruption_error(&self, offset: u64, reason: String) -> Error {
        Error::Corrupt { path: self.segment.file.path.clone(), offset, reason }
    }
}
