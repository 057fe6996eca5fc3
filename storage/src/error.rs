//! Storage error types that callers can match on.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::io::Errno;

use crate::platform::CORRUPTION_ERRORS;

/// An I/O error, corrupt data, or a request that the storage cannot serve.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("cannot {operation} {}", path.display())]
    Disk {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: Arc<io::Error>,
    },
    /// There is not enough disk space for the write.
    #[error("the disk is full: cannot {operation} {}", path.display())]
    DiskFull {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
    },
    /// Another process has locked the directory.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// A file or directory that is in use is no longer at its path.
    #[error("{} was deleted, moved or replaced while it was in use", path.display())]
    Displaced {
        /// The path.
        path: PathBuf,
    },
    /// The file has a format version that this program does not support.
    #[error("{} has format version {found}, but this program supports version {supported}", path.display())]
    UnknownVersion {
        /// The file.
        path: PathBuf,
        /// The version in the file.
        found: u32,
        /// The version that this program writes.
        supported: u32,
    },
    /// Data that had been synced differs from what was written.
    #[error("{} is corrupt at byte {offset}: {reason}", path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// The disk does not return data that had been synced. This counts as corruption, although a later read may succeed.
    #[error("the disk cannot read {} from byte {offset} on", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The byte offset at which the read started.
        offset: u64,
        /// The operating system's error.
        #[source]
        source: Arc<io::Error>,
    },
    /// External input is not a valid encoding.
    #[error("malformed bytes: {reason}")]
    Malformed {
        /// A description of the problem.
        reason: &'static str,
    },
    /// The entry is at or below the purge point.
    #[error("entry {index} was purged")]
    Purged {
        /// The entry's index.
        index: u64,
    },
    /// The part is not stored on this node.
    #[error("part {part} of entry {entry} is not stored on this node")]
    NotFound {
        /// The entry's index.
        entry: u64,
        /// The part's number.
        part: u16,
    },
    /// The request is invalid in the storage's current state.
    #[error("refused: {reason}")]
    Rejected {
        /// The reason.
        reason: &'static str,
    },
    /// The storage was closed, or its task has exited.
    #[error("the storage is closed")]
    Closed,
}

impl Error {
    /// Wraps the operating system error `source` from an `operation` on `path`.
    #[must_use]
    pub fn disk(operation: &'static str, path: &Path, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::DiskFull { operation, path: path.to_owned() }
            }
            _ => Self::Disk { operation, path: path.to_owned(), source: Arc::new(source) },
        }
    }

    /// Wraps the operating system error `source` from a read at `offset`. Data that the disk cannot return, as from a
    /// bad sector, or that fails the file system's own checks, is corrupt.
    pub(crate) fn read(path: &Path, offset: u64, source: io::Error) -> Self {
        if Errno::from_io_error(&source).is_some_and(|number| CORRUPTION_ERRORS.contains(&number)) {
            return Self::Unreadable { path: path.to_owned(), offset, source: Arc::new(source) };
        }
        Self::disk("read", path, source)
    }

    /// Returns whether the cause is a missing file or directory.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Returns whether the cause is a full disk.
    #[must_use]
    pub const fn is_disk_full(&self) -> bool {
        matches!(self, Self::DiskFull { .. })
    }

    /// Returns whether the process or the system has reached its limit of open files.
    #[must_use]
    pub fn is_out_of_files(&self) -> bool {
        let Self::Disk { source, .. } = self else { return false };
        matches!(Errno::from_io_error(source), Some(Errno::MFILE | Errno::NFILE))
    }

    /// Returns whether the cause is corrupt data.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt { .. } | Self::Unreadable { .. })
    }
}
