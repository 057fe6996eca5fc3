//! A node's handle to its bucket, which counts the requests and remembers their failures.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_formats::document::UnreadableDocument;
use kubemq_runtime::{Clock, Instant};
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use parking_lot::Mutex;

/// The default of `bucket.deleteDelay`.
pub const DEFAULT_DELETE_DELAY: Duration = Duration::from_secs(7 * 24 * 3600);

/// The back ends detect stalls. This timeout, plus the time for the request's size at the rate below, also ends a
/// request that only trickles.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 16 << 10;
/// A larger range means "up to the end", and adds no more time.
const LARGEST_TRANSFER_BYTES: u64 = 64 << 20;
/// A failure is no longer reported once no request of its kind has ended for this long.
const FAILURE_TTL: Duration = Duration::from_secs(300);

/// A bucket and its settings.
#[derive(Clone)]
pub struct BucketOptions {
    /// The URL, for display. It contains no credentials.
    pub url: String,
    /// The back end.
    pub store: Arc<dyn Bucket>,
    /// How long objects remain after the cluster has stopped using them.
    pub delete_delay: Duration,
    /// How often every node reads the marker.
    pub check_interval: Duration,
    /// How often the leader writes a new token into the marker.
    pub token_interval: Duration,
    /// The time for a request, in addition to the time for its size.
    pub request_timeout: Duration,
    /// A number that changes when the data directory is copied, if the file system offers one.
    pub directory_id: Option<u64>,
}

impl BucketOptions {
    /// Returns the default settings.
    #[must_use]
    pub fn new(url: impl Into<String>, store: Arc<dyn Bucket>) -> Self {
        Self {
            url: url.into(),
            store,
            delete_delay: DEFAULT_DELETE_DELAY,
            check_interval: Duration::from_secs(10),
            token_interval: Duration::from_secs(600),
            request_timeout: REQUEST_TIMEOUT,
            directory_id: None,
        }
    }
}

impl fmt::Debug for BucketOptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("BucketOptions").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Why the cluster must not write to the bucket or delete from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotOwner {
    /// This node has no bucket.
    #[error("this node has no bucket: set bucket.url")]
    NoBucket,
    /// The marker has not been written or checked yet, or there is no leader.
    #[error("the cluster has not yet confirmed that it owns the bucket")]
    Unconfirmed,
    /// The cluster's claim is unreadable.
    #[error(transparent)]
    Unreadable(#[from] UnreadableDocument),
    /// The cluster is on hold.
    #[error("the broker is on hold until you run `kubemq cluster resume`")]
    OnHold,
    /// The cluster that the data came from may still run.
    #[error(
        "this cluster was restored, recovered, copied or put on hold; if no other cluster uses the bucket, run \
         `kubemq bucket adopt`"
    )]
    NotAdopted,
    /// The marker has a token that this cluster does not know.
    #[error(
        "another cluster or a copy of this one has claimed the bucket; correct bucket.url, get that cluster's data with \
         `kubemq backup restore`, or stop that cluster and run `kubemq bucket adopt`"
    )]
    Foreign,
    /// The bucket has no marker, but data that this cluster did not write.
    #[error(
        "the bucket holds backups or events of another cluster; correct bucket.url, get that cluster's data with \
         `kubemq backup restore`, or run `kubemq bucket adopt`"
    )]
    NotEmpty,
    /// The marker that this cluster wrote is gone.
    #[error(
        "the bucket lacks this cluster's marker, owner.json; check bucket.url and the mount, or run \
         `kubemq bucket adopt` if the bucket is the right one"
    )]
    MarkerMissing,
    /// The marker could not be read or written.
    #[error(transparent)]
    Bucket(#[from] BucketError),
}

/// The kinds of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// An upload.
    Put,
    /// A download.
    Get,
    /// A deletion.
    Delete,
    /// A page of a listing.
    List,
}

impl RequestKind {
    /// All kinds.
    pub const ALL: [Self; 4] = [Self::Put, Self::Get, Self::Delete, Self::List];

    /// Returns the name in metrics and messages.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Delete => "delete",
            Self::List => "list",
        }
    }
}

/// The totals of one kind of request since the node started.
#[derive(Clone, Debug, Default)]
pub struct RequestTotals {
    /// The requests that have ended.
    pub requests: u64,
    /// Those that failed. The response that an object does not exist, or is retained, is no failure.
    pub failures: u64,
    /// The content that was transferred.
    pub bytes: u64,
    /// Set if the latest request failed.
    failure: Option<(Instant, BucketError)>,
}

