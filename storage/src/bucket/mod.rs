//! The interface of an object store, which holds backups and offloaded events.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;

/// Why a request to a bucket failed. No such error is fatal, and none contains credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BucketError {
    /// No object has this name.
    #[error("the object does not exist")]
    NotFound,
    /// The credentials are wrong or lack a permission.
    #[error("the bucket denied access: {0}")]
    Denied(String),
    /// Any other failure. A write may have taken effect.
    #[error("the bucket is unavailable: {0}")]
    Unavailable(String),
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
