//! The real file system.

#![expect(clippy::disallowed_types, reason = "this module implements the disk interface")]

use std::fs;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{AtFlags, SeekFrom, Timespec, Timestamps, UTIME_NOW};

use super::{Anchor, DirLock, Disk, File, Inodes};
use crate::{Error, platform};

/// Max buffers per vectored write, which is the limit of Linux and macOS.
const MAX_BUFFERS_PER_WRITE: usize = 1024;

/// One page of zeros.
static ZERO_PAGE: [u8; 4096] = [0; 4096];

/// The errors of a call that the file system lacks. They are one number on Linux, and two on macOS.
const UNSUPPORTED: [rustix::io::Errno; 2] = [rustix::io::Errno::OPNOTSUPP, rustix::io::Errno::NOTSUP];

/// Fewer free inodes than this are low, if they are also less than a tenth of all.
const LOW_INODES: u64 = 10_000;

/// The name of the file that is locked in order to lock its directory.
pub const LOCK_FILE_NAME: &str = "lock";

/// The host's file system. Every call blocks the calling thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

#[async_trait]
impl Disk for RealDisk {
    async fn create(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let file = fs::OpenOptions::new().read(true).write(true).create_new(true).open(path);
        let file = file.map_err(|error| Error::disk("create", path, error))?;

        // The file works without this, except on a full disk.
        if let Err(error) = platform::disable_copy_on_write(&file) {
            tracing::warn!(path = %path.display(), %error, "cannot turn off copy-on-write; a full disk may stop this node");
        }

        Ok(Arc::new(RealFile::new(file, path)))
    }

    async fn open(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let file = fs::OpenOptions::new().read(true).write(true).open(path);
        Ok(Arc::new(RealFile::new(file.map_err(|error| Error::disk("open", path, error))?, path)))
    }

    async fn open_read_only(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let file = fs::File::open(path).map_err(|error| Error::disk("open", path, error))?;
        Ok(Arc::new(RealFile::new(file, path)))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        fs::rename(from, to).map_err(|error| Error::disk("rename", from, error))
    }

    async fn remove(&self, path: &Path) -> Result<(), Error> {
        fs::remove_file(path).map_err(|error| Error::disk("remove", path, error))
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>, Error> {
        list(dir, fs::FileType::is_file)
    }

    async fn list_dirs(&self, dir: &Path) -> Result<Vec<String>, Error> {
        list(dir, fs::FileType::is_dir)
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<(), Error> {
        let mut missing = Vec::new();
        let mut at = Some(dir);
        while let Some(parent) = at
            && !parent.as_os_str().is_empty()
            && !parent.is_dir()
        {
            missing.push(parent);
            at = parent.parent();
        }
        for created in missing.into_iter().rev() {
            match fs::create_dir(created) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                    return Err(Error::disk("create", created, error));
                }
                _ => {}
            }
            let parent = created.parent().filter(|parent| !parent.as_os_str().is_empty());
            sync_directory(parent.unwrap_or_else(|| Path::new(".")))?;
        }
        Ok(())
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), Error> {
        sync_directory(dir)
    }

    async fn free_space(&self, dir: &Path) -> Result<u64, Error> {
        let space = rustix::fs::statvfs(dir).map_err(|error| Error::disk("measure", dir, error.into()))?;
        Ok(space.f_bavail.saturating_mul(space.f_frsize))
    }

    async fn total_space(&self, dir: &Path) -> Result<u64, Error> {
        let space = rustix::fs::statvfs(dir).map_err(|error| Error::disk("measure", dir, error.into()))?;
        Ok(space.f_blocks.saturating_mul(space.f_frsize))
    }

    async fn check_inodes(&self, dir: &Path) -> Inodes {
        // Some network file systems make these numbers up, so they never count as exhausted.
        match rustix::fs::statvfs(dir) {
            Ok(space) if space.f_favail < LOW_INODES.min(space.f_files / 10) => Inodes::Low,
            _ => Inodes::Enough,
        }
    }

    async fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>, Error> {
        let path = dir.join(LOCK_FILE_NAME);
        let file = fs::OpenOptions::new().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(|error| Error::disk("open", &path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock { _file: file })),
            Err(fs::TryLockError::WouldBlock) => Err(Error::Locked { path: dir.to_owned() }),
            Err(fs::TryLockError::Error(error)) => Err(Error::disk("lock", &path, error)),
        }
    }
}

