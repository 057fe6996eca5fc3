//! The table of pending and completed downloads. It evicts the least recently used of the completed ones, but those that
//! a reader has yet to read go last.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::ObjectId;
use kubemq_runtime::Instant;
use kubemq_runtime::sync::watch;
use kubemq_runtime::task::AbortOnDrop;

use super::{DownloadError, RETRY_BACKOFF};

/// How many completed downloads are kept, however small they are.
const MAX_COMPLETED: u64 = 1024;
/// A download that stays unread and unrequested for this long no longer holds back others. Its reader has probably left.
const UNREAD_TTL: Duration = Duration::from_secs(10);

/// A range of an object that lies within one chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::replication::reads) struct Extent {
    pub(super) object: ObjectId,
    pub(super) start: u64,
    pub(super) end: u64,
}

impl Extent {
    pub(super) fn within(self, range: &Range<u64>) -> Self {
        Self { start: self.start.max(range.start), end: self.end.min(range.end), ..self }
    }

    pub(super) fn bytes(self) -> u64 {
        self.end - self.start
    }

    /// Returns this extent's bytes among those that were downloaded from `offset` on, which may end early.
    pub(super) fn slice_of(self, content: &[u8], offset: u64) -> &[u8] {
        let index_of = |position: u64| content.len().min((position - offset) as usize);

        &content[index_of(self.start)..index_of(self.end)]
    }
}

/// The download of one extent.
pub(super) struct Entry {
    pub(super) content: watch::Sender<Option<Result<Bytes, DownloadError>>>,
    /// The outcome without the content, which a stalled subscriber would otherwise keep in memory.
    pub(super) completion: watch::Sender<Option<Result<(), DownloadError>>>,
    /// When a sequential reader last wanted it, until a read reaches its end.
    pub(super) wanted_at: Option<Instant>,
    /// Whether it failed or is corrupt. It then expires one backoff after its completion.
    pub(super) is_faulty: bool,
    completed_at: Option<Instant>,
    /// Its size, once it is completed.
    bytes: Option<u64>,
    last_use: u64,
    /// Adjacent extents share a request.
    _task: Arc<AbortOnDrop<()>>,
}

impl Entry {
    pub(super) fn new(task: Arc<AbortOnDrop<()>>, wanted_at: Option<Instant>) -> Self {
        Self {
            content: watch::channel(None).0,
            completion: watch::channel(None).0,
            wanted_at,
            is_faulty: false,
            completed_at: None,
            bytes: None,
            last_use: 0,
            _task: task,
        }
    }

    fn has_expired(&self, now: Instant) -> bool {
        self.is_faulty && self.completed_at.is_some_and(|time| time + RETRY_BACKOFF <= now)
    }

    fn is_unread(&self, now: Instant) -> bool {
        !self.is_faulty && self.wanted_at.is_some_and(|time| self.bytes.is_none() || now.since(time) < UNREAD_TTL)
    }
}

/// The downloads, by what they hold.
pub(super) struct Entries {
    by_extent: BTreeMap<Extent, Entry>,
    completed: u64,
    bytes: u64,
    max_bytes: u64,
    chunk_bytes: u64,
    uses: u64,
}

impl Entries {
    pub(super) fn new(max_bytes: u64, chunk_bytes: u64) -> Self {
        Self { by_extent: BTreeMap::new(), completed: 0, bytes: 0, max_bytes, chunk_bytes, uses: 0 }
    }

    /// Returns the size of the completed downloads.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns how many downloads are running or queued.
    pub(super) fn pending(&self) -> u64 {
        self.by_extent.len() as u64 - self.completed
    }

    /// Returns how much of the table an extent takes. A small one takes one of the limited entries.
    pub(super) fn weight(&self, extent: Extent) -> u64 {
        extent.bytes().max(self.max_bytes / MAX_COMPLETED)
    }

    pub(super) fn weight_of_all(&self, extents: &BTreeSet<Extent>) -> u64 {
        extents.iter().map(|extent| self.weight(*extent)).sum()
    }

    /// Returns the weight of the downloads that sequential readers have yet to read.
    pub(super) fn unread_weight(&self, now: Instant) -> u64 {
        let unread = self.by_extent.iter().filter(|(_, entry)| entry.is_unread(now));

        unread.map(|(extent, _)| self.weight(*extent)).sum()
    }

    /// Returns an entry that holds all of `part` and has not expired, and marks it as used.
    pub(super) fn find(&mut self, part: Extent, now: Instant) -> Option<(Extent, &mut Entry)> {
        let first = Extent { start: part.start - part.start % self.chunk_bytes, end: 0, ..part };
        let last = Extent { end: u64::MAX, ..part };

        let found = loop {
            let (&extent, entry) = self.by_extent.range(first..=last).rfind(|(extent, _)| extent.end >= part.end)?;
            if !entry.has_expired(now) {
                break extent;
            }
            self.remove_if_completed(extent);
        };

        let entry = self.by_extent.get_mut(&found)?;
        self.uses += 1;
        entry.last_use = self.uses;
        Some((found, entry))
    }

    /// Adds a download of an extent that [`Self::find`] has not found.
    pub(super) fn insert(&mut self, extent: Extent, entry: Entry) {
        let replaced = self.by_extent.insert(extent, entry);

        debug_assert!(replaced.is_none());
    }

    /// Stores the outcome of a download, and wakes its readers.
    pub(super) fn complete(&mut self, extent: Extent, outcome: Result<Bytes, DownloadError>, now: Instant) {
        let Some(entry) = self.by_extent.get_mut(&extent) else { return };
        let bytes = outcome.as_ref().map_or(0, |content| content.len() as u64);
        self.completed += 1;
        self.bytes += bytes;
        self.uses += 1;

        entry.bytes = Some(bytes);
        entry.last_use = self.uses;
        entry.is_faulty = outcome.is_err();
        entry.completed_at = Some(now);
        entry.wanted_at = entry.wanted_at.map(|_| now);
        entry.content.send(Some(outcome.clone()));
        entry.completion.send(Some(outcome.map(drop)));

        while self.bytes > self.max_bytes || self.completed > MAX_COMPLETED {
            let completed = self.by_extent.iter().filter(|(_, entry)| entry.bytes.is_some());
            let evicted = completed.min_by_key(|(_, entry)| (entry.is_unread(now), entry.last_use));
            let Some((&evicted, _)) = evicted else { break };
            self.remove_if_completed(evicted);
        }
    }

    /// Removes all entries, unless a download is pending. Returns whether it did.
    pub(super) fn clear_if_idle(&mut self) -> bool {
        let is_idle = self.pending() == 0;
        if is_idle {
            *self = Self::new(self.max_bytes, self.chunk_bytes);
        }
        is_idle
    }

    fn remove_if_completed(&mut self, extent: Extent) {
        let Some(bytes) = self.by_extent.get(&extent).and_then(|entry| entry.bytes) else { return };

        self.by_extent.remove(&extent);
        self.completed -= 1;
        self.bytes -= bytes;
    }
}
