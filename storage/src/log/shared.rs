//! The state shared by the log's handles and tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kubemq_runtime::sync::{oneshot, watch};
use kubemq_runtime::{Clock, Tasks};
use parking_lot::Mutex;

use super::allocation::Allocation;
use super::cache::Tail;
use super::entry::LogId;
use super::extents::BodyFiles;
use super::files::{OpenFiles, SegmentFile};
use super::group::Inbox;
use super::hard_state::HardState;
use super::jobs::{FileJob, ReadJob};
use super::page_cache::{FileRange, PageCache};
use super::position::Positions;
use super::queue::Queue;
use super::read_ahead::ReadAhead;
use super::rows::Rows;
use super::rows::cache::RowCache;
use super::segment::SegmentKind;
use super::stall::StallTimer;
use super::stats::LogCounters;
use super::{Options, SegmentInfo};
use crate::Error;
use crate::fs::{Disk, LentSpace};

pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) files: OpenFiles,
    pub(crate) dir: PathBuf,
    pub(crate) options: Options,
    pub(crate) clock: Clock,
    pub(crate) tasks: Tasks,
    pub(crate) inbox: Inbox,
    pub(crate) reads: Queue<ReadJob>,
    pub(crate) file_jobs: Queue<FileJob>,
    pub(crate) index: Mutex<LogIndex>,
    /// Entries before this index are synced on this node. Also notifies when a purge is on disk.
    pub(crate) synced_before: watch::Sender<u64>,
    pub(crate) failure: watch::Sender<Option<Error>>,
    /// Segments in which a read found corruption.
    pub(crate) corrupt_segments: watch::Sender<BTreeSet<u64>>,
    pub(crate) counters: LogCounters,
    pub(crate) write_timer: StallTimer,
    pub(crate) background_sync_timer: StallTimer,
    pub(crate) read_timers: [StallTimer; super::READER_THREADS],
    pub(crate) next_number: AtomicU64,
    /// A disk space check is queued and has not started yet.
    pub(crate) disk_check_queued: AtomicBool,
    /// The free disk space is below the reserve.
    pub(crate) nearly_full: AtomicBool,
    pub(crate) disk_status: Mutex<super::disk_status::DiskStatus>,
    /// The free disk space at the last check, or `u64::MAX` before the first.
    pub(crate) free_bytes: AtomicU64,
    pub(crate) page_cache: Mutex<PageCache>,
    pub(crate) row_cache: Mutex<RowCache>,
    pub(crate) release_mark: AtomicU64,
    /// The sequence number of the last synced group that holds more than a mark.
    pub(crate) flushed_sequence: AtomicU64,
    pub(crate) is_waiting_for_space: AtomicBool,
    /// Free space that does not end the nearly full state.
    pub(crate) lent_space: Mutex<LentSpace>,
}

impl Shared {
    /// Runs a job of the file manager and waits for its result.
    pub(crate) async fn manage_files(
        &self,
        job: impl FnOnce(oneshot::Sender<Result<(), Error>>) -> FileJob,
    ) -> Result<(), Error> {
        let (reply, result) = oneshot::channel();
        self.file_jobs.push(job(reply));
        result.await.unwrap_or(Err(Error::Closed))
    }

    /// Returns an unused segment number.
    pub(crate) fn new_number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn body_files(&self) -> Arc<BodyFiles> {
        Arc::clone(&self.index.lock().body_files)
    }

    pub(crate) fn report_corruption(&self, segment: u64) {
        self.corrupt_segments.send_if_modified(|segments| segments.insert(segment));
    }

    /// Records that a range of a segment file was written.
    pub(crate) fn record_write(&self, segment: u64, range: Range<u64>) {
        let evicted = self.page_cache.lock().record_write(segment, range);
        self.evict_from_cache(evicted);
    }

    /// Records that a range of a segment file was read.
    pub(crate) fn record_read(&self, segment: u64, range: Range<u64>) {
        let evicted = self.page_cache.lock().read(segment, range);
        self.evict_from_cache(evicted);
    }