fn list(dir: &Path, is_wanted: fn(&fs::FileType) -> bool) -> Result<Vec<String>, Error> {
    let failed = |error| Error::disk("list", dir, error);
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        if is_wanted(&entry.file_type().map_err(failed)?) {
            // A name that is not valid UTF-8 is not one of our files.
            names.extend(entry.file_name().into_string());
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn sync_directory(dir: &Path) -> Result<(), Error> {
    let opened = fs::File::open(dir).map_err(|error| Error::disk("open", dir, error))?;
    opened.sync_all().map_err(|error| Error::disk("sync", dir, error))
}

/// The kernel releases the lock when the file is closed, even if the process is killed.
struct RealLock {
    _file: fs::File,
}

impl DirLock for RealLock {}

struct RealFile {
    file: fs::File,
    /// The directory is checked rather than the file. After a `stat`, Linux updates a file's inode with its next write.
    directory: Option<Anchor>,
    path: PathBuf,
    /// Whether an fsync may depend on ext4's journal. Without one, [`Self::check_journal`] would only make the next fsync
    /// a third slower, because that would have to write the inode table block that the file shares with its directory.
    has_journal: bool,
}

impl RealFile {
    fn new(file: fs::File, path: &Path) -> Self {
        let directory = path.parent().and_then(|directory| Anchor::new(directory).ok());
        Self { has_journal: platform::has_ext4_journal(&file), file, directory, path: path.into() }
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut buffer = Vec::with_capacity(len);
        while buffer.len() < len {
            let at = offset + buffer.len() as u64;
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(&mut buffer), at) {
                Ok(0) => break,
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // The allocator may have provided more capacity than was requested.
        buffer.truncate(len);
        Ok(Bytes::from(buffer))
    }

    fn write(&self, mut offset: u64, buffers: &[Bytes]) -> io::Result<()> {
        let mut slices: Vec<IoSlice<'_>> = buffers.iter().map(|buffer| IoSlice::new(buffer)).collect();
        let mut rest = slices.as_mut_slice();
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let count = rest.len().min(MAX_BUFFERS_PER_WRITE);
            match rustix::io::pwritev(&self.file, &rest[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    offset += written as u64;
                    IoSlice::advance_slices(&mut rest, written);
                }
                Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Fails if the file system's journal has been aborted.
    ///
    /// ext4 reports success for an fsync if its journal failed just before, although metadata that the fsync depended
    /// on, such as the file's extents, is lost. The next operation that needs the journal, here a timestamp update,
    /// detects the failure, and the operation after that is rejected. The directory's timestamp is updated rather than
    /// the file's, which the next fsync would have to write.
    fn check_journal(&self) -> rustix::io::Result<()> {
        let (true, Some(directory)) = (self.has_journal, self.path.parent()) else { return Ok(()) };
        // Set both times: any user with write access to a directory may set both to now, but only its owner may set
        // just one.
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let times = Timestamps { last_access: now, last_modification: now };
        rustix::fs::utimensat(rustix::fs::CWD, directory, &times, AtFlags::empty())?;
        rustix::fs::utimensat(rustix::fs::CWD, directory, &times, AtFlags::empty())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        loop {
            match platform::preallocate(&self.file, len) {
                Ok(()) => return Ok(()),
                Err(rustix::io::Errno::INTR) => {}
                // Some file systems cannot preallocate. Use a sparse file instead; a full disk is then detected later.
                Err(error) if UNSUPPORTED.contains(&error) => {
                    if self.file.metadata()?.len() < len {
                        self.file.set_len(len)?;
                    }
                    return Ok(());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }
}

#[async_trait]
impl File for RealFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        self.read(offset, len).map_err(|error| Error::read(&self.path, offset, error))
    }

    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> Result<(), Error> {
        self.write(offset, buffers).map_err(|error| Error::disk("write", &self.path, error))
    }

    async fn allocate(&self, len: u64) -> Result<(), Error> {
        self.preallocate(len).map_err(|error| Error::disk("allocate", &self.path, error))
    }

    async fn zero_fill(&self, range: Range<u64>) -> Result<(), Error> {
        let mut at = range.start;
        while at < range.end {
            let length = range.end.min((at + 1).next_multiple_of(ZERO_PAGE.len() as u64)) - at;
            let zeros = Bytes::from_static(&ZERO_PAGE).slice(..usize::try_from(length).unwrap_or(0));
            // Use one call per page. A larger write becomes one large folio in the page cache, and an fsync writes a
            // whole folio if any byte of it has changed.
            self.write(at, &[zeros]).map_err(|error| Error::disk("write", &self.path, error))?;
            at += length;
        }
        Ok(())
    }

    async fn set_len(&self, len: u64) -> Result<(), Error> {
        self.file.set_len(len).map_err(|error| Error::disk("resize", &self.path, error))
    }

    async fn len(&self) -> Result<u64, Error> {
        let metadata = self.file.metadata().map_err(|error| Error::disk("measure", &self.path, error))?;
        Ok(metadata.len())
    }

    async fn next_data(&self, offset: u64) -> Result<u64, Error> {
        match rustix::fs::seek(&self.file, SeekFrom::Data(offset)) {
            Ok(data) => Ok(data),
            // There is no more data before the end of the file.
            Err(rustix::io::Errno::NXIO) => self.len().await.map(|len| len.max(offset)),
            // Not every file system can report holes.
            Err(error) if error == rustix::io::Errno::INVAL || UNSUPPORTED.contains(&error) => Ok(offset),
            Err(error) => Err(Error::disk("search", &self.path, error.into())),
        }
    }

    async fn evict_from_cache(&self, range: Range<u64>) {
        platform::evict_from_cache(&self.file, range);
    }

    fn check_directory(&self) -> Result<(), Error> {
        self.directory.as_ref().map_or(Ok(()), Anchor::check)
    }

    fn is_copied_on_write(&self) -> bool {
        platform::is_copied_on_write(&self.file)
    }

    async fn sync_data(&self) -> Result<(), Error> {
        let synced = self.file.sync_data().and_then(|()| Ok(self.check_journal()?));
        synced.map_err(|error| Error::disk("sync", &self.path, error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn buffers_are_written_contiguously_and_reads_stop_at_the_end_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/file");
        RealDisk.create_dir_all(path.parent().unwrap()).await.unwrap();
        let file = RealDisk.create(&path).await.unwrap();
        assert!(RealDisk.create(&path).await.is_err(), "the file already exists");
        let buffers: Vec<Bytes> = (0..3000_u32).map(|n| n.to_le_bytes().to_vec().into()).collect();
        file.write_at(10, &buffers).await.unwrap();
        file.write_at(0, &[]).await.unwrap();
        assert_eq!(file.read_at(10 + 4 * 2999, 100).await.unwrap(), 2999_u32.to_le_bytes().to_vec());
        assert_eq!(file.read_at(0, 100_000).await.unwrap().len(), 12_010);
        assert!(file.read_at(50_000, 10).await.unwrap().is_empty());
        file.allocate(20_000).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 20_000);
        file.allocate(100).await.unwrap();
        assert_eq!(file.len().await.unwrap(), 20_000, "allocating never shortens a file");
        file.set_len(11).await.unwrap();
        file.sync_data().await.unwrap();
        assert_eq!(RealDisk.open(&path).await.unwrap().len().await.unwrap(), 11);
    }

    #[tokio::test]
    async fn holes_are_skipped_and_data_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealDisk.create(&dir.path().join("file")).await.unwrap();
        file.allocate(8 << 20).await.unwrap();
        let data_offset = 5 << 20;
        file.write_at(data_offset, &[Bytes::from_static(b"here")]).await.unwrap();
        // A file system that cannot report holes returns the requested offset.
        let (before, after) =
            (file.next_data(1000).await.unwrap(), file.next_data(data_offset + (1 << 20)).await.unwrap());
        assert!((1000..=data_offset).contains(&before), "{before}");
        assert_eq!(file.next_data(data_offset).await.unwrap(), data_offset);
        assert!(after == 8 << 20 || after == data_offset + (1 << 20), "{after}");
        assert!(file.next_data(9 << 20).await.unwrap() >= 8 << 20);
    }

    #[tokio::test]
    async fn files_can_be_created_renamed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (a, b) = (dir.path().join("a"), dir.path().join("b"));
        let missing = RealDisk.open(&a).await.err().unwrap();
        assert!(missing.is_missing() && missing.to_string().starts_with("cannot open"), "{missing}");
        drop(RealDisk.create(&b).await.unwrap());
        drop(RealDisk.create(&a).await.unwrap());
        assert_eq!(RealDisk.list(dir.path()).await.unwrap(), ["a", "b"]);
        RealDisk.rename(&a, &b).await.unwrap();
        RealDisk.sync_dir(dir.path()).await.unwrap();
        assert_eq!(RealDisk.list(dir.path()).await.unwrap(), ["b"]);
        RealDisk.remove(&b).await.unwrap();
        assert!(RealDisk.list(dir.path()).await.unwrap().is_empty());
        let free = RealDisk.free_space(dir.path()).await.unwrap();
        assert!(free > 0 && RealDisk.total_space(dir.path()).await.unwrap() >= free);
    }

    #[tokio::test]
    async fn a_directory_can_be_locked_only_once() {
        let dir = tempfile::tempdir().unwrap();
        let lock = RealDisk.lock_dir(dir.path()).await.unwrap();
        let second = RealDisk.lock_dir(dir.path()).await.err().unwrap();
        assert!(matches!(second, Error::Locked { .. }), "{second}");
        drop(lock);
        RealDisk.lock_dir(dir.path()).await.unwrap();
    }
}
