//! Reads for consumers: parts of entries, their locations, and lookups by timestamp.

use bytes::Bytes;

use super::jobs::{Caches, ReadJob};
use super::{Location, Log, PartRead, PartSpan};
use crate::Error;

/// Consecutive parts read from one entry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartsRead {
    /// The entry's timestamp.
    pub time: u64,
    /// Their bytes, in order.
    pub bytes: Vec<Bytes>,
}

/// The sampled entries on either side of a timestamp, which are known without reading a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TimeBracket {
    /// The last sampled entry before the timestamp.
    pub before: Option<u64>,
    /// The first sampled entry at or after the timestamp.
    pub from: Option<u64>,
}

impl Log {
    /// Returns a part of an entry from memory or from a file, even below the purge point. A part in a body file takes
    /// precedence over the log entry with that index.
    ///
    /// # Errors
    ///
    /// Returns [`Error::NotFound`] if the part is not on this node, and [`Error::Corrupt`] if it is corrupt.
    pub async fn read_part(&self, entry: u64, part: u16) -> Result<PartRead, Error> {
        self.track_corruption(self.read_part_untracked(entry, part).await)
    }

    /// Like [`Log::read_part`], but does not add to [`Log::corrupt_segments`].
    ///
    /// # Errors
    ///
    /// Same as [`Log::read_part`].
    pub async fn read_part_untracked(&self, entry: u64, part: u16) -> Result<PartRead, Error> {
        match self.cached_part(entry, part) {
            Some(read) => Ok(read),
            None => self.read_one(entry, part, Caches::Use).await,
        }
    }

    pub(super) async fn read_one(&self, entry: u64, part: u16, caches: Caches) -> Result<PartRead, Error> {
        let spans = vec![PartSpan { entry, parts: part..part.saturating_add(1) }];
        let mut results = self.read(|reply| ReadJob::Parts { spans, caches, reply }).await?;

        let mut read = results.pop().transpose()?.unwrap_or_default();
        Ok(PartRead { time: read.time, bytes: read.bytes.pop().ok_or(Error::NotFound { entry, part })? })
    }

    /// Returns the parts of each span, or an error of [`Log::read_part`]. A result pins at most twice its size in
    /// memory. Spans in log order are cheapest, because neighbors are read together.
    pub async fn read_ranges(&self, spans: &[PartSpan]) -> Vec<Result<PartsRead, Error>> {
        let cached = spans.iter().map_while(|span| self.cached_parts(span.entry, span.parts.clone()));
        let mut results: Vec<_> = cached.map(Ok).collect();
        if results.len() == spans.len() {
            return results;
        }

        let rest = spans[results.len()..].to_vec();
        match self.read(|reply| ReadJob::Parts { spans: rest, caches: Caches::Use, reply }).await {
            Ok(reads) => results.extend(reads.into_iter().map(|read| self.track_corruption(read))),
            Err(error) => results.resize(spans.len(), Err(error)),
        }
        results
    }

    /// Splits spans by the segments that hold them, keeping their order. No part is read.
    ///
    /// # Errors
    ///
    /// Fails if the disk returns neither the footer nor the frames of a body file.
    pub async fn locate(&self, spans: Vec<PartSpan>) -> Result<Vec<Location>, Error> {
        self.track_corruption(self.read(|reply| ReadJob::Locate { spans, reply }).await)
    }

    /// Reads a whole body file, and returns the parts that it holds.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub async fn body_spans(&self, segment: u64) -> Result<Vec<PartSpan>, Error> {
        self.read(|reply| ReadJob::BodySpans { segment, reply }).await
    }

    /// Returns an entry's timestamp, even if its parts are corrupt. If its header is unreadable too, returns the later
    /// timestamp of the next sampled entry, so that retention never considers the entry older than it is. Returns
    /// `None` if there is no such sample yet.
    pub async fn time_of(&self, entry: u64) -> Option<u64> {
        let in_memory = self.0.shared.index.lock().tail.get(entry).map(|entry| entry.time);
        if in_memory.is_some() {
            return in_memory;
        }
        let chunk = self.read(|reply| ReadJob::Entries { from: entry, reply }).await.ok();
        let read = chunk.and_then(|chunk| chunk.time(entry));
        read.or_else(|| self.0.shared.index.lock().positions.time_from(entry))
    }

    /// Returns the entries on either side of `time`, at the resolution of the sparse index.
    #[must_use]
    pub fn locate_time(&self, time: u64) -> TimeBracket {
        self.0.shared.index.lock().positions.locate_time(time)
    }
}
