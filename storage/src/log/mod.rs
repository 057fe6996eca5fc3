//! The log, which is the only source of durability.
//!
//! It is an append-only sequence of entries and hard state in segment files. A single task, the writer, takes all
//! queued commands, writes them as one group and syncs once (group commit). Votes, appends, truncations and purges
//! therefore have a single order, and none is acknowledged before it is on disk, unless interval syncing is configured
//! ([`SyncPolicy`]). Bodies are written once and read in place; the newest also stay in memory. Nothing is
//! overwritten, except a torn write after a crash.
//!
//! Start reading in `frame.rs`, then `writer.rs`, then `recovery.rs`. The log does not decide what may be discarded:
//! its owner reports which entries are applied and purged, and which segments to remove.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_runtime::sync::{SyncArc, oneshot, watch};
use kubemq_runtime::{OnFailure, Runtime};
use parking_lot::Mutex;

mod allocation;
mod bodies;
mod cache;
mod chunk;
mod corruption;
mod disk_status;
pub mod entry;
mod extents;
mod file_manager;
pub(crate) mod files;
mod flushed;
mod frame;
mod group;
mod hard_state;
mod jobs;
pub(crate) mod page_cache;
mod part_table;
mod position;
mod queue;
mod range_reads;
pub(crate) mod read_ahead;
mod reader;
mod recovery;
mod release;
pub(crate) mod rows;
mod salvage;
mod scan;
mod scrub;
mod segment;
mod shared;
pub(crate) mod spares;
mod stall;
mod stats;
pub(crate) mod sync_lag;
#[cfg(test)]
mod tests;
mod tolerant_scan;
mod types;
mod writer;

pub use cache::CachedEntry;
pub use disk_status::SendCapacity;
pub use range_reads::{PartsRead, TimeBracket};
pub use recovery::has_failed_sync;
pub use salvage::{Finding, Report, Salvage, check};
pub use scrub::{ScrubCorruption, ScrubCursor, ScrubResult};
pub use stats::Stats;
pub use types::{Body, Holder, Location, Options, PartRead, PartSpan, SegmentInfo, State, SyncPolicy};

use self::entry::{Entry, LogId, Vote};
use self::file_manager::FileManager;
use self::files::OpenFiles;
use self::frame::{Frame, Kind};
use self::group::{Command, Inbox, RejectedCommand};
use self::jobs::{FileJob, ReadJob};
use self::page_cache::PageCache;
use self::queue::Queue;
use self::shared::{LogIndex, Shared};
use self::stall::StallTimer;
use self::stats::LogCounters;
use self::writer::LogWriter;
use crate::Error;
use crate::fs::Disk;

/// Called when an append is on disk or has failed. It runs on the writer's thread, so it must be fast.
pub type WriteCallback = Box<dyn FnOnce(Result<(), Error>) + Send>;

/// The number of reader threads.
const READER_THREADS: usize = 2;
/// Max segments that are inspected without releasing the lock of the index.
const SEGMENTS_PER_LOCK: usize = 256;

/// A handle to a log. Clones share the same log, whose tasks exit when the last clone is dropped.
#[derive(Clone)]
pub struct Log(SyncArc<Handle>);

struct Handle {
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.inbox.abandon();
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Log").field(&self.0.shared.dir).finish()
    }
}

