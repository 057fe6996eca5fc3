//! A disk that can still create some files after its file system has run out of inodes.
//!
//! It keeps empty files, and renames one when a creation fails. Until that one is replaced, it reports the inodes as
//! exhausted. The node then rejects sends, which leaves the other files for settlements and the cleanup.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;

use super::{DirLock, Disk, File, Inodes};
use crate::Error;

/// How many empty files are kept.
pub const SPARE_INODES: usize = 16;

/// A [`Disk`] wrapper that keeps empty files in reserve for when inodes run out.
pub struct SpareInodes {
    inner: Arc<dyn Disk>,
    dir: PathBuf,
    /// Whether all spare files are known to exist.
    is_complete: AtomicBool,
}

impl SpareInodes {
    /// Keeps the spare files in `dir`. They are created, and later replaced, by [`Disk::check_inodes`].
    #[must_use]
    pub fn new(inner: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { inner, dir, is_complete: AtomicBool::new(false) }
    }

    fn names() -> impl Iterator<Item = String> {
        (0..SPARE_INODES).map(|number| format!("{number}.free"))
    }

    async fn refill(&self) -> Result<(), Error> {
        self.inner.create_dir_all(&self.dir).await?;

        let existing = self.inner.list(&self.dir).await?;
        for name in Self::names().filter(|name| !existing.contains(name)) {
            self.inner.create(&self.dir.join(name)).await?;
        }

        Ok(())
    }

    /// Renames a spare file to `path`. Returns whether there was one.
    async fn take(&self, path: &Path) -> bool {
        for name in Self::names() {
            if self.inner.rename(&self.dir.join(name), path).await.is_ok() {
                self.is_complete.store(false, Ordering::SeqCst);
                return true;
            }
        }

        false
    }
}

#[async_trait]
impl Disk for SpareInodes {
    async fn create(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let full = match self.inner.create(path).await {
            Err(error) if error.is_disk_full() => error,
            created => return created,
        };

        // A rename would replace an existing file.
        let is_new = self.inner.open(path).await.is_err_and(|error| error.is_missing());
        if !is_new || !self.take(path).await {
            return Err(full);
        }

        // Sync the rename, or a power loss could leave the file with both names.
        self.inner.sync_dir(&self.dir).await?;
        self.inner.open(path).await
    }

    async fn check_inodes(&self, dir: &Path) -> Inodes {
        if !self.is_complete.swap(true, Ordering::SeqCst)
            && let Err(error) = self.refill().await
        {
            self.is_complete.store(false, Ordering::SeqCst);
            if error.is_disk_full() {
                return Inodes::Exhausted;
            }
            tracing::debug!(error = %kubemq_runtime::chain(&error), "cannot reserve inodes; will retry");
        }

        self.inner.check_inodes(dir).await
    }

    async fn open(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        self.inner.open(path).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        self.inner.rename(from, to).await
    }

    async fn remove(&self, path: &Path) -> Result<(), Error> {
        self.inner.remove(path).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>, Error> {
        self.inner.list(dir).await
    }

    async fn list_dirs(&self, dir: &Path) -> Result<Vec<String>, Error> {
        self.inner.list_dirs(dir).await
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<(), Error> {
        self.inner.create_dir_all(dir).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), Error> {
        self.inner.sync_dir(dir).await
    }

    async fn free_space(&self, dir: &Path) -> Result<u64, Error> {
        self.inner.free_space(dir).await
    }

    async fn total_space(&self, dir: &Path) -> Result<u64, Error> {
        self.inner.total_space(dir).await
    }

    async fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>, Error> {
        self.inner.lock_dir(dir).await
    }
}
