//! A directory as a bucket. An object is a file, which is written under a temporary name, synced and renamed.
//!
//! Each request has a thread of its own, because a call to a network file system may never return.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::{OnFailure, Random, Runtime, chain};
use tokio::sync::Semaphore;

use super::{BUCKET_STALL_TIMEOUT, Bucket, BucketError, ObjectInfo};
use crate::Error;
use crate::fs::{Disk, small};

/// The max threads, including those whose request has timed out.
const MAX_THREADS: usize = 32;
/// Files are read and written in steps of this size, each of which counts as progress.
const STEP_BYTES: usize = 4 << 20;
/// The folder of the files that are being written. Their names start with the time in seconds.
const PARTIAL_FOLDER: &str = ".partial";
/// A partial file of this age was left by a crash.
const PARTIAL_FILE_TTL: Duration = Duration::from_secs(24 * 3600);

/// A bucket in a directory, which the first write creates.
pub struct DirectoryBucket {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    runtime: Runtime,
    random: Random,
    threads: Arc<Semaphore>,
}

impl DirectoryBucket {
    /// Returns the bucket in `root`, without accessing the disk.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, root: PathBuf, runtime: &Runtime) -> Self {
        let threads = Arc::new(Semaphore::new(MAX_THREADS));
        Self { disk, root, runtime: runtime.clone(), random: runtime.random.branch("bucket-files"), threads }
    }

    /// Runs a request for the file or folder `name`, for as long as it makes progress.
    async fn run<T, F>(&self, name: &str, work: impl FnOnce(Request) -> F + Send) -> Result<T, BucketError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        // Names may come from the content of other objects.
        if name.starts_with('/') || name.split('/').any(|segment| segment == "..") {
            return Err(BucketError::Denied(format!("{name:?} is outside the bucket")));
        }

        let clock = &self.runtime.clock;
        let Ok(Ok(permit)) = clock.timeout(BUCKET_STALL_TIMEOUT, Arc::clone(&self.threads).acquire_owned()).await
        else {
            return Err(BucketError::stalled());
        };

        let progress = Arc::new(AtomicBool::new(false));
        let request =
            Request { disk: Arc::clone(&self.disk), path: self.root.join(name), progress: Arc::clone(&progress) };
        let working = work(request);
        let mut task = Box::pin(self.runtime.tasks.spawn_thread("bucket", OnFailure::Log, async move {
            let _permit = permit;
            working.await
        }));

        loop {
            match clock.timeout(BUCKET_STALL_TIMEOUT, &mut task).await {
                Ok(Ok(result)) => return result.map_err(|error| classify(&error)),
                Ok(Err(_)) => return Err(BucketError::Unavailable("the request's thread failed".to_owned())),
                Err(_) if progress.swap(false, Ordering::Relaxed) => {}
                Err(_) => return Err(BucketError::stalled()),
            }
        }
    }
}

fn classify(error: &Error) -> BucketError {
    let text = chain(error).to_string();
    match error {
        Error::Disk { source, .. } if source.kind() == ErrorKind::PermissionDenied => BucketError::Denied(text),
        _ => BucketError::Unavailable(text),
    }
}

#[async_trait]
impl Bucket for DirectoryBucket {
    async fn put(&self, name: &str, content: Bytes) -> Result<(), BucketError> {
        let now = Duration::from_nanos(self.runtime.clock.wall().0);
        let partial = self.root.join(PARTIAL_FOLDER).join(format!("{}-{:016x}", now.as_secs(), self.random.u64()));

        self.run(name, move |request| async move {
            request.remove_abandoned(parent(&partial), now).await.ok();

            let written = request.write(&partial, content).await;
            if written.is_err() {
                request.disk.remove(&partial).await.ok();
            }
            written
        })
        .await
    }

    async fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, BucketError> {
        self.run(name, move |request| request.read(range)).await?.ok_or(BucketError::NotFound)
    }

    async fn delete(&self, name: &str) -> Result<(), BucketError> {
        self.run(name, Request::delete).await
    }

    async fn list(&self, folder: &str, after: &str, max: usize) -> Result<Vec<ObjectInfo>, BucketError> {
        let folder = folder.trim_end_matches('/');
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let after = after.to_owned();

        self.run(folder, move |request| request.list(prefix, after, max)).await
    }
}

/// The part of a request that runs on its thread.
struct Request {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    progress: Arc<AtomicBool>,
}

impl Request {
    fn report_progress(&self) {
        self.progress.store(true, Ordering::Relaxed);
    }

