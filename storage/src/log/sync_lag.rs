//! Tracks writes that were acknowledged before they were synced, which happens with interval syncing.
//!
//! Only groups that consist of entries are acknowledged early. A group with anything else in it, especially a vote, is
//! synced before it is acknowledged, along with all earlier data. A segment is also synced when it is sealed, so at
//! most one segment has unsynced data. This module only keeps the record: the writer starts every sync.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use kubemq_runtime::{Instant, Task};

use super::types::SyncPolicy;
use crate::Error;

/// At this many unsynced bytes, a sync starts before the interval is over. Otherwise the sync that seals the segment,
/// which must finish before the next segment starts, would stall all writes.
pub const EARLY_SYNC_BYTES: u64 = 8 << 20;

/// A segment number and an offset in that segment.
pub(crate) type SegmentOffset = (u64, u64);

/// How far the synced data lags behind the acknowledged data.
pub(crate) struct SyncLag {
    policy: SyncPolicy,
    /// The active segment is synced up to this offset.
    pub(crate) synced_offset: u64,
    /// When the oldest group that no sync covers yet was written.
    unsynced_since: Option<Instant>,
    /// The number of bytes that no sync covers yet.
    unsynced_bytes: u64,
    running_sync: Option<(SegmentOffset, Task<Result<Duration, Error>>)>,
    /// Whether a sync of the segment has failed. The kernel may have dropped the data, and would not report that again.
    pub(crate) has_failed: bool,
}

impl SyncLag {
    /// Creates the state for a segment that is synced up to `synced_offset` and has no unsynced data.
    pub(crate) fn new(policy: SyncPolicy, synced_offset: u64) -> Self {
        Self { policy, synced_offset, unsynced_since: None, unsynced_bytes: 0, running_sync: None, has_failed: false }
    }

    /// Returns whether the policy lets entries be acknowledged before they are synced.
    pub(crate) fn may_defer_sync(&self) -> bool {
        self.policy != SyncPolicy::EveryGroup
    }

    /// Records that a group of `bytes` was written without a sync.
    pub(crate) fn record_write(&mut self, bytes: u64, now: Instant) {
        self.unsynced_since.get_or_insert(now);
        self.unsynced_bytes += bytes;
    }

    /// Returns when the next sync is due.
    pub(crate) fn next_sync_at(&self) -> Option<Instant> {
        let SyncPolicy::Interval(interval) = self.policy else { return None };
        let wait = if self.unsynced_bytes < EARLY_SYNC_BYTES { interval } else { Duration::ZERO };
        // Only one sync runs at a time.
        if self.running_sync.is_some() { None } else { self.unsynced_since.map(|unsynced_since| unsynced_since + wait) }
    }

    /// Returns whether any acknowledged data is not synced yet.
    pub(crate) fn has_unsynced_data(&self) -> bool {
        self.unsynced_since.is_some() || self.running_sync.is_some()
    }

    /// Returns how many bytes of a segment that ends at `end` are acknowledged but not synced.
    pub(crate) fn bytes(&self, end: u64) -> u64 {
        if self.has_unsynced_data() { end - self.synced_offset } else { 0 }
    }

    /// Waits for the sync in progress. If two ran concurrently, either could consume the other's error.
    pub(crate) async fn wait_for_sync(&mut self) -> Result<(), Error> {
        if self.running_sync.is_some() {
            let (_, (_, upto)) = std::future::poll_fn(|cx| self.poll_synced(cx)).await?;
            self.synced_up_to(upto);
        }
        Ok(())
    }

    /// Records that a sync of everything written so far, up to `upto`, has started.
    pub(crate) fn sync_started(&mut self, upto: SegmentOffset, sync: Task<Result<Duration, Error>>) {
        (self.unsynced_since, self.unsynced_bytes) = (None, 0);
        self.running_sync = Some((upto, sync));
    }

    /// Polls the sync in progress. Returns its duration and the position that it covered.
    pub(crate) fn poll_synced(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Duration, SegmentOffset), Error>> {
        let Some((upto, sync)) = &mut self.running_sync else { return Poll::Pending };
        let upto = *upto;
        let duration = ready!(Pin::new(sync).poll(cx));

        self.running_sync = None;
        // A sync that got no thread has not touched the file.
        self.has_failed |= matches!(duration, Ok(Err(_)));
        Poll::Ready(duration.unwrap_or(Err(Error::Closed)).map(|duration| (duration, upto)))
    }

    /// Records that the active segment is synced up to `upto`.
    pub(crate) fn synced_up_to(&mut self, upto: u64) {
        self.synced_offset = self.synced_offset.max(upto);
    }

    /// Records that the active segment is synced up to its end, `upto`.
    pub(crate) fn fully_synced(&mut self, upto: u64) {
        (self.synced_offset, self.unsynced_since, self.unsynced_bytes) = (upto, None, 0);
    }
}
