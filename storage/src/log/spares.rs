//! Prepares the segments that the writer uses next. It is part of the file manager's task.
//!
//! The files of removed segments are kept for a while and recycled. That needs no free disk space. Overwriting blocks
//! that were written before also lets a sync skip the metadata, and the kernel still has the pages cached. The old
//! content is never mistaken for part of the new segment, because every group and header is bound to its segment
//! number.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kubemq_runtime::{Instant, chain};

use super::allocation::Need;
use super::segment::{self, FOOTER_RESERVE_BYTES, SegmentKind};
use super::shared::{Segment, Shared};
use crate::Error;
use crate::fs::{File, small};

/// How many segments are allocated ahead of the active one.
pub const SPARE_SEGMENTS: usize = 2;
/// Max files kept for recycling.
pub const MAX_RECYCLABLE_FILES: usize = 8;
/// A recyclable file is removed if it is not used within this time.
pub const RECYCLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The capacity of the segment that is used if the disk has no space for a normal one.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;

/// A preallocated segment file.
pub(crate) struct SpareSegment {
    pub(crate) number: u64,
    pub(crate) file: Arc<dyn File>,
    pub(crate) path: PathBuf,
    /// The capacity for write groups, in bytes.
    pub(crate) len: u64,
    /// The file is recycled from another segment.
    pub(crate) reused: bool,
}

/// Returns whether an existing file can become a spare: it has the normal size, and overwriting it needs no space.
pub(crate) async fn is_reusable(file: &dyn File, segment_bytes: u64) -> bool {
    !file.is_copied_on_write() && file.len().await.is_ok_and(|len| len == segment_bytes + FOOTER_RESERVE_BYTES)
}

/// Creates or recycles segment files before the writer needs them.
pub(crate) struct SpareFiles {
    shared: Arc<Shared>,
    /// Files of removed segments that can be recycled, each with the time of its removal, oldest first.
    recyclable: Vec<(PathBuf, Instant)>,
    /// The I/O error after which no more spares are made, so that the log stops when it needs one.
    failure: Option<Error>,
}

