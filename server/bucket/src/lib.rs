//! Buckets in S3, Google Cloud Storage and Azure Blob Storage.
//!
//! The library `object_store` is the client. This crate adds timeouts that go by progress, and errors without
//! credentials.

mod errors;
mod services;
#[cfg(test)]
mod tests;
mod transport;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::Clock;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

use self::errors::{is_beyond_end, translate};

/// Ranges end here at the latest, because some servers cannot parse larger numbers.
const RANGE_END: u64 = 1 << 40;

/// Where a bucket is, and how to sign in to it.
#[derive(Clone, Default)]
pub struct CloudOptions {
    /// `s3`, `gs` or `az`.
    pub scheme: String,
    /// The name of the bucket or container.
    pub bucket: String,
    /// The prefix of all names. It may be empty.
    pub prefix: String,
    /// The service's URL, if it is not the provider's.
    pub endpoint: Option<String>,
    /// The region in S3.
    pub region: Option<String>,
    /// The access key id in S3, or the storage account in Azure.
    pub key: Option<String>,
    /// The secret access key in S3, the service account's JSON in Google, or the account key in Azure.
    pub secret: Option<String>,
    /// Whether credentials come from the environment or the machine's metadata service, if there is no secret.
    pub uses_role: bool,
    /// How long a request may make no progress.
    pub stall_timeout: Duration,
}

/// Returns a bucket without contacting it. The process must have a default provider of cryptography for `rustls`.
///
/// # Errors
///
/// A message that names the wrong setting, and contains no credentials.
pub fn open(options: &CloudOptions, clock: &Clock) -> Result<Arc<dyn Bucket>, String> {
    let store = services::connect(options, clock)?;
    let prefix = if options.prefix.is_empty() { String::new() } else { format!("{}/", options.prefix) };
    let credentials = options.secret.iter().chain(&options.key).cloned().collect();

    Ok(Arc::new(CloudBucket { store, prefix, credentials }))
}

trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

struct CloudBucket {
    store: Box<dyn Store>,
    /// Empty, or ends with `/`.
    prefix: String,
    /// What no error may contain.
    credentials: Vec<String>,
}

impl CloudBucket {
    fn path(&self, name: &str) -> Result<Path, BucketError> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|_| BucketError::Denied(format!("{name:?} is not a valid name")))
    }

    fn objects(&self) -> &dyn ObjectStore {
        &*self.store
    }

    /// Translates the error of a request that needs no existing object, for which "not found" means the bucket.
    fn failure(&self, error: &object_store::Error) -> BucketError {
        match translate(error, &self.credentials) {
            BucketError::NotFound => errors::no_bucket(),
            error => error,
        }
    }
}

#[async_trait]
impl Bucket for CloudBucket {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let path = self.path(name)?;

        self.objects().put(&path, transport::payload(&content)).await.map(drop).map_err(|error| self.failure(&error))
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        let path = self.path(name)?;
        let range = range.start..range.end.min(RANGE_END);

        // HTTP has no empty ranges.
        let result = if range.is_empty() {
            self.objects().head(&path).await.map(|_| Bytes::new())
        } else {
            self.objects().get_range(&path, range).await
        };

        match result {
            Err(error) if is_beyond_end(&error) => Ok(Bytes::new()),
            result => result.map_err(|error| translate(&error, &self.credentials)),
        }
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        let path = self.path(name)?;

        match self.objects().delete(&path).await.map_err(|error| translate(&error, &self.credentials)) {
            Err(BucketError::NotFound) => Ok(()),
            result => result,
        }
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        let prefix = match folder.trim_end_matches('/') {
            "" => self.prefix.clone(),
            folder => format!("{}{folder}/", self.prefix),
        };
        let offset = if after.is_empty() { None } else { Some(format!("{}{after}", self.prefix)) };
        let mut options = PaginatedListOptions { offset, delimiter: Some("/".into()), ..Default::default() };

        let mut objects = Vec::new();
        while objects.len() < max {
            let page = self.store.list_paginated(Some(&prefix), options.clone()).await;
            let page = page.map_err(|error| self.failure(&error))?;

            for object in page.result.objects {
                // Some servers ignore the offset, and some list the folder itself.
                let path: &str = object.location.as_ref();
                let name = path.strip_prefix(self.prefix.as_str()).unwrap_or_default();
                if path.starts_with(prefix.as_str()) && name > after {
                    objects.push(ObjectInfo { name: name.to_owned(), bytes: object.size });
                }
            }

            match page.page_token {
                None => break,
                token if token == options.page_token => {
                    return Err(BucketError::Unavailable("the service repeats a page of its listing".to_owned()));
                }
                token => options.page_token = token,
            }
        }

        objects.truncate(max);
        Ok(objects)
    }
}
