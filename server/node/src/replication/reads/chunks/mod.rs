//! Downloads parts of objects from the bucket, and caches them in memory.
//!
//! A sequential reader requests whole *chunks*, which start at multiples of the chunk size. A lookup downloads only the
//! bytes that it needs, unless their chunk is here. Each download is a task of its own, so all readers share it, and it
//! continues when they give up.

mod entries;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kubemq_broker::ObjectId;
use kubemq_runtime::sync::{Semaphore, watch};
use kubemq_runtime::{Instant, OnFailure, Runtime};
use kubemq_storage::bucket::{Bucket as _, BucketError};
use parking_lot::Mutex;

pub(super) use self::entries::Extent;
use self::entries::{Entries, Entry};
use crate::packs::PackError;
use crate::types::bucket::BucketHandle;
use crate::types::log_limiter::LogLimiter;

/// The cache gets this fraction of the index's limit, in addition to that limit.
const INDEX_FRACTION: u64 = 4;
/// The min capacity by default.
pub const MIN_CHUNK_CACHE_BYTES: u64 = 64 << 20;
/// The max capacity by default.
pub const MAX_CHUNK_CACHE_BYTES: u64 = 256 << 20;
/// How many downloads run at once.
pub const MAX_DOWNLOADS: u64 = 16;
/// How many downloads may be running or queued.
pub const MAX_PENDING_DOWNLOADS: u64 = 1024;
/// How long a reader waits for a download. The download itself continues.
pub const DOWNLOAD_WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a failed or corrupt download is not repeated.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_secs(1);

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

/// The result of requesting chunks.
#[derive(Default)]
pub(super) struct Requested {
    /// The downloads that have not succeeded yet. They keep no chunk in memory.
    pub(super) missing: Vec<Download<()>>,
    /// Whether the reader is the first to reach one of the chunks.
    pub(super) is_new: bool,
}

/// The downloads of one node. Dropping it cancels them.
pub(crate) struct ChunkCache {
    bucket: Option<BucketHandle>,
    runtime: Runtime,
    chunk_bytes: u64,
    capacity: u64,
    max_downloads: u64,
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
        let max_downloads = MAX_DOWNLOADS.min(capacity / chunk_bytes / 4);