impl Log {
    /// Opens the log in `dir`, or creates an empty one, and starts its tasks.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Corrupt`] if synced data is corrupt or missing, [`Error::UnknownVersion`] if a newer version
    /// wrote the files, or an I/O error.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: Options,
        runtime: &Runtime,
    ) -> BoxFuture<'_, Result<Self, Error>> {
        // Boxed, so that recovery and the writer are compiled in this crate, and not in each one that opens a log.
        Box::pin(Self::spawn_writer(disk, dir, options, runtime))
    }

    async fn spawn_writer(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: Options,
        runtime: &Runtime,
    ) -> Result<Self, Error> {
        let (opened, result) = oneshot::channel();
        let task_runtime = runtime.clone();
        // Recovery reads files, which is allowed only on a dedicated thread, so it runs on the writer's.
        let writer = async move {
            match start(disk, dir, options, &task_runtime).await {
                Ok((log, writer)) => {
                    // If the caller has stopped waiting, the log is dropped and the writer exits.
                    drop(opened.send(Ok(log)));
                    writer.run().await;
                }
                Err(error) => drop(opened.send(Err(error))),
            }
        };
        drop(runtime.tasks.spawn_thread("log-writer", OnFailure::StopNode, writer));
        result.await.unwrap_or(Err(Error::Closed))
    }

    /// Returns the log's current state.
    #[must_use]
    pub fn state(&self) -> State {
        let failed = self.0.shared.failure.borrow().is_some();
        let index = self.0.shared.index.lock();
        let state = &index.state;
        State {
            node_id: state.node_id,
            vote: state.vote,
            last: state.last,
            purged: state.purged,
            committed: state.committed,
            snapshot: state.snapshot.clone(),
            synced_index: index.synced_before.saturating_sub(1),
            failed,
        }
    }

    /// Appends `entries`, which must directly follow the last entry. They are readable when this returns. `done` is
    /// called when they are on disk, in append order. This never blocks, so the caller must limit how much it appends
    /// before `done` is called. Entries for which there is no [allocated space](Self::has_space_for) make all writes
    /// wait while the disk is full.
    pub fn append(&self, entries: Vec<Entry>, done: WriteCallback) {
        let mut index = self.0.shared.index.lock();
        let mut next = index.next_index();
        let in_order = entries.iter().all(|entry| {
            let fits = next.is_none_or(|next| next == entry.id.index);
            next = Some(entry.id.index + 1);
            fits
        });
        if !in_order {
            drop(index);
            return done(Err(Error::Rejected { reason: "the entries do not directly follow the last entry" }));
        }
        for entry in &entries {
            index.state.last = Some(entry.id);
            index.tail.push(entry.clone());
        }
        let bytes = Self::append_bytes(entries.iter().map(|entry| entry.parts.as_bytes().len()));
        index.allocation.record_append(bytes);

        let epoch = index.epoch;
        // Push under the lock, so that the queue order matches the order in which the entries became readable.
        let pushed = self.0.shared.inbox.push(Command::Append { entries, bytes, epoch, done });
        drop(index);
        after_push(pushed);
    }

    /// Saves the id of the node that owns this directory. Returns when it is on disk.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, including an earlier one that stopped the log.
    pub async fn save_node_id(&self, id: u64) -> Result<(), Error> {
        self.command(Frame::node_id(id)).await
    }

    /// Saves a vote. Returns when it is on disk.
    ///
    /// # Errors
    ///
    /// Same as [`Log::save_node_id`].
    pub async fn save_vote(&self, vote: Vote) -> Result<(), Error> {
        self.command(Frame::vote(vote)).await
    }

    /// Records the commit index. It is written with the next group and does not trigger a sync.
    pub fn save_committed(&self, id: LogId) {
        self.0.shared.inbox.set_committed(id);
    }

    /// Saves the name of the newest snapshot. Returns when it is on disk.
    ///
    /// # Errors
    ///
    /// Same as [`Log::save_node_id`].
    pub async fn save_snapshot_pointer(&self, id: LogId, name: &str) -> Result<(), Error> {
        self.command(Frame::new(Kind::Snapshot, id, Bytes::copy_from_slice(name.as_bytes()))).await
    }

    /// Discards the entries after `last`, or all entries for `None`. This appends a truncation frame; no file is
    /// shortened.
    ///
    /// # Errors
    ///
    /// Same as [`Log::save_node_id`].
    pub async fn truncate_after(&self, last: Option<LogId>) -> Result<(), Error> {
        let (done, result) = callback();
        let pushed = {
            let mut index = self.0.shared.index.lock();
            let end = index.state.last.map(|end| end.index);
            if last.is_some_and(|last| end.is_none_or(|end| last.index >= end)) {
                // There are no entries after it.
                return Ok(());
            }
            let purged = index.state.purged;
            index.truncate_from(last.map_or(0, |last| last.index + 1));
            let kept = last.filter(|last| purged.is_none_or(|purged| purged.index < last.index));
            index.state.last = kept.or(purged);
            let frame = Frame::truncate(last);
            let epoch = Some(index.epoch);
            self.0.shared.inbox.push(Command::Frame { frame, epoch, done })
        };
        after_push(pushed);
        result.await.unwrap_or(Err(Error::Closed))
    }

    /// Purges the entries up to `upto`. Their bodies remain readable with [`Log::read_part`] until their segment is
    /// removed. Returns when the purge is on disk, also if an earlier call started it.
    ///
    /// # Errors
    ///
    /// Same as [`Log::save_node_id`].
    pub async fn purge(&self, upto: LogId) -> Result<(), Error> {
        let (done, result) = callback();
        if self.queue_purge(upto, done) {
            return result.await.unwrap_or(Err(Error::Closed));
        }
        self.wait_for_writer(|index| index.durable_purged.is_some_and(|purged| purged.index >= upto.index)).await
    }

    /// Like [`Log::purge`], but does not wait for the disk. The purge is written before any later command, and if that
    /// fails, they fail too.
    pub fn start_purge(&self, upto: LogId) {
        self.queue_purge(upto, Box::new(drop));
    }

    /// Returns `false`, and does not call `done`, if the entries are already purged.
    fn queue_purge(&self, upto: LogId, done: WriteCallback) -> bool {
        let pushed = {
            let mut index = self.0.shared.index.lock();
            if index.state.purged.is_some_and(|purged| purged.index >= upto.index) {
                return false;
            }
            index.state.purged = Some(upto);
            if index.state.last.is_none_or(|last| last.index < upto.index) {
                // A snapshot was installed from another node, and the local entries do not reach it.
                index.state.last = Some(upto);
                index.epoch += 1;
                index.generation += 1;
                index.tail.clear();
            }
            let frame = Frame::new(Kind::Purge, upto, Bytes::new());
            let epoch = Some(index.epoch);
            self.0.shared.inbox.push(Command::Frame { frame, epoch, done })
        };
        after_push(pushed);
        true
    }

    /// Returns the entries in `from..to`. Stops early once they reach `max_bytes`, but returns at least one. If the log
    /// is truncated concurrently, the entries are either all from before the truncation or all from after it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Purged`] below the purge point, [`Error::NotFound`] past the last entry, and [`Error::Corrupt`]
    /// if an entry is corrupt.
    pub async fn entries(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        // Only a leader change truncates the log, so a retry is rare.
        loop {
            let epoch = self.0.shared.index.lock().epoch;
            let entries = self.gather_entries(from, to, max_bytes).await;
            let index = self.0.shared.index.lock();
            if entries.is_err() && index.state.purged.is_some_and(|purged| purged.index >= from) {
                // Their segment may have been removed during the read.
                return Err(Error::Purged { index: from });
            }
            if index.epoch == epoch {
                return entries;
            }
        }
    }

    /// Collects entries from memory and from files, without guarding against a concurrent truncation.
    async fn gather_entries(&self, from: u64, to: u64, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut next = from;
        let mut to = to;
        while next < to && (entries.is_empty() || bytes < max_bytes) {
            let chunk = {
                let index = self.0.shared.index.lock();
                if let Some(purged) = index.state.purged.filter(|purged| purged.index >= next) {
                    return Err(Error::Purged { index: purged.index.min(next) });
                }
                to = to.min(index.next_index().unwrap_or(0));
                if next >= to {
                    return if entries.is_empty() {
                        Err(Error::NotFound { entry: next, part: 0 })
                    } else {
                        Ok(entries)
                    };
                }
                while next < to
                    && (entries.is_empty() || bytes < max_bytes)
                    && let Some(entry) = index.tail.get(next)
                {
                    bytes += entry.parts.as_bytes().len() as u64;
                    entries.push(entry.clone());
                    next += 1;
                }
                if next >= to || index.tail.get(next.saturating_sub(1)).is_some() {
                    continue;
                }
                index.read_ahead.find(next)
            };
            let chunk = match chunk {
                Some(chunk) => chunk,
                None => self.track_corruption(self.read(|reply| ReadJob::Entries { from: next, reply }).await)?,
            };
            while next < to
                && (entries.is_empty() || bytes < max_bytes)
                && let Some(entry) = chunk.entry(next)
            {
                let entry = self.track_corruption(entry)?;
                bytes += entry.parts.as_bytes().len() as u64;
                entries.push(entry);
                next += 1;
            }
        }
        Ok(entries)
    }

    /// Records that the entries up to `index` are applied. Once they are also synced, they may be evicted from memory.
    pub fn applied(&self, index: u64) {
        let mut shared = self.0.shared.index.lock();
        let synced = shared.synced_before;
        shared.tail.applied_before(index.saturating_add(1));
        shared.tail.evict(synced, self.0.shared.options.tail_cache_bytes);
    }

    /// Waits until the entries up to `index` are synced on this node. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the error that stopped the log.
    pub async fn synced(&self, index: u64) -> Result<(), Error> {
        self.wait_for_writer(|log| log.synced_before > index).await
    }

    /// Waits for a condition on the synced entries or on the durable purge point.
    async fn wait_for_writer(&self, is_done: impl Fn(&LogIndex) -> bool) -> Result<(), Error> {
        let mut synced = self.0.shared.synced_before.subscribe();
        let mut failure = self.0.shared.failure.subscribe();
        loop {
            if is_done(&self.0.shared.index.lock()) {
                return Ok(());
            }
            if let Some(error) = failure.borrow_and_update().clone() {
                return Err(error);
            }
            tokio::select! {
                biased;
                changed = synced.changed() => changed.map_err(|_| Error::Closed)?,
                changed = failure.changed() => changed.map_err(|_| Error::Closed)?,
            }
        }
    }

    /// Returns the log's segments, oldest first.
    #[must_use]
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let mut segments: Vec<SegmentInfo> = Vec::new();
        loop {
            let before = segments.len();
            let from = segments.last().map_or(0, |last| last.number + 1);
            let index = self.0.shared.index.lock();
            segments.extend(index.segments.range(from..).take(SEGMENTS_PER_LOCK).map(|(_, segment)| segment.info()));

            if segments.len() - before < SEGMENTS_PER_LOCK {
                return segments;
            }
        }
    }

    /// Returns the capacity of a segment.
    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.0.shared.options.segment_bytes
    }

    /// Removes segments that are unchanged since [`Log::segments`] returned them. A body file that has been appended to
    /// since then is kept. Reads in progress complete normally.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Rejected`] and removes nothing if a segment is still being written or holds entries above the
    /// purge point.
    pub async fn remove_segments(&self, segments: Vec<SegmentInfo>) -> Result<(), Error> {
        for segments in segments.chunks(SEGMENTS_PER_LOCK) {
            let index = self.0.shared.index.lock();
            let purged = index.durable_purged.map(|purged| purged.index);
            if let Some(reason) = file_manager::removal_blocker(&index.segments, purged, segments) {
                return Err(Error::Rejected { reason });
            }
        }
        self.0.shared.manage_files(|reply| FileJob::Remove { segments, reply }).await
    }

    /// Writes parts to a body file, for example those received with a snapshot. Returns when they are on disk.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. Bodies from earlier calls are unaffected.
    pub async fn insert_bodies(&self, bodies: Vec<Body>) -> Result<(), Error> {
        self.0.shared.manage_files(|reply| FileJob::Insert { bodies, reply }).await
    }

    /// Ends the body file that is being written, so that later bodies go to a new one.
    ///
    /// # Errors
    ///
    /// Fails if the log is closed.
    pub async fn finish_body_file(&self) -> Result<(), Error> {
        self.0.shared.manage_files(|reply| FileJob::FinishBodyFile { reply }).await
    }

    /// Triggers a check of the free disk space, and the log's other periodic work. Call this about once a second.
    /// Returns immediately.
    pub fn check_disk_space(&self) {
        if !self.0.shared.disk_check_queued.swap(true, Ordering::Relaxed) {
            self.0.shared.file_jobs.push(FileJob::CheckDisk);
        }
    }

    /// Returns whether the free disk space is below [the reserve](Options::reserve_bytes). Only writes that help to
    /// free space should be made then.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.0.shared.nearly_full.load(Ordering::Relaxed)
    }

    /// Returns the free disk space at the last [check](Self::check_disk_space).
    #[must_use]
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.0.shared.free_bytes.load(Ordering::Relaxed)).filter(|free| *free != u64::MAX)
    }

    /// Returns how long the oldest write or sync in progress has been waiting for the disk.
    #[must_use]
    pub fn stalled_for(&self) -> Duration {
        let shared = &self.0.shared;
        let now = shared.clock.now();
        shared.write_timer.elapsed(now).max(shared.background_sync_timer.elapsed(now))
    }

    /// Returns how long the oldest read in progress has been waiting for the disk, without its time in the queue.
    #[must_use]
    pub fn read_stalled_for(&self) -> Duration {
        let now = self.0.shared.clock.now();
        self.0.shared.read_timers.iter().map(|timer| timer.elapsed(now)).max().unwrap_or_default()
    }

    /// Returns statistics since the log was opened.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let (tail_bytes, read_ahead_bytes) = {
            let index = self.0.shared.index.lock();
            (index.tail.bytes(), index.read_ahead.bytes())
        };
        let shared = &self.0.shared;
        Stats {
            tail_bytes,
            max_tail_bytes: shared.options.tail_cache_bytes,
            read_ahead_bytes,
            max_read_ahead_bytes: read_ahead::MAX_READ_AHEAD_BYTES,
            page_cache_bytes: shared.page_cache.lock().bytes(),
            max_page_cache_bytes: shared.options.page_cache_bytes + page_cache::MAX_READ_CACHE_BYTES,
            ..shared.counters.stats()
        }
    }

    /// Returns the log's sync policy.
    #[must_use]
    pub fn sync_policy(&self) -> SyncPolicy {
        self.0.shared.options.sync_policy
    }

    /// Returns a watch that reports a failure of the log, after which the node must stop.
    #[must_use]
    pub fn failure(&self) -> watch::Receiver<Option<Error>> {
        self.0.shared.failure.subscribe()
    }

    /// Returns the directory of the log.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.0.shared.dir
    }

    /// Writes the queued commands and a mark that everything is synced, then stops the log's tasks. Later calls that
    /// need those tasks fail with [`Error::Closed`].
    ///
    /// # Errors
    ///
    /// Same as [`Log::save_node_id`].
    pub async fn close(&self) -> Result<(), Error> {
        // This spares the next start a scan. If the log has stopped, the command below reports why.
        self.finish_body_file().await.ok();

        let (done, result) = callback();
        after_push(self.0.shared.inbox.push(Command::Close { done }));
        match result.await.unwrap_or(Err(Error::Closed)) {
            Err(Error::Closed) => Ok(()),
            result => result,
        }
    }

    async fn command(&self, frame: Frame) -> Result<(), Error> {
        let (done, result) = callback();
        after_push(self.0.shared.inbox.push(Command::Frame { frame, epoch: None, done }));
        result.await.unwrap_or(Err(Error::Closed))
    }

    async fn read<T>(&self, job: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> ReadJob) -> Result<T, Error> {
        let (reply, result) = oneshot::channel();
        self.0.shared.reads.push(job(reply));
        result.await.unwrap_or(Err(Error::Closed))
    }
}

