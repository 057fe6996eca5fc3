//! Reads whole entries.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::copy_if_small;
use super::read_ahead::MIN_CHUNK_BYTES;
use super::window::Window;
use crate::Error;
use crate::log::PartsRead;
use crate::log::entry::Entry;
use crate::log::frame::Frame;
use crate::log::position::Span;
use crate::log::shared::Shared;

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

/// Returns a chunk that holds the entry `from`. If none is cached, reads and caches about `budget` bytes from there on.
pub(super) async fn read(shared: &Shared, from: u64, budget: u64) -> Result<Arc<Chunk>, Error> {
    let missing = Error::NotFound { entry: from, part: 0 };
    let (generation, spans, segment) = {
        let index = shared.index.lock();
        // Another reader task may have cached it in the meantime.
        if let Some(chunk) = index.read_ahead.find(from) {
            return Ok(chunk);
        }
        let Some(segment) = index.segment_of(from).cloned() else { return Err(missing) };
        (index.generation, index.positions.spans(from, budget), segment)
    };

    let mut window = Window::open(shared, segment).await?;
    let entries = read_entries(&mut window, &spans, from, budget).await?;
    if entries.is_empty() {
        return Err(missing);
    }
    let chunk = Arc::new(Chunk {
        segment: window.segment.number,
        first: from,
        bytes: entries.iter().map(|(_, entry)| entry.parts.as_bytes().len() as u64).sum(),
        used_bytes: AtomicU64::new(0),
        entries,
        path: window.segment.file.path.clone(),
    });

    let mut index = shared.index.lock();
    // Do not cache entries that were truncated during the read.
    if index.generation == generation && index.segments.contains_key(&chunk.segment) {
        index.read_ahead.insert(&chunk);
    }
    Ok(chunk)
}

/// Returns about `budget` bytes of the entries in `spans`, starting at `from`, and at least the first.
async fn read_entries(
    window: &mut Window<'_>,
    spans: &[Span],
    from: u64,
    budget: u64,
) -> Result<Vec<(u64, Entry)>, Error> {
    let mut entries: Vec<(u64, Entry)> = Vec::new();
    // A read ends where a span does, so that the next chunk reads nothing a second time.
    let ahead_to = spans.last().map_or(0, |last| last.end.unwrap_or(last.offset + budget));

    for span in spans {
        let mut offset = span.offset;
        let mut index = span.from;
        while index < span.to {
            let (frame, entry) = match read_frame(window, offset, ahead_to).await {
                Ok(Some(read)) => read,
                Err(error) if entries.is_empty() => return Err(error),
                // Corruption after the requested entry is reported to the reader that needs that data.
                Ok(None) | Err(_) => return Ok(entries),
            };
            offset = frame.end;

            let Some(entry) = entry else { continue };
            if entry.id.index != index {
                return Ok(entries);
            }
            if index >= from {
                entries.push((frame.start, entry));
            }
            index += 1;
        }
    }
    Ok(entries)
}

/// Returns the position of the frame at `offset`, and its entry if it has one.
async fn read_frame(
    window: &mut Window<'_>,
    offset: u64,
    ahead_to: u64,
) -> Result<Option<(Range<u64>, Option<Entry>)>, Error> {
    let Some((_, position)) = window.frame_at(offset, ahead_to).await? else { return Ok(None) };
    let bytes = window.get(position.clone(), ahead_to).await?;

    let corrupt = |reason: &str| window.segment.corruption_error(position.start, reason);
    let frame = Frame::decode(&bytes).map_err(corrupt)?;
    let entry = frame.to_entry().map_err(|error| corrupt(&error.to_string()))?;
    Ok(Some((position, entry)))
}
