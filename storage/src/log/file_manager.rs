//! The task that creates and removes files, so that the writer does not have to wait for that. It preallocates the next
//! segment, removes segments, and writes body files.
//!
//! The files of removed segments are kept for a while and recycled. Overwriting blocks that were written before lets a
//! sync skip the metadata, and the kernel still has the pages cached. A file is recycled only after its last reader has
//! finished. Its old content is never mistaken for part of the new segment, because every group and header is bound to
//! its segment number.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kubemq_runtime::Instant;
use kubemq_runtime::sync::oneshot;

use super::bodies::file::UnsealedFile;
use super::bodies::writer::BodyWriter;
use super::disk_status::DiskStatus;
use super::page_cache::FileRange;
use super::segment::{self, FOOTER_RESERVE_BYTES, SegmentKind};
use super::shared::{Segment, Shared};
use super::types::SegmentInfo;
use super::{Body, release};
use crate::Error;
use crate::fs::{File, Inodes};

/// A job for the file manager.
pub(crate) enum FileJob {
    /// Check the free disk space, and remove recyclable files that have been unused for too long.
    CheckDisk,
    /// Check the free disk space, and remove all recyclable files unless a write of this size fits.
    PrepareWrite { bytes: u64, reply: oneshot::Sender<Result<(), Error>> },
    /// Preallocate a segment as soon as there is disk space and a file descriptor for it.
    Preallocate { reply: oneshot::Sender<Result<SpareSegment, Error>> },
    /// The preallocated segment is needed now. If it cannot be created, report the error instead of waiting.
    PreallocateNow,
    /// Remove segments that are known to be removable, unless they have changed.
    Remove { segments: Vec<SegmentInfo>, reply: oneshot::Sender<Result<(), Error>> },
    /// Advise the kernel to evict these file ranges from the page cache.
    EvictFromCache { ranges: Vec<FileRange> },
    /// Write bodies and sync them.
    Insert { bodies: Vec<Body>, reply: oneshot::Sender<Result<(), Error>> },
    /// Seal the body file that is being written.
    FinishBodyFile { reply: oneshot::Sender<Result<(), Error>> },
    /// Save the release mark, unless a higher one is saved.
    SetReleaseMark { entry: u64, reply: oneshot::Sender<Result<(), Error>> },
}

/// Max files kept for recycling.
pub const MAX_RECYCLABLE_FILES: usize = 8;
/// A recyclable file is removed if it is not used within this time.
pub const RECYCLE_TIMEOUT: Duration = Duration::from_secs(20);

/// A preallocated segment file whose directory entry is durable.
pub(crate) struct SpareSegment {
    pub(crate) number: u64,
    pub(crate) file: Arc<dyn File>,
    pub(crate) path: PathBuf,
    /// The capacity for write groups, in bytes.
    pub(crate) len: u64,
    /// The file is recycled from another segment.
    pub(crate) reused: bool,
}

/// One measurement of the disk.
struct Space {
    free: u64,
    reserve: u64,
    lacks_bytes: bool,
    inodes: Inodes,
}

impl Space {
    fn is_nearly_full(&self) -> bool {
        self.lacks_bytes || self.inodes == Inodes::Exhausted
    }
}

pub(crate) struct FileManager {
    shared: Arc<Shared>,
    bodies: BodyWriter,
    /// The pending request for a segment that could not be preallocated yet.
    pending_request: Option<oneshot::Sender<Result<SpareSegment, Error>>>,
    /// Removed segments whose files still exist because they are being read.
    removed: Vec<Segment>,
    /// Files of removed segments that can be recycled, each with the time of its removal, oldest first.
    recyclable: Vec<(PathBuf, Instant)>,
}

impl FileManager {
    pub(crate) fn new(shared: Arc<Shared>, unsealed: Vec<UnsealedFile>) -> Self {
        let bodies = BodyWriter::new(Arc::clone(&shared), unsealed);
        Self { shared, bodies, pending_request: None, removed: Vec::new(), recyclable: Vec::new() }
    }