/// Returns a callback and the receiver for its result.
fn callback() -> (WriteCallback, oneshot::Receiver<Result<(), Error>>) {
    let (sender, receiver) = oneshot::channel();
    // The requester may have stopped waiting.
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// Wakes the writer, or fails a command that arrived after the log was closed.
fn after_push(pushed: Result<Option<std::task::Waker>, Box<RejectedCommand>>) {
    match pushed {
        Ok(Some(waker)) => waker.wake(),
        Ok(None) => {}
        Err(rejected) => {
            let RejectedCommand(command, error) = *rejected;
            match command {
                Command::Append { done, .. } | Command::Frame { done, .. } | Command::Close { done } => {
                    done(Err(error))
                }
            }
        }
    }
}

/// Recovers the directory and starts all tasks except the writer.
async fn start(
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: Options,
    runtime: &Runtime,
) -> Result<(Log, LogWriter), Error> {
    let files = OpenFiles::new(Arc::clone(&disk));
    let recovered = recovery::recover(&disk, &files, &dir, options.segment_bytes).await?;
    let release_mark = release::read(&*disk, &dir).await?;
    let state = recovered.index.state.clone();
    let inbox = Inbox::new();
    if let Some(committed) = state.committed {
        inbox.set_committed(committed);
    }
    let shared = Arc::new(Shared {
        disk,
        files,
        dir,
        options,
        clock: runtime.clock.clone(),
        tasks: runtime.tasks.clone(),
        inbox,
        reads: Queue::new(),
        file_jobs: Queue::new(),
        synced_before: watch::channel(recovered.index.synced_before).0,
        failure: watch::channel(None).0,
        index: Mutex::new(recovered.index),
        corrupt_segments: watch::channel(BTreeSet::new()).0,
        counters: LogCounters::default(),
        write_timer: StallTimer::default(),
        background_sync_timer: StallTimer::default(),
        read_timers: Default::default(),
        next_number: AtomicU64::new(recovered.next_number),
        disk_check_queued: AtomicBool::new(false),
        nearly_full: AtomicBool::new(false),
        disk_status: Mutex::default(),
        free_bytes: AtomicU64::new(u64::MAX),
        page_cache: Mutex::new(PageCache::new(options.page_cache_bytes)),
        row_cache: Mutex::default(),
        release_mark: AtomicU64::new(release_mark),
        flushed_sequence: AtomicU64::new(0),
        is_waiting_for_space: AtomicBool::new(false),
        lent_space: Mutex::default(),
    });
    for thread in 0..READER_THREADS {
        drop(runtime.tasks.spawn_thread("log-reader", OnFailure::StopNode, reader::run(Arc::clone(&shared), thread)));
    }
    let file_manager = FileManager::new(Arc::clone(&shared), recovered.unsealed);
    drop(runtime.tasks.spawn_thread("log-keeper", OnFailure::StopNode, file_manager.run(recovered.spares)));
    let writer = LogWriter::new(Arc::clone(&shared), (state, recovered.sequence, recovered.active, recovered.newest));
    Ok((Log(SyncArc::new(Handle { shared })), writer))
}