/// The bucket of a node. Clones share it.
#[derive(Clone)]
pub struct BucketHandle(Arc<Shared>);

struct Shared {
    options: BucketOptions,
    clock: Clock,
    totals: Mutex<[RequestTotals; 4]>,
    ownership: Mutex<Result<(), NotOwner>>,
    marker_version: AtomicU64,
}

impl BucketHandle {
    /// Returns a handle that has counted nothing yet.
    #[must_use]
    pub fn new(options: BucketOptions, clock: Clock) -> Self {
        let ownership = Mutex::new(Err(NotOwner::Unconfirmed));
        Self(Arc::new(Shared {
            options,
            clock,
            totals: Mutex::default(),
            ownership,
            marker_version: AtomicU64::new(0),
        }))
    }

    /// Returns the URL, which contains no credentials.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.0.options.url
    }

    /// Returns how long objects remain after the cluster has stopped using them.
    #[must_use]
    pub fn delete_delay(&self) -> Duration {
        self.0.options.delete_delay
    }

    /// Returns the totals of one kind of request.
    #[must_use]
    pub fn totals(&self, kind: RequestKind) -> RequestTotals {
        self.0.totals.lock()[kind as usize].clone()
    }

    /// Returns a kind of request whose latest attempt failed, and the error.
    #[must_use]
    pub fn failure(&self) -> Option<(RequestKind, BucketError)> {
        RequestKind::ALL.into_iter().find_map(|kind| {
            let (failed_at, error) = self.totals(kind).failure?;
            (self.0.clock.now().since(failed_at) < FAILURE_TTL).then_some((kind, error))
        })
    }

    /// Returns the options with which the bucket was opened.
    pub fn options(&self) -> &BucketOptions {
        &self.0.options
    }

    /// Returns the result of this node's latest check of the marker.
    ///
    /// # Errors
    ///
    /// [`NotOwner`] unless that check found that the bucket belongs to this cluster.
    pub fn ownership(&self) -> Result<(), NotOwner> {
        self.0.ownership.lock().clone()
    }

    /// Records the result of the last check of the cluster's claim to the bucket.
    pub fn set_ownership(&self, ownership: Result<(), NotOwner>) {
        *self.0.ownership.lock() = ownership;
    }

    /// Returns the number of the marker's last version when this node last read it.
    pub fn marker_version(&self) -> u64 {
        self.0.marker_version.load(Ordering::Relaxed)
    }

    /// Sets what [`Self::marker_version`] returns.
    pub fn set_marker_version(&self, number: u64) {
        self.0.marker_version.store(number, Ordering::Relaxed);
    }

    async fn request<T>(
        &self,
        kind: RequestKind,
        max_bytes: u64,
        request: BoxFuture<'_, Result<T, BucketError>>,
    ) -> Result<T, BucketError> {
        let clock = &self.0.clock;
        let transfer_time = Duration::from_secs(max_bytes.min(LARGEST_TRANSFER_BYTES) / MIN_BYTES_PER_SECOND);
        let result = clock.timeout(self.0.options.request_timeout + transfer_time, request).await;
        let result = result.unwrap_or_else(|_| Err(BucketError::Unavailable("the request timed out".to_owned())));

        self.count(kind, result.as_ref().err());
        result
    }

    fn count(&self, kind: RequestKind, error: Option<&BucketError>) {
        let now = self.0.clock.now();
        let failure = error.filter(|error| !matches!(error, BucketError::NotFound | BucketError::Retained(_)));

        let mut all_totals = self.0.totals.lock();
        let totals = &mut all_totals[kind as usize];
        totals.requests += 1;
        totals.failures += u64::from(failure.is_some());
        totals.failure = failure.map(|error| (now, error.clone()));
    }

    fn count_bytes(&self, kind: RequestKind, bytes: u64) {
        self.0.totals.lock()[kind as usize].bytes += bytes;
    }
}

#[async_trait]
impl Bucket for BucketHandle {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let bytes = content.len() as u64;
        self.request(RequestKind::Put, bytes, self.0.options.store.put(name, content)).await?;

        self.count_bytes(RequestKind::Put, bytes);
        Ok(())
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let max_bytes = range.end.saturating_sub(range.start);
        let content = self.request(RequestKind::Get, max_bytes, self.0.options.store.get(name, range)).await?;

        self.count_bytes(RequestKind::Get, content.len() as u64);
        Ok(content)
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.request(RequestKind::Delete, 0, self.0.options.store.delete(name)).await
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        self.request(RequestKind::List, 0, self.0.options.store.list(folder, after, max)).await
    }
}