        Self {
            bucket,
            runtime,
            chunk_bytes,
            capacity,
            max_downloads,
            permits: Arc::new(Semaphore::new(max_downloads as usize)),
            entries: Arc::new(Mutex::new(Entries::new(capacity - max_downloads * chunk_bytes))),
            failure_log: LogLimiter::default(),
            last_unreadable: Mutex::new(None),
        }
    }

    /// Returns the memory in use, and its limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let entries = self.entries.lock();
        let running = entries.pending().min(self.max_downloads);

        (entries.bytes() + running * self.chunk_bytes, self.capacity)
    }

    /// Returns the chunks that hold a range of an object.
    pub(super) fn chunks_of(&self, object: ObjectId, range: &Range<u64>) -> impl Iterator<Item = Extent> + use<> {
        let size = self.chunk_bytes;
        let numbers = range.start / size..range.end.div_ceil(size);

        numbers.map(move |number| Extent { object, start: number * size, end: (number + 1) * size })
    }

    /// Starts the downloads of the chunks that a reader needs now, up to half of the cache.
    pub(super) fn request(&self, chunks: impl IntoIterator<Item = Extent>) -> Result<Requested, DownloadError> {
        let mut entries = self.entries.lock();
        let mut requested = Requested::default();

        for chunk in chunks.into_iter().take((self.capacity / self.chunk_bytes / 2) as usize) {
            let entry = self.get_or_start(&mut entries, chunk)?;
            requested.is_new |= !std::mem::replace(&mut entry.is_reached, true);
            entry.prefetched_at = None;

            if *entry.completion.borrow() != Some(Ok(())) {
                requested.missing.push(entry.completion.subscribe());
            }
        }
        Ok(requested)
    }

    /// Starts the downloads of chunks that a reader will need soon. They never queue, and get at most a quarter of the
    /// cache, so that many replays do not evict each other's chunks before they are read.
    pub(super) fn prefetch(&self, chunks: &[Extent]) {
        let now = self.runtime.clock.now();
        let mut entries = self.entries.lock();
        let mut unread = entries.prefetched(now);

        for chunk in chunks {
            if entries.get(*chunk, now).is_some() {
                continue;
            }
            if entries.pending() >= self.max_downloads || unread >= self.capacity / self.chunk_bytes / 4 {
                return;
            }

            let Ok(entry) = self.get_or_start(&mut entries, *chunk) else { return };
            entry.prefetched_at = Some(now);
            unread += 1;
        }
    }

    /// Starts the download with which [`Self::read`] would begin. That call reports any failure.
    pub(super) fn start_reading(&self, object: ObjectId, range: &Range<u64>) {
        if let Some(chunk) = self.chunks_of(object, range).next() {
            self.download_part(chunk, range).ok();
        }
    }

    /// Returns a copy of a range of an object. It is shorter if the object is.
    pub(super) async fn read(&self, object: ObjectId, range: &Range<u64>) -> Result<Bytes, DownloadError> {
        let mut copy = BytesMut::new();

        for chunk in self.chunks_of(object, range) {
            let (extent, download) = self.download_part(chunk, range)?;
            let content = self.wait(download).await?;

            let wanted = chunk.within(range);
            let index_of = |offset: u64| content.len().min((offset - extent.start) as usize);
            copy.reserve((range.end - wanted.start) as usize);
            copy.extend_from_slice(&content[index_of(wanted.start)..index_of(wanted.end)]);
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

        for extent in self.chunks_of(object, range).flat_map(|chunk| [chunk, chunk.within(range)]) {
            if let Some(entry) = entries.get(extent, now) {
                entry.is_faulty = true;
            }
        }
    }

    /// Waits for all downloads, and forgets them.
    #[cfg(test)]
    pub(super) async fn clear(&self) {
        while !self.entries.lock().clear_if_idle() {
            self.runtime.clock.sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the download of a chunk if there is one, or else that of only its bytes within `range`.
    fn download_part(&self, chunk: Extent, range: &Range<u64>) -> Result<(Extent, Download<Bytes>), DownloadError> {
        let mut entries = self.entries.lock();
        let has_chunk = entries.get(chunk, self.runtime.clock.now()).is_some();
        let extent = if has_chunk { chunk } else { chunk.within(range) };

        Ok((extent, self.get_or_start(&mut entries, extent)?.content.subscribe()))
    }

    fn get_or_start<'a>(&self, entries: &'a mut Entries, extent: Extent) -> Result<&'a mut Entry, DownloadError> {
        let bucket = self.bucket.as_ref().ok_or(DownloadError::NoBucket)?;
        if entries.get(extent, self.runtime.clock.now()).is_none() && entries.pending() >= MAX_PENDING_DOWNLOADS {
            return Err(DownloadError::QueueFull);
        }

        Ok(entries.get_or_insert_with(extent, || self.start(bucket.clone(), extent)))
    }

    fn start(&self, bucket: BucketHandle, extent: Extent) -> Entry {
        let entries = Arc::downgrade(&self.entries);
        let permits = Arc::clone(&self.permits);
        let clock = self.runtime.clock.clone();

        let task = self.runtime.tasks.spawn("bucket-download", OnFailure::Log, async move {
            let _permit = permits.acquire().await;
            let outcome = bucket.get(&extent.object.name(), extent.start..extent.end).await;

            if let Some(entries) = entries.upgrade() {
                entries.lock().complete(extent, outcome.map_err(DownloadError::Bucket), clock.now());
            }
        });
        Entry::new(task.abort_on_drop())
    }
}
