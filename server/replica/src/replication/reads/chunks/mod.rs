//! Downloads parts of objects from the bucket, and caches them in memory.
//!
//! An object is divided into *chunks*, which start at multiples of the chunk size. A sequential reader downloads all
//! that its partition has in a chunk, and a lookup only the bytes that it needs. Each download is a task of its own, so all
//! readers share it, and it continues when they give up.

mod entries;
mod sequential;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kubemq_broker::ObjectId;
use kubemq_formats::packs::PackError;
use kubemq_runtime::sync::{Semaphore, watch};
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_status::LogLimiter;
use kubemq_storage::bucket::{Bucket as _, BucketError};
use parking_lot::Mutex;

use self::entries::{Entries, Entry, Extent};
pub(super) use self::sequential::{BlockPart, Requested};
use crate::bucket::BucketHandle;

/// The cache gets this fraction of the index's limit, in addition to that limit.
const INDEX_FRACTION: u64 = 4;
/// The min capacity by default.
pub const MIN_CHUNK_CACHE_BYTES: u64 = 16 << 20;
/// The max capacity by default.
pub const MAX_CHUNK_CACHE_BYTES: u64 = 256 << 20;
/// How many downloads run at once.
pub const MAX_DOWNLOADS: u64 = 16;
/// How many downloads may be running or queued.
pub const MAX_PENDING_DOWNLOADS: u64 = 1024;
/// How long a reader waits for a download. The download itself continues.
pub const DOWNLOAD_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a failed or corrupt download is not repeated.
pub const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The sizes of the cache for offloaded events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkCacheOptions {
    /// The max size of one download.
    pub chunk_bytes: u64,
    /// The max memory, including the downloads in progress. With `None`, it follows from the index's limit.
    pub capacity_bytes: Option<u64>,
}

impl Default for ChunkCacheOptions {
    fn default() -> Self {
        Self { chunk_bytes: 1 << 20, capacity_bytes: None }
    }
}

/// Why a part of an object is not available now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DownloadError {
    #[error("this node has no bucket; set bucket.url")]
    NoBucket,
    #[error("too many reads are waiting for the bucket")]
    QueueFull,
    #[error("timed out waiting for the bucket")]
    TimedOut,
    #[error(transparent)]
    Bucket(BucketError),
    #[error("the object is corrupt: {0}")]
    Corrupt(String),
}

impl DownloadError {
    /// Returns whether the rest of the bucket may work, so that only the readers of this object notice.
    pub(super) fn is_about_object(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Bucket(BucketError::NotFound | BucketError::Denied(_)))
    }
}