    /// Runs jobs until the queue is closed.
    pub(crate) async fn run(mut self) {
        self.check_free_space().await;
        while let Some(job) = self.shared.file_jobs.pop().await {
            // The requester may have stopped waiting; the work is done regardless.
            match job {
                FileJob::CheckDisk => self.run_periodic_check().await,
                FileJob::PrepareWrite { bytes, reply } => {
                    self.prepare_write(bytes).await;
                    drop(reply.send(Ok(())));
                }
                FileJob::EvictFromCache { ranges } => self.evict_from_cache(ranges).await,
                FileJob::Preallocate { reply } => {
                    self.pending_request = Some(reply);
                    self.serve_pending_request(false).await;
                    // A fast writer can fill the disk between two periodic checks.
                    self.check_free_space().await;
                }
                FileJob::PreallocateNow => self.serve_pending_request(true).await,
                FileJob::Remove { segments, reply } => {
                    let removed = self.remove(segments).await;
                    if !self.recyclable.is_empty() {
                        self.serve_pending_request(false).await;
                    }
                    self.check_free_space().await;
                    drop(reply.send(removed));
                }
                FileJob::Insert { bodies, reply } => {
                    let inserted = self.bodies.insert(bodies).await;
                    self.check_free_space().await;
                    drop(reply.send(inserted));
                }
                FileJob::FinishBodyFile { reply } => {
                    self.bodies.finish_file().await;
                    drop(reply.send(Ok(())));
                }
                FileJob::SetReleaseMark { entry, reply } => drop(reply.send(release::write(&self.shared, entry).await)),
            }
        }
        self.remove_recyclable(Duration::ZERO).await;
    }

    /// Preallocates the requested segment. Unless it is needed now, a lack of disk space or file descriptors leaves the
    /// request pending.
    async fn serve_pending_request(&mut self, is_needed: bool) {
        let Some(reply) = self.pending_request.take() else { return };
        let mut allocated = self.preallocate().await;
        if allocated.as_ref().is_err_and(Error::is_out_of_files) {
            self.shared.files.close_idle();
            allocated = self.preallocate().await;
        }
        match allocated {
            Err(error) if !is_needed && (error.is_disk_full() || error.is_out_of_files()) => {
                self.pending_request = Some(reply)
            }
            // The writer may have exited.
            allocated => drop(reply.send(allocated)),
        }
    }

    async fn preallocate(&mut self) -> Result<SpareSegment, Error> {
        let shared = &self.shared;
        let number = shared.new_number();
        let path = segment::path(&shared.dir, number);
        let (len, recycled) = (shared.options.segment_bytes, self.recyclable.pop());
        let reused = recycled.is_some();
        let allocated = async {
            let file = match recycled {
                Some((recycled, _)) => {
                    shared.disk.rename(&recycled, &path).await?;
                    shared.disk.open(&path).await?
                }
                None => shared.disk.create(&path).await?,
            };
            file.allocate(len + FOOTER_RESERVE_BYTES).await?;
            file.sync_data().await?;
            shared.disk.sync_dir(&shared.dir).await?;
            Ok(file)
        };
        match allocated.await {
            Ok(file) => Ok(SpareSegment { number, file, path, len, reused }),
            Err(error) => {
                // The leftover file is harmless, and the next open would remove it too.
                if let Err(error) = shared.disk.remove(&path).await
                    && !error.is_missing()
                {
                    tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to remove a segment file whose preallocation failed");
                }
                Err(error)
            }
        }
    }

    async fn remove(&mut self, segments: Vec<SegmentInfo>) -> Result<(), Error> {
        let mut body_files = Vec::new();
        for SegmentInfo { number, bytes, bodies_only, .. } in segments {
            let mut index = self.shared.index.lock();
            if index.segments.get(&number).is_none_or(|segment| segment.end != bytes) {
                continue;
            }
            self.removed.extend(index.remove_segment(number));
            body_files.extend(bodies_only.then_some(number));
        }

        body_files.sort_unstable();
        self.bodies.forget(&body_files);
        self.remove_files().await
    }

    /// Removes or recycles the files of removed segments, except those that are being read.
    async fn remove_files(&mut self) -> Result<(), Error> {
        let before = self.removed.len();
        while let Some(position) = self.removed.iter().position(|segment| Arc::strong_count(&segment.file) == 1) {
            let segment = self.removed.swap_remove(position);
            // If disk space is low, free it immediately, but keep one file if the next segment could not be
            // preallocated.
            let is_scarce = self.shared.nearly_full.load(Ordering::Relaxed);
            let limit = if is_scarce { usize::from(self.pending_request.is_some()) } else { MAX_RECYCLABLE_FILES };
            if self.recyclable.len() < limit && self.is_recyclable(&segment).await {
                let recyclable_path = segment::recyclable_path(&segment.file.path);
                self.shared.disk.rename(&segment.file.path, &recyclable_path).await?;
                self.recyclable.push((recyclable_path, self.shared.clock.now()));
            } else {
                self.shared.disk.remove(&segment.file.path).await?;
            }
        }
        if self.removed.len() == before {
            return Ok(());
        }
        self.shared.disk.sync_dir(&self.shared.dir).await
    }

    /// Returns whether a file has the size that the next segment will need, and can be overwritten on a full disk.
    async fn is_recyclable(&self, segment: &Segment) -> bool {
        if segment.kind != SegmentKind::Log {
            return false;
        }

        let Ok(file) = self.shared.files.open(&segment.file).await else { return false };
        let needed = self.shared.options.segment_bytes + FOOTER_RESERVE_BYTES;
        !file.is_copied_on_write() && file.len().await.is_ok_and(|length| length == needed)
    }

