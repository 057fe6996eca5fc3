//! The interface through which all disk access goes.
//!
//! The methods are async so that the simulation can delay them. The real implementations block the thread and return a
//! ready future, so they may be called only on a dedicated thread (`Tasks::spawn_thread`).

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::Error;

mod anchor;
pub mod faulty;
mod lent;
pub mod memory;
mod pages;
pub mod real;
pub mod small;
pub mod spare_inodes;
pub(crate) mod tolerant;

pub use anchor::Anchor;
pub use faulty::FaultyDisk;
pub use lent::LentSpace;
pub use memory::MemoryDisk;
pub use real::RealDisk;
pub use spare_inodes::SpareInodes;

/// Whether a file system can create more files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Inodes {
    /// It has enough inodes, or does not count them.
    #[default]
    Enough,
    /// It reports only a few.
    Low,
    /// Creating a file fails.
    Exhausted,
}

/// A file system.
#[async_trait]
pub trait Disk: Send + Sync + 'static {
    /// Creates a file, which must not exist yet. Its directory entry is durable after [`Disk::sync_dir`].
    async fn create(&self, path: &Path) -> Result<Arc<dyn File>, Error>;
    /// Opens an existing file for reading and writing.
    async fn open(&self, path: &Path) -> Result<Arc<dyn File>, Error>;
    /// Opens an existing file that will only be read, which also works on a read-only mount.
    async fn open_read_only(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        self.open(path).await
    }
    /// Renames a file, replacing any file with the new name. Durable after [`Disk::sync_dir`].
    async fn rename(&self, from: &Path, to: &Path) -> Result<(), Error>;
    /// Removes a file. Open handles can still read it. Durable after [`Disk::sync_dir`].
    async fn remove(&self, path: &Path) -> Result<(), Error>;
    /// Returns the names of the files in `dir`, sorted.
    async fn list(&self, dir: &Path) -> Result<Vec<String>, Error>;
    /// Returns the names of the directories in `dir`. A simulated disk returns none.
    async fn list_dirs(&self, _dir: &Path) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }
    /// Durably creates `dir` and its parents. Does nothing if it exists.
    async fn create_dir_all(&self, dir: &Path) -> Result<(), Error>;
    /// Makes the creations, renames and removals in `dir` durable.
    async fn sync_dir(&self, dir: &Path) -> Result<(), Error>;
    /// Returns the free bytes of the file system that holds `dir`.
    async fn free_space(&self, dir: &Path) -> Result<u64, Error>;
    /// Returns the total size of the file system that holds `dir`.
    async fn total_space(&self, dir: &Path) -> Result<u64, Error>;
    /// Checks the inodes of the file system that holds a directory.
    async fn check_inodes(&self, _dir: &Path) -> Inodes {
        Inodes::Enough
    }
    /// Locks `dir` for this process until the returned lock is dropped.
    ///
    /// Fails with [`Error::Locked`] if another process holds the lock.
    async fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>, Error>;
}

/// An open file.
#[expect(clippy::len_without_is_empty, reason = "no caller needs to know whether a file is empty")]
#[async_trait]
pub trait File: Send + Sync + 'static {
    /// Reads `len` bytes at `offset`. Returns fewer only at the end of the file.
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error>;
    /// Writes all `buffers` contiguously, starting at `offset`.
    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> Result<(), Error>;
    /// Preallocates the first `len` bytes, extending the file if necessary. Unwritten bytes read as zeros.
    async fn allocate(&self, len: u64) -> Result<(), Error>;
    /// Writes zeros to `range`, which must be preallocated and not yet written. Later writes to it then change no file
    /// system metadata, so they sync faster.
    async fn zero_fill(&self, range: Range<u64>) -> Result<(), Error>;
    /// Truncates or extends the file to `len` bytes.
    async fn set_len(&self, len: u64) -> Result<(), Error>;
    /// Returns the length of the file.
    async fn len(&self) -> Result<u64, Error>;
    /// Returns the first offset at or after `offset` that may hold non-zero data, or at least the file's length if
    /// there is none. An implementation that cannot detect holes returns `offset`.
    async fn next_data(&self, offset: u64) -> Result<u64, Error> {
        Ok(offset)
    }
    /// Advises the kernel that the synced part of `range` will not be read soon and may be evicted from the page cache.
    /// This is only a hint: the file's content does not change, and failures are ignored.
    async fn evict_from_cache(&self, range: Range<u64>);
    /// Fails with [`Error::Displaced`] if the file's directory was deleted, moved or replaced since it was opened.
    fn check_directory(&self) -> Result<(), Error> {
        Ok(())
    }
    /// Returns whether overwriting this file needs free space although overwriting a new one would not. That holds on
    /// btrfs for a file that an earlier version or a copy has created.
    fn is_copied_on_write(&self) -> bool {
        false
    }
    /// Makes the content and the length durable (fdatasync).
    async fn sync_data(&self) -> Result<(), Error>;
}

/// A lock on a directory, released when dropped.
pub trait DirLock: Send + Sync + 'static {}