impl From<PackError> for DownloadError {
    fn from(error: PackError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

/// The outcome of a download, once it has one.
pub(super) type Download<T> = watch::Receiver<Option<Result<T, DownloadError>>>;

/// The downloads of one node. Dropping it cancels them.
pub(crate) struct ChunkCache {
    bucket: Option<BucketHandle>,
    runtime: Runtime,
    chunk_bytes: u64,
    capacity: u64,
    /// The memory of the running downloads. Each of the [`MAX_DOWNLOADS`] permits stands for an equal part of it.
    running_bytes: u64,
    permits: Arc<Semaphore>,
    entries: Arc<Mutex<Entries>>,
    pub(super) failure_log: LogLimiter,
    /// When a read last failed because of its object, and the error.
    pub(super) last_unreadable: Mutex<Option<(Instant, String)>>,
}

impl ChunkCache {
    /// Returns an empty cache for a node whose index may use `index_bytes`.
    pub(crate) fn new(
        bucket: Option<BucketHandle>,
        runtime: Runtime,
        options: ChunkCacheOptions,
        index_bytes: u64,
    ) -> Self {
        let chunk_bytes = options.chunk_bytes.max(1);
        let default_capacity = (index_bytes / INDEX_FRACTION).clamp(MIN_CHUNK_CACHE_BYTES, MAX_CHUNK_CACHE_BYTES);
        let capacity = options.capacity_bytes.unwrap_or(default_capacity).max(4 * chunk_bytes);
        let running_bytes = (MAX_DOWNLOADS * chunk_bytes).min(capacity / 4);

        Self {
            bucket,
            runtime,
            chunk_bytes,
            capacity,
            running_bytes,
            permits: Arc::new(Semaphore::new(MAX_DOWNLOADS as usize)),
            entries: Arc::new(Mutex::new(Entries::new(capacity - running_bytes, chunk_bytes))),
            failure_log: LogLimiter::default(),
            last_unreadable: Mutex::new(None),
        }
    }

    /// Returns the memory in use, and its limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let entries = self.entries.lock();
        let running = (entries.pending() * self.chunk_bytes).min(self.running_bytes);

        (entries.bytes() + running, self.capacity)
    }

    /// Returns the chunks that hold a range of an object.
    fn chunks_of(&self, object: ObjectId, range: &Range<u64>) -> impl Iterator<Item = Extent> + use<> {
        let size = self.chunk_bytes;
        let numbers = range.start / size..range.end.div_ceil(size);

        numbers.map(move |number| Extent { object, start: number * size, end: (number + 1) * size })
    }

    /// Starts the download with which [`Self::read`] would begin. That call reports any failure.
    pub(super) fn start_reading(&self, object: ObjectId, range: &Range<u64>) {
        if let Some(chunk) = self.chunks_of(object, range).next() {
            self.download_part(chunk.within(range)).ok();
        }
    }

    /// Returns a copy of a range of an object. It is shorter if the object is.
    pub(super) async fn read(&self, object: ObjectId, range: &Range<u64>) -> Result<Bytes, DownloadError> {
        let mut copy = BytesMut::new();

        for part in self.chunks_of(object, range).map(|chunk| chunk.within(range)) {
            let (extent, download) = self.download_part(part)?;
            let content = self.wait(download).await?;

            copy.reserve((range.end - part.start) as usize);
            copy.extend_from_slice(part.slice_of(&content, extent.start));
            self.record_read(part);
        }
        Ok(copy.freeze())
    }

    /// Waits for a download.
    pub(super) async fn wait<T: Clone>(&self, mut download: Download<T>) -> Result<T, DownloadError> {
        self.runtime.clock.timeout(DOWNLOAD_WAIT_TIMEOUT, download.wait_for(Option::is_some)).await.ok();

        let outcome = download.borrow().clone();
        outcome.unwrap_or(Err(DownloadError::TimedOut))
    }

    /// Records that a range is corrupt, so that it is downloaded again after a backoff. Its neighbors stay readable.
    pub(super) fn mark_corrupt(&self, object: ObjectId, range: &Range<u64>) {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();

        for chunk in self.chunks_of(object, range) {
            if let Some((_, entry)) = entries.find(chunk.within(range), now) {
                entry.is_faulty = true;
            }
        }
    }

    /// Waits for all downloads, and forgets them.
    pub(super) async fn clear(&self) {
        while !self.entries.lock().clear_if_idle() {
            self.runtime.clock.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns a download that holds `part`. If there is none, it starts one of only that part.
    fn download_part(&self, part: Extent) -> Result<(Extent, Download<Bytes>), DownloadError> {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();

        loop {
            if let Some((extent, entry)) = entries.find(part, now) {
                return Ok((extent, entry.content.subscribe()));
            }
            self.start(&mut entries, &BTreeSet::from([part]), None)?;
        }
    }

    /// Lets a download be evicted first once its end has been read.
    fn record_read(&self, part: Extent) {
        let now = self.runtime.clock.now();

        if let Some((extent, entry)) = self.entries.lock().find(part, now) {
            entry.wanted_at = (entry.wanted_at.is_some() && part.end < extent.end).then_some(now);
        }
    }

    /// Starts the downloads of extents that have none. Adjacent ones in the same chunk share a request.
    fn start(
        &self,
        entries: &mut Entries,
        extents: &BTreeSet<Extent>,
        wanted_at: Option<Instant>,
    ) -> Result<(), DownloadError> {
        let bucket = self.bucket.as_ref().ok_or(DownloadError::NoBucket)?;
        if entries.pending() + extents.len() as u64 > MAX_PENDING_DOWNLOADS {
            return Err(DownloadError::QueueFull);
        }

        let extents: Vec<Extent> = extents.iter().copied().collect();
        let are_adjacent = |one: &Extent, next: &Extent| {
            one.object == next.object && one.end == next.start && !next.start.is_multiple_of(self.chunk_bytes)
        };
        for adjacent in extents.chunk_by(are_adjacent) {
            let task = Arc::new(self.spawn_download(bucket.clone(), adjacent.to_vec()));
            for extent in adjacent {
                entries.insert(*extent, Entry::new(Arc::clone(&task), wanted_at));
            }
        }
        Ok(())
    }

    fn spawn_download(&self, bucket: BucketHandle, adjacent: Vec<Extent>) -> AbortOnDrop<()> {
        let entries = Arc::downgrade(&self.entries);
        let permits = Arc::clone(&self.permits);
        let clock = self.runtime.clock.clone();
        let whole = Extent { end: adjacent[adjacent.len() - 1].end, ..adjacent[0] };
        let permit_count = (whole.bytes() * MAX_DOWNLOADS).div_ceil(self.running_bytes) as u32;

        let task = self.runtime.tasks.spawn("bucket-download", OnFailure::Log, async move {
            let _permits = permits.acquire_many(permit_count).await;
            let outcome = bucket.get(&whole.object.name(), whole.start..whole.end).await;
            let Some(entries) = entries.upgrade() else { return };

            // Each extent gets a copy, so that evicting it frees its memory.
            for extent in adjacent {
                let content = match &outcome {
                    Ok(content) => Ok(Bytes::copy_from_slice(extent.slice_of(content, whole.start))),
                    Err(error) => Err(DownloadError::Bucket(error.clone())),
                };
                entries.lock().complete(extent, content, clock.now());
            }
        });
        task.abort_on_drop()
    }
}