    /// Evicts ranges from the page cache in the background, because the kernel may take a millisecond for that.
    fn evict_from_cache(&self, ranges: Vec<FileRange>) {
        if !ranges.is_empty() {
            self.file_jobs.push(FileJob::EvictFromCache { ranges });
        }
    }

    /// Lets all of the log's tasks exit once they have finished their queued jobs.
    pub(crate) fn close_queues(&self) {
        self.reads.close();
        self.file_jobs.close();
    }
}

/// A segment's file and a summary of its content.
#[derive(Clone)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) file: Arc<SegmentFile>,
    pub(crate) kind: SegmentKind,
    pub(crate) range: Option<(u64, u64)>,
    /// The number of parts, not counting the first part of each entry. For a body segment, the number of bodies.
    pub(crate) parts: u64,
    /// The offset at which its write groups end.
    pub(crate) end: u64,
    pub(crate) sealed: bool,
    pub(crate) rows: Rows,
}

impl Segment {
    pub(crate) fn corruption_error(&self, offset: u64, reason: &str) -> Error {
        Error::Corrupt { path: self.file.path.clone(), offset, reason: reason.to_owned() }
    }

    pub(crate) fn info(&self) -> SegmentInfo {
        SegmentInfo {
            number: self.number,
            first: self.range.map(|range| range.0),
            last: self.range.map(|range| range.1),
            bytes: self.end,
            parts: self.parts,
            sealed: self.sealed,
            bodies_only: self.kind == SegmentKind::Bodies,
            has_corrupt_footer: self.rows.were_rebuilt(),
        }
    }
}

/// The log's in-memory index. Its lock is held only briefly.
#[derive(Default)]
pub(crate) struct LogIndex {
    /// The state that callers see. Appended entries show up immediately; a vote or a node id only after its sync.
    pub(crate) state: HardState,
    /// The durable purge point.
    pub(crate) durable_purged: Option<LogId>,
    /// Entries before this index are synced on this node.
    pub(crate) synced_before: u64,
    /// Incremented by every truncation. An entry that was appended in an earlier epoch may no longer exist.
    pub(crate) epoch: u64,
    /// Incremented whenever previously looked-up positions become stale.
    pub(crate) generation: u64,
    pub(crate) tail: Tail,
    pub(crate) positions: Positions,
    pub(crate) segments: BTreeMap<u64, Segment>,
    pub(crate) body_files: Arc<BodyFiles>,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) allocation: Allocation,
}

impl LogIndex {
    /// Returns the index that the next entry must have, or `None` if the log is empty.
    pub(crate) fn next_index(&self) -> Option<u64> {
        self.state.last.map(|last| last.index + 1)
    }

    /// Drops the entries from `index` on from memory.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        self.epoch += 1;
        self.synced_before = self.synced_before.min(index);
        self.tail.truncate_from(index);
        self.invalidate_read_ahead(index);
    }

    /// Invalidates the read-ahead cache from `index` on.
    pub(crate) fn invalidate_read_ahead(&mut self, index: u64) {
        self.generation += 1;
        self.read_ahead.retain(|chunk| chunk.end() <= index);
    }

    /// Returns the segments that are not body files, oldest first.
    pub(crate) fn log_segments(&self) -> impl DoubleEndedIterator<Item = &Segment> {
        self.segments.values().filter(|segment| segment.kind == SegmentKind::Log)
    }

    /// Returns the log segment that holds the frame of `entry`.
    pub(crate) fn segment_of(&self, entry: u64) -> Option<&Segment> {
        let segment = self.segments.get(&self.positions.segment_of(entry)?)?;
        segment.range.is_some_and(|(_, last)| entry <= last).then_some(segment)
    }

    /// Removes a segment from the index and returns it. A body file must also be removed from [`Self::body_files`].
    pub(crate) fn remove_segment(&mut self, number: u64) -> Option<Segment> {
        let segment = self.segments.remove(&number)?;
        if let Some((first, last)) = segment.range.filter(|_| segment.kind == SegmentKind::Log) {
            self.positions.remove_segment(number, first..=last);
            self.read_ahead.retain(|chunk| chunk.segment != number);
        }
        Some(segment)
    }
}