impl SpareFiles {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, recyclable: Vec::new(), failure: None }
    }

    /// Keeps the spares of the previous process. On a full disk, they might not be allocated again.
    pub(crate) async fn adopt(&mut self, found: Vec<SpareSegment>) {
        for spare in found {
            match self.make_durable(&*spare.file, spare.len, true).await {
                Ok(()) => self.shared.index.lock().allocation.spares.push_back(spare),
                Err(error) => {
                    self.remove(&spare.path).await;
                    self.record_failure(&error);
                }
            }
        }
    }

    /// Adds one spare if one is missing and the disk allows it, and a second if a recyclable file is left.
    pub(crate) async fn refill(&mut self) {
        while self.missing() > 0 && self.add(self.segment_bytes()).await.is_ok() && self.has_recyclable() {}
    }

    /// Adds or extends spares until the need is met.
    pub(crate) async fn allocate(&mut self, need: Need) -> Result<(), Error> {
        let segment_bytes = self.segment_bytes();
        while self.missing() > 0 && !self.meets(need) {
            let Err(error) = self.add(segment_bytes).await else { continue };
            if !self.shared.index.lock().allocation.spares.is_empty() {
                break;
            }
            if !error.is_disk_full() || segment_bytes <= SMALL_SEGMENT_BYTES {
                return Err(error);
            }

            self.add(SMALL_SEGMENT_BYTES).await?;
            break;
        }
        if self.meets(need) {
            return Ok(());
        }

        match self.extend_next(need).await {
            Err(error) if error.is_disk_full() && self.has_recyclable() => {
                self.remove_recyclable(Duration::ZERO).await;
                self.extend_next(need).await
            }
            // No write can reach the second spare while the writer waits for the first.
            Err(error) if error.is_disk_full() && matches!(need, Need::Segment(_)) => {
                self.release_last().await;
                self.extend_next(need).await
            }
            extended => extended,
        }
    }

    /// Removes the last spare, unless it is the only one.
    pub(crate) async fn release_last(&mut self) {
        let released = {
            let spares = &mut self.shared.index.lock().allocation.spares;
            if spares.len() > 1 { spares.pop_back() } else { None }
        };

        if let Some(SpareSegment { file, path, .. }) = released {
            // An open file keeps its space.
            drop(file);
            self.remove(&path).await;
            // Some file systems free the space only with their next commit.
            self.shared.disk.sync_dir(&self.shared.dir).await.ok();
        }
    }

    /// Returns the capacity of the spares, as far as it is the normal one.
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.shared.index.lock().allocation.spares.iter().map(|spare| spare.len.min(self.segment_bytes())).sum()
    }

    pub(crate) fn recyclable_bytes(&self) -> u64 {
        self.recyclable.len() as u64 * self.segment_bytes()
    }

    pub(crate) fn has_recyclable(&self) -> bool {
        !self.recyclable.is_empty()
    }

    /// Keeps the file of a removed segment for recycling, or removes it. A nearly full disk keeps only what the
    /// spares lack.
    pub(crate) async fn recycle(&mut self, segment: &Segment) -> Result<(), Error> {
        let path = &segment.file.path;
        let limit = if self.shared.nearly_full.load(Ordering::Relaxed) { self.missing() } else { MAX_RECYCLABLE_FILES };
        if self.recyclable.len() >= limit || !self.is_recyclable(segment).await {
            return self.shared.disk.remove(path).await;
        }

        let recyclable_path = segment::recyclable_path(path);
        match self.shared.disk.rename(path, &recyclable_path).await {
            // A rename can fail on a full disk, if the directory has to grow.
            Err(error) if error.is_disk_full() => return self.shared.disk.remove(path).await,
            renamed => renamed?,
        }

        self.recyclable.push((recyclable_path, self.shared.clock.now()));
        Ok(())
    }

    /// Removes the recyclable files that have waited for `min_age`.
    pub(crate) async fn remove_recyclable(&mut self, min_age: Duration) {
        let now = self.shared.clock.now();
        let count = self.recyclable.partition_point(|(_, since)| now.since(*since) >= min_age);
        let expired: Vec<(PathBuf, Instant)> = self.recyclable.drain(..count).collect();

        for (path, _) in expired {
            self.remove(&path).await;
        }
    }

    fn segment_bytes(&self) -> u64 {
        self.shared.options.segment_bytes
    }

    fn meets(&self, need: Need) -> bool {
        self.shared.index.lock().allocation.meets(need, self.segment_bytes())
    }

    /// Returns how many spares of the normal size are missing.
    fn missing(&self) -> usize {
        let index = self.shared.index.lock();
        let present = index.allocation.spares.iter().filter(|spare| spare.len >= self.segment_bytes()).count();
        SPARE_SEGMENTS.saturating_sub(present)
    }

    async fn is_recyclable(&self, segment: &Segment) -> bool {
        if segment.kind != SegmentKind::Log {
            return false;
        }

        let Ok(file) = self.shared.files.open(&segment.file).await else { return false };
        is_reusable(&*file, self.segment_bytes()).await
    }

    /// Adds a spare with this capacity. It replaces a small one.
    async fn add(&mut self, len: u64) -> Result<(), Error> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }

        let mut created = self.create(len).await;
        if created.as_ref().is_err_and(Error::is_out_of_files) {
            self.shared.files.close_idle();
            created = self.create(len).await;
        }
        let spare = created.inspect_err(|error| self.record_failure(error))?;

        let replaced = {
            let spares = &mut self.shared.index.lock().allocation.spares;
            let replaced = spares.pop_back_if(|last| last.len < len);
            spares.push_back(spare);
            replaced
        };
        if let Some(replaced) = replaced {
            self.remove(&replaced.path).await;
        }
        Ok(())
    }

    async fn create(&mut self, len: u64) -> Result<SpareSegment, Error> {
        let number = self.shared.new_number();
        let path = segment::path(&self.shared.dir, number);
        let recycled = if len == self.segment_bytes() { self.recyclable.pop() } else { None };
        let reused = recycled.is_some();

        let disk = &self.shared.disk;
        let created = async {
            let file = match &recycled {
                Some((recycled, _)) => {
                    disk.rename(recycled, &path).await?;
                    disk.open(&path).await?
                }
                None => disk.create(&path).await?,
            };
            self.make_durable(&*file, len, reused).await.map(|()| file)
        };

        match created.await {
            Ok(file) => Ok(SpareSegment { number, file, path, len, reused }),
            Err(error) => {
                self.remove(&path).await;
                if let Some((recycled, _)) = &recycled {
                    self.remove(recycled).await;
                }
                Err(error)
            }
        }
    }

    /// Allocates a spare's space, and syncs its length and its directory entry.
    async fn make_durable(&self, file: &dyn File, len: u64, was_allocated: bool) -> Result<(), Error> {
        match file.allocate(len + FOOTER_RESERVE_BYTES).await {
            // The call only fills the holes of a copied file, but a full XFS rejects it even if there are none.
            Err(error) if error.is_disk_full() && was_allocated => {}
            allocated => allocated?,
        }

        file.sync_data().await?;
        self.shared.disk.sync_dir(&self.shared.dir).await
    }

    /// Extends the next spare, for a frame that is larger than a segment.
    async fn extend_next(&self, need: Need) -> Result<(), Error> {
        // The writer must not start a file whose length may still be reset.
        let (len, mut spares) = {
            let allocation = &mut self.shared.index.lock().allocation;
            (allocation.required_len(need, self.segment_bytes()), std::mem::take(&mut allocation.spares))
        };

        let extended = match spares.front_mut() {
            Some(next) if next.len < len => extend(next, len).await,
            _ => Ok(()),
        };
        self.shared.index.lock().allocation.spares = spares;
        extended
    }

    fn record_failure(&mut self, error: &Error) {
        if !error.is_disk_full() && !error.is_out_of_files() {
            self.failure = Some(error.clone());
        }
    }

    /// Removes a file that holds no data. If that fails, the next open removes it.
    async fn remove(&self, path: &Path) {
        if let Err(error) = small::remove(&*self.shared.disk, path).await {
            tracing::warn!(error = %chain(&error), "failed to remove an unused segment file");
        }
    }
}

async fn extend(spare: &mut SpareSegment, len: u64) -> Result<(), Error> {
    if let Err(error) = spare.file.allocate(len + FOOTER_RESERVE_BYTES).await {
        // A failed allocation keeps what it got.
        spare.file.set_len(spare.len + FOOTER_RESERVE_BYTES).await?;
        return Err(error);
    }

    spare.len = len;
    Ok(())
}
