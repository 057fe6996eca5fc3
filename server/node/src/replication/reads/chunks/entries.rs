//! The table of pending and completed downloads. It evicts the least recently used of the completed ones.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::ObjectId;
use kubemq_runtime::Instant;
use kubemq_runtime::sync::watch;
use kubemq_runtime::task::AbortOnDrop;

use super::{DownloadError, RETRY_BACKOFF};

/// How many completed downloads are kept, however small they are.
const MAX_COMPLETED: u64 = 1024;
/// A prefetched chunk that stays unread for this long no longer limits other prefetches. Its reader has probably left.
const PREFETCH_TTL: Duration = Duration::from_secs(2);

/// A chunk of an object, or a part of one.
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
}

/// One download.
pub(super) struct Entry {
    pub(super) content: watch::Sender<Option<Result<Bytes, DownloadError>>>,
    /// The outcome without the content, which a stalled subscriber would otherwise keep in memory.
    pub(super) completion: watch::Sender<Option<Result<(), DownloadError>>>,
    /// Whether a sequential reader has requested it.
    pub(super) is_reached: bool,
    /// When it was prefetched, until it is reached.
    pub(super) prefetched_at: Option<Instant>,
    /// Whether it failed or is corrupt. It then expires one backoff after its completion.
    pub(super) is_faulty: bool,
    completed_at: Option<Instant>,
    /// Its size, once it is completed.
    bytes: Option<u64>,
    last_use: u64,
    _task: AbortOnDrop<()>,
}

impl Entry {
    pub(super) fn new(task: AbortOnDrop<()>) -> Self {
        Self {
            content: watch::channel(None).0,
            completion: watch::channel(None).0,
            is_reached: false,
            prefetched_at: None,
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
}

/// The downloads, by what they hold.
pub(super) struct Entries {
    by_extent: BTreeMap<Extent, Entry>,
    completed: u64,
    bytes: u64,
    max_bytes: u64,
    uses: u64,
}

impl Entries {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self { by_extent: BTreeMap::new(), completed: 0, bytes: 0, max_bytes, uses: 0 }
    }

    /// Returns the size of the completed downloads.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns how many downloads are running or queued.
    pub(super) fn pending(&self) -> u64 {
        self.by_extent.len() as u64 - self.completed
    }

    /// Returns how many prefetched chunks are waiting for their readers.
    pub(super) fn prefetched(&self, now: Instant) -> u64 {
        let times = self.by_extent.values().filter_map(|entry| entry.prefetched_at);

        times.filter(|time| now.since(*time) < PREFETCH_TTL).count() as u64
    }

    /// Returns an entry unless it has expired, and marks it as used.
    pub(super) fn get(&mut self, extent: Extent, now: Instant) -> Option<&mut Entry> {
        if self.by_extent.get(&extent)?.has_expired(now) {
            self.remove_if_completed(extent);
        }

        let entry = self.by_extent.get_mut(&extent)?;
        self.uses += 1;
        entry.last_use = self.uses;
        Some(entry)
    }

    pub(super) fn get_or_insert_with(&mut self, extent: Extent, start: impl FnOnce() -> Entry) -> &mut Entry {
        self.by_extent.entry(extent).or_insert_with(start)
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
        entry.content.send(Some(outcome.clone()));
        entry.completion.send(Some(outcome.map(drop)));

        while self.bytes > self.max_bytes || self.completed > MAX_COMPLETED {
            let completed = self.by_extent.iter().filter(|(_, entry)| entry.bytes.is_some());
            let Some((&oldest, _)) = completed.min_by_key(|(_, entry)| entry.last_use) else { break };
            self.remove_if_completed(oldest);
        }
    }

    /// Removes all entries, unless a download is pending. Returns whether it did.
    #[cfg(test)]
    pub(super) fn clear_if_idle(&mut self) -> bool {
        let is_idle = self.pending() == 0;
        if is_idle {
            *self = Self::new(self.max_bytes);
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