    async fn write(&self, partial: &Path, content: Bytes) -> Result<(), Error> {
        self.disk.create_dir_all(parent(partial)).await?;
        self.disk.create_dir_all(parent(&self.path)).await?;

        let file = self.disk.create(partial).await?;
        for start in (0..content.len()).step_by(STEP_BYTES) {
            let step = content.slice(start..content.len().min(start + STEP_BYTES));
            file.write_at(start as u64, &[step]).await?;
            file.sync_data().await?;
            self.report_progress();
        }

        // The page cache is for the log, and a check of the object should read what the disk has.
        file.evict_from_cache(0..content.len() as u64).await;
        drop(file);

        self.disk.rename(partial, &self.path).await?;
        self.disk.sync_dir(parent(&self.path)).await?;
        self.disk.sync_dir(parent(partial)).await
    }

    async fn remove_abandoned(&self, folder: &Path, now: Duration) -> Result<(), Error> {
        for name in self.disk.list(folder).await? {
            let created = name.split('-').next().and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
            if created.is_some_and(|created| now.saturating_sub(created) > PARTIAL_FILE_TTL) {
                small::remove(&*self.disk, &folder.join(name)).await?;
            }
        }
        Ok(())
    }

    async fn read(self, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let Some(file) = if_exists(self.disk.open_read_only(&self.path).await)? else { return Ok(None) };
        let end = range.end.min(file.len().await?);

        let mut content = Vec::new();
        for start in (range.start..end).step_by(STEP_BYTES) {
            let step = file.read_at(start, (end - start).min(STEP_BYTES as u64) as usize).await?;
            if step.len() as u64 == end - range.start {
                return Ok(Some(step));
            }

            content.extend_from_slice(&step);
            self.report_progress();
        }
        Ok(Some(Bytes::from(content)))
    }

    async fn delete(self) -> Result<(), Error> {
        small::remove(&*self.disk, &self.path).await?;
        if_exists(self.disk.sync_dir(parent(&self.path)).await).map(drop)
    }

    async fn list(self, prefix: String, after: String, max: usize) -> Result<Vec<ObjectInfo>, Error> {
        let files = if_exists(self.disk.list(&self.path).await)?.unwrap_or_default();

        let mut objects = Vec::new();
        for file_name in files {
            if objects.len() == max {
                break;
            }

            let name = format!("{prefix}{file_name}");
            if name <= after {
                continue;
            }

            let file = if_exists(self.disk.open_read_only(&self.path.join(file_name)).await)?;
            if let Some(file) = file {
                objects.push(ObjectInfo { name, bytes: file.len().await? });
            }
            self.report_progress();
        }
        Ok(objects)
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn if_exists<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_missing() => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::RealDisk;

    #[tokio::test(flavor = "multi_thread")]
    async fn objects_are_stored_read_listed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = DirectoryBucket::new(Arc::new(RealDisk), dir.path().join("new"), &Runtime::real());
        assert_eq!(bucket.get("f/a", 0..1).await, Err(BucketError::NotFound));
        assert_eq!(bucket.list("f", "", 9).await, Ok(Vec::new()));
        bucket.delete("f/a").await.unwrap();

        let large = Bytes::from(b"0123456".repeat(STEP_BYTES / 6));
        for name in ["f/c", "f/b", "f/a", "f/a2/nested"] {
            bucket.put(name, Bytes::from_static(b"small")).await.unwrap();
        }
        bucket.put("f/a", large.clone()).await.unwrap();

        assert!(bucket.get("f/a", 3..u64::MAX).await.unwrap() == large.slice(3..));
        assert_eq!(bucket.get("f/b", 1..3).await.unwrap(), "ma");
        assert_eq!(bucket.get("f/b", 7..9).await.unwrap(), "");
        assert_eq!(bucket.list("f", "f/a", 1).await.unwrap(), [ObjectInfo { name: "f/b".to_owned(), bytes: 5 }]);

        bucket.delete("f/b").await.unwrap();
        assert_eq!(bucket.list("f", "", 9).await.unwrap().len(), 2);
        assert!(matches!(bucket.delete("f/../../other").await, Err(BucketError::Denied(_))));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_write_removes_only_old_partial_files() {
        let dir = tempfile::tempdir().unwrap();
        let runtime = Runtime::real();
        let folder = dir.path().join(PARTIAL_FOLDER);
        let recent = format!("{}-0", runtime.clock.wall().0 / 1_000_000_000);
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("1000-0"), "").unwrap();
        std::fs::write(folder.join(&recent), "").unwrap();

        let bucket = DirectoryBucket::new(Arc::new(RealDisk), dir.path().to_owned(), &runtime);
        bucket.put("a", Bytes::new()).await.unwrap();

        assert_eq!(RealDisk.list(&folder).await.unwrap(), [recent]);
    }
}
