//! Buckets in S3, Google Cloud Storage and Azure Blob Storage.
//!
//! The library `object_store` is the client. This crate adds timeouts that go by progress, and errors without
//! credentials.

mod errors;
mod federation;
mod services;
#[cfg(test)]
mod tests;
mod transport;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _};

pub use self::errors::OpenError;
use self::errors::{is_beyond_end, may_need_checksum, translate};
use self::services::Clients;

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
    /// Whether S3 gets the bucket's name in the host name instead of the path.
    pub is_virtual_hosted: bool,
    /// The KMS key with which S3 is told to encrypt uploads.
    pub kms_key: Option<String>,
    /// CAs in PEM format, which are trusted in addition to the system's.
    pub ca: Option<Vec<u8>>,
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
/// [`OpenError`] if a setting, or a credential of the environment, is wrong.
pub fn open(options: &CloudOptions, runtime: &Runtime) -> Result<Arc<dyn Bucket>, OpenError> {
    let clients = services::connect(options, runtime)?;
    let prefix = if options.prefix.is_empty() { String::new() } else { format!("{}/", options.prefix) };
    let credentials = options.secret.iter().chain(&options.key).cloned().collect();

    Ok(Arc::new(CloudBucket { clients, needs_checksum: AtomicBool::new(false), prefix, credentials }))
}

trait Store: ObjectStore + PaginatedListStore {}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

struct CloudBucket {
    clients: Clients,
    /// Whether the service has demanded a checksum for an upload. Not every compatible service accepts one.
    needs_checksum: AtomicBool,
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
        &*self.clients.plain
    }

    /// Uploads with a checksum if the bucket demands one, as it does with Object Lock.
    async fn upload(&self, path: &Path, content: &Bytes) -> object_store::Result<()> {
        let Some(with_checksum) = self.clients.with_checksum.as_deref() else {
            return upload_with(self.objects(), path, content).await;
        };

        if !self.needs_checksum.load(Ordering::Relaxed) {
            match upload_with(self.objects(), path, content).await {
                Err(error) if may_need_checksum(&error) => {}
                result => return result,
            }
        }

        upload_with(with_checksum, path, content).await?;
        self.needs_checksum.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns whether a listing shows that an object does not exist. To a key that may list only its own prefix, some
    /// stores deny the read of a missing object.
    async fn is_unlisted(&self, path: &Path) -> bool {
        let options = PaginatedListOptions { max_keys: Some(1), ..Default::default() };
        let Ok(page) = self.clients.plain.list_paginated(Some(path.as_ref()), options).await else { return false };

        match page.result.objects.first() {
            Some(first) => first.location != *path,
            None => page.page_token.is_none_or(|token| token.is_empty()),
        }
    }

    /// Translates the error of a request that needs no existing object, for which "not found" means the bucket.
    fn failure(&self, error: &object_store::Error) -> BucketError {
        match translate(error, &self.credentials) {
            BucketError::NotFound => errors::no_bucket(),
            error => error,
        }
    }
}

async fn upload_with(store: &dyn ObjectStore, path: &Path, content: &Bytes) -> object_store::Result<()> {
    store.put(path, transport::payload(content)).await.map(drop)
}

#[async_trait]
impl Bucket for CloudBucket {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let path = self.path(name)?;

        self.upload(&path, &content).await.map_err(|error| self.failure(&error))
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

        let error = match result {
            Ok(content) => return Ok(content),
            Err(error) if is_beyond_end(&error) => return Ok(Bytes::new()),
            Err(error) => translate(&error, &self.credentials),
        };
        if matches!(error, BucketError::Denied(_)) && self.is_unlisted(&path).await {
            return Err(BucketError::NotFound);
        }
        Err(error)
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
            let page = self.clients.plain.list_paginated(Some(&prefix), options.clone()).await;
            let page = page.map_err(|error| self.failure(&error))?;

            for object in page.result.objects {
                // Some servers ignore the offset, and some list the folder itself.
                let path: &str = object.location.as_ref();
                let name = path.strip_prefix(self.prefix.as_str()).unwrap_or_default();
                if path.starts_with(prefix.as_str()) && name > after {
                    objects.push(ObjectInfo { name: name.to_owned(), bytes: object.size });
                }
            }

            // Some servers end the last page with an empty token.
            match page.page_token.filter(|token| !token.is_empty()) {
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
