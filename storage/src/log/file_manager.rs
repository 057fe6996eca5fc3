//! The task that creates and removes files, so that the writer does not have to wait for that. It prepares the
//! [spare segments](super::spares), removes segments, writes body files, and checks the free disk space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::bodies::file::UnsealedFile;
use super::bodies::writer::BodyWriter;
use super::disk_status::{DiskStatus, SendCapacity};
use super::flushed::FlushedWriter;
use super::jobs::FileJob;
use super::page_cache::FileRange;
use super::release;
use super::segment::SegmentKind;
use super::shared::{Segment, Shared};
use super::spares::{RECYCLE_TIMEOUT, SpareFiles, SpareSegment};
use super::types::SegmentInfo;
use crate::Error;
use crate::fs::Inodes;

/// One measurement of the disk.
struct Space {
    free: u64,
    /// The free bytes, plus the second spare segment.
    available: u64,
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
    spares: SpareFiles,
    flushed: FlushedWriter,
    /// Removed segments whose files still exist because they are being read.
    removed: Vec<Segment>,
}

impl FileManager {
    pub(crate) fn new(shared: Arc<Shared>, unsealed: Vec<UnsealedFile>) -> Self {
        Self {
            bodies: BodyWriter::new(Arc::clone(&shared), unsealed),
            spares: SpareFiles::new(Arc::clone(&shared)),
            flushed: FlushedWriter::new(Arc::clone(&shared)),
            removed: Vec::new(),
            shared,
        }
    }

    /// Runs jobs until the queue is closed. `spares` are the ones that recovery found.
    pub(crate) async fn run(mut self, spares: Vec<SpareSegment>) {
        self.spares.adopt(spares).await;
        self.flushed.update().await;
        self.check_free_space().await;

        while let Some(job) = self.shared.file_jobs.pop().await {
            // The requester may have stopped waiting; the work is done regardless.
            match job {
                FileJob::CheckDisk => self.run_periodic_check().await,
                FileJob::Refill => {
                    self.spares.refill().await;
                    // A fast writer can fill the disk between two periodic checks.
                    self.check_free_space().await;
                }
                FileJob::Allocate { need, reply } => {
                    let allocated = self.spares.allocate(need).await;
                    self.check_free_space().await;
                    drop(reply.send(allocated));
                }
                FileJob::ReleaseSpare { reply } => {
                    if self.shared.index.lock().allocation.unwritten_bytes() == 0 {
                        self.spares.release_last().await;
                    }
                    drop(reply.send(Ok(())));
                }
                FileJob::RecordFlushed { reply } => {
                    self.flushed.update().await;
                    drop(reply.send(Ok(())));
                }
                FileJob::EvictFromCache { ranges } => self.evict_from_cache(ranges).await,
                FileJob::Remove { segments, reply } => {
                    let removed = self.remove(segments).await;
                    self.spares.refill().await;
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
        self.spares.remove_recyclable(Duration::ZERO).await;
    }

    async fn remove(&mut self, segments: Vec<SegmentInfo>) -> Result<(), Error> {
        let mut body_files = Vec::new();
        for SegmentInfo { number, bytes, bodies_only, .. } in segments {
            let mut index = self.shared.index.lock();
            let has_changed = index.segments.get(&number).is_none_or(|segment| segment.end != bytes);
            // The newest log segment holds the hard state, also while it is sealed and has no successor yet.
            if has_changed || index.log_segments().next_back().is_some_and(|newest| newest.number == number) {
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
            self.spares.recycle(&segment).await?;
        }
        if self.removed.len() == before {
            return Ok(());
        }
        self.shared.disk.sync_dir(&self.shared.dir).await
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
        // On a nearly full disk, compaction needs the free space more than a spare that nothing has asked for yet.
        if !self.shared.nearly_full.load(Ordering::Relaxed) || self.spares.has_recyclable() {
            self.spares.refill().await;
        }
        self.spares.remove_recyclable(RECYCLE_TIMEOUT).await;
        self.bodies.seal_finished().await;
        self.flushed.update().await;
    }

    /// Checks whether the disk is nearly full, and logs when that changes.
    async fn check_free_space(&mut self) {
        let was_full = self.shared.nearly_full.load(Ordering::Relaxed);
        let next_index = self.shared.index.lock().synced_before;
        let mut space = self.measure_space(was_full).await;

        // Files that are only kept for recycling must not cause a rejection.
        if !was_full && self.spares.has_recyclable() && space.as_ref().is_some_and(Space::is_nearly_full) {
            self.spares.remove_recyclable(Duration::ZERO).await;
            space = self.measure_space(was_full).await;
        }
        let Some(space) = space else { return };

        let is_full = space.is_nearly_full();
        let Space { free, available, reserve, lacks_bytes, inodes } = space;
        // A send that starts above the reserve may end in its upper half.
        let bytes = if is_full { 0 } else { (available + self.spares.recyclable_bytes()).saturating_sub(reserve / 2) };
        let send_capacity = SendCapacity { bytes, next_index };

        self.shared.free_bytes.store(free, Ordering::Relaxed);
        *self.shared.disk_status.lock() = DiskStatus { reserve, inodes, send_capacity };
        self.shared.nearly_full.store(is_full, Ordering::Relaxed);

        match (was_full, is_full) {
            (false, true) if !lacks_bytes => {
                tracing::error!("the disk has no inodes left, so it has no space for sends until files are deleted");
            }
            (false, true) => {
                tracing::error!(
                    free,
                    reserve,
                    "the disk is nearly full, so it has no space for sends until some is freed. The reserve is at least \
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

        let lent = self.shared.lent_space.lock().bytes();
        let (free, total) = match (disk.free_space(dir).await, disk.total_space(dir).await) {
            (Ok(free), Ok(total)) => (free, total),
            (Err(error), _) | (_, Err(error)) => {
                tracing::warn!(error = %kubemq_runtime::chain(&error), "failed to check the free disk space");
                return None;
            }
        };

        let reserve = options.reserve_for(total);
        let available = (free + self.spares.spare_bytes()).saturating_sub(options.segment_bytes);
        // Use hysteresis, or the state would flip with every segment.
        let margin = if was_full { reserve / 8 + lent.max(self.shared.lent_space.lock().bytes()) } else { 0 };
        let lacks_bytes = available < reserve + margin;

        // A disk without free bytes may fail to create files too, which says nothing about its inodes.
        let inodes = if lacks_bytes { Inodes::Enough } else { disk.check_inodes(dir).await };
        Some(Space { free, available, reserve, lacks_bytes, inodes })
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