    async fn evict_from_cache(&self, ranges: Vec<FileRange>) {
        for FileRange { segment, range } in ranges {
            // A removed file needs no eviction.
            let file = self.shared.index.lock().segments.get(&segment).map(|segment| Arc::clone(&segment.file));
            if let Some(file) = file
                && let Ok(file) = self.shared.files.open(&file).await
            {
                file.evict_from_cache(range).await;
            }
        }
    }

    async fn run_periodic_check(&mut self) {
        self.shared.disk_check_queued.store(false, Ordering::Relaxed);
        self.check_free_space().await;
        if let Err(error) = self.remove_files().await {
            tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to remove segment files after their last reader finished");
        }
        if !self.shared.nearly_full.load(Ordering::Relaxed) {
            self.serve_pending_request(false).await;
        }
        self.remove_recyclable(RECYCLE_TIMEOUT).await;
        self.bodies.seal_finished().await;
    }

    async fn prepare_write(&mut self, bytes: u64) {
        self.check_free_space().await;

        if !self.shared.has_space_for(bytes) {
            self.remove_recyclable(Duration::ZERO).await;
            self.check_free_space().await;
        }
    }

    /// Checks whether the disk is nearly full, and logs when that changes.
    async fn check_free_space(&mut self) {
        let was_full = self.shared.nearly_full.load(Ordering::Relaxed);
        let mut space = self.measure_space(was_full).await;

        // Files that are only kept for recycling must not cause a rejection.
        if !was_full && !self.recyclable.is_empty() && space.as_ref().is_some_and(Space::is_nearly_full) {
            self.remove_recyclable(Duration::ZERO).await;
            space = self.measure_space(was_full).await;
        }
        let Some(space) = space else { return };

        let is_full = space.is_nearly_full();
        let Space { free, reserve, lacks_bytes, inodes } = space;
        self.shared.free_bytes.store(free, Ordering::Relaxed);
        *self.shared.disk_status.lock() = DiskStatus { reserve, inodes };
        self.shared.nearly_full.store(is_full, Ordering::Relaxed);

        match (was_full, is_full) {
            (false, true) if !lacks_bytes => {
                tracing::error!("the disk has no inodes left; new messages are rejected until files are deleted");
            }
            (false, true) => {
                tracing::error!(
                    free,
                    reserve,
                    "the disk is nearly full; new messages are rejected until space is freed. The reserve is at least \
                     four segments, so lower store.segmentSize on a small disk"
                );
            }
            (true, false) => tracing::warn!(free, reserve, "the disk has enough free space again"),
            _ => {}
        }
    }

    /// Returns `None` if no reserve is configured or the disk cannot be queried.
    async fn measure_space(&self, was_full: bool) -> Option<Space> {
        let Shared { disk, dir, options, .. } = &*self.shared;
        if options.reserve_bytes == 0 {
            return None;
        }
        let (free, total) = match (disk.free_space(dir).await, disk.total_space(dir).await) {
            (Ok(free), Ok(total)) => (free, total),
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to check the free disk space");
                return None;
            }
        };

        let reserve = options.reserve_for(total);
        // Use hysteresis, or the state would flip with every segment.
        let lacks_bytes = free < if was_full { reserve + reserve / 8 } else { reserve };

        // A disk without free bytes may fail to create files too, which says nothing about its inodes.
        let inodes = if lacks_bytes { Inodes::Enough } else { disk.check_inodes(dir).await };
        Some(Space { free, reserve, lacks_bytes, inodes })
    }

    /// Removes the recyclable files that have waited for `min_age`. Any that cannot be removed now are removed by the
    /// next open.
    async fn remove_recyclable(&mut self, min_age: Duration) {
        let now = self.shared.clock.now();
        let expired = self.recyclable.partition_point(|(_, since)| now.since(*since) >= min_age);

        for (path, _) in self.recyclable.drain(..expired) {
            if let Err(error) = self.shared.disk.remove(&path).await {
                tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to remove a recyclable segment file");
            }
        }
    }
}

/// Returns the reason why one of `removed` must not be removed, if there is one.
pub(crate) fn removal_blocker(
    segments: &BTreeMap<u64, Segment>,
    purged: Option<u64>,
    removed: &[SegmentInfo],
) -> Option<&'static str> {
    removed.iter().find_map(|removed| {
        let segment = segments.get(&removed.number)?;
        let above = segment.range.is_some_and(|(_, last)| purged.is_none_or(|purged| purged < last));
        match segment.kind {
            SegmentKind::Bodies => None,
            SegmentKind::Log if !segment.sealed => Some("the segment is being written"),
            SegmentKind::Log if above => Some("the segment holds entries above the purge point"),
            SegmentKind::Log => None,
        }
    })
}
