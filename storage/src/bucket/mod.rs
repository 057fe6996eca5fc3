//! The interface of an object store, which holds backups and offloaded events.

mod directory;

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

pub use self::directory::DirectoryBucket;

/// A request to a bucket fails after this long without progress.
pub const BUCKET_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of objects that [`list_all`] requests at once.
const PAGE_OBJECTS: usize = 5000;

/// Why a request to a bucket failed. No such error is fatal, and none contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// No object has this name.
    #[error("the object does not exist")]
    NotFound,
    /// The credentials are wrong or lack a permission.
    #[error("the bucket denied access: {0}")]
    Denied(String),
    /// A retention policy or a hold does not allow the object to be replaced or deleted yet.
    #[error("the bucket's retention policy protects the object: {0}")]
    Retained(String),
    /// Any other failure. A write may have taken effect.
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
}

impl BucketError {
    /// Returns the error of a request that has exceeded [`BUCKET_STALL_TIMEOUT`].
    #[must_use]
    pub fn stalled() -> Self {
        Self::Unavailable(format!("the request made no progress for {} seconds", BUCKET_STALL_TIMEOUT.as_secs()))
    }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The object's whole name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
}

/// An object store. Names are relative to the bucket's prefix, and have `/` between their segments.
#[async_trait]
pub trait Bucket: Send + Sync + 'static {
    /// Stores an object durably, or replaces it. A reader never sees a part of it.
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError>;

    /// Reads a range of an object. The result is shorter if the object ends earlier.
    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError>;

    /// Deletes an object. It is no error if there is none.
    async fn delete(&self, name: &str) -> Result<(), BucketError>;

    /// Lists the objects directly in a folder, ordered by name: at most `max` of those whose names come after `after`.
    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError>;
}

/// Lists all objects directly in a folder, ordered by name.
///
/// # Errors
///
/// If a request fails, or the folder has more than `max` objects.
pub async fn list_all(bucket: &dyn Bucket, folder: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
    let mut objects: Vec<ObjectInfo> = Vec::new();
    loop {
        let after = objects.last().map_or("", |object| object.name.as_str());
        let page = bucket.list(folder, after, PAGE_OBJECTS).await?;
        let is_last = page.len() < PAGE_OBJECTS;
        objects.extend(page);

        if objects.len() > max {
            return Err(BucketError::Unavailable(format!("the folder {folder} has more than {max} objects")));
        }
        if is_last {
            return Ok(objects);
        }
    }
}
