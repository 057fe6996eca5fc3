//! The index implementation on sled.
//!
//! sled manages its own files and threads and cannot repair itself, so all code that touches it is in this file. The
//! database is fully verified when it is opened, and discarded if anything in it is unreadable. sled reports some
//! failures by panicking; these panics are caught and treated as corruption.

use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;

use super::{BlockKey, Index, IndexError, KeySpace, MAX_BLOCK_BYTES, OpenOutcome};

/// The length of the checksum that precedes each block.
const CHECKSUM_BYTES: usize = 4;
/// Files smaller than this are not compacted.
const MIN_SHRINK_BYTES: u64 = 64 * 1024 * 1024;
/// The files are compacted if less than 1/N of their bytes are in use.
const SHRINK_RATIO: u64 = 4;
/// How many times to retry a locked directory, and the backoff between retries. sled's threads release the lock shortly
/// after the last handle is dropped.
const MAX_LOCK_RETRIES: u32 = 200;
const LOCK_RETRY_BACKOFF: Duration = Duration::from_millis(5);

/// Settings for sled.
#[derive(Clone, Debug)]
pub struct SledOptions {
    /// The size of sled's cache. Its actual memory use depends more on the size of the values than on this. Defaults to
    /// 8 MiB.
    pub cache_bytes: u64,
    /// The file size from which the index is compacted if less than a quarter of it is in use. Defaults to 64 MiB.
    pub min_shrink_bytes: u64,
}

impl Default for SledOptions {
    fn default() -> Self {
        Self { cache_bytes: 8 * 1024 * 1024, min_shrink_bytes: MIN_SHRINK_BYTES }
    }
}

/// An [`Index`] stored in a sled directory.
pub struct SledIndex {
    dir: PathBuf,
    options: SledOptions,
    /// `None` only after a failed clear.
    db: Option<sled::Db>,
    blocks: u64,
    used_bytes: u64,
}

impl std::fmt::Debug for SledIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SledIndex").field("dir", &self.dir).field("blocks", &self.blocks).finish_non_exhaustive()
    }
}

impl SledIndex {
    /// Opens the index in `dir` and verifies every block. A corrupt index is discarded.
    ///
    /// # Errors
    ///
    /// Returns [`IndexError::InUse`] if another process has it open, and [`IndexError::Io`] if an empty index cannot be
    /// created.
    pub fn open(dir: &Path, options: SledOptions) -> Result<(Self, OpenOutcome), IndexError> {
        let mut index = Self { dir: dir.to_owned(), options, db: None, blocks: 0, used_bytes: 0 };
        // Remove the leftovers of a crash during a discard or a compaction.
        for leftover in [index.discarded_dir(), index.compacted_dir()] {
            index.remove_dir(&leftover)?;
        }
        match index.open_db() {
            // sled silently starts empty if its main file is missing, so only a block proves that the index was kept.
            Ok(()) if index.is_empty() => Ok((index, OpenOutcome::Fresh)),
            Ok(()) => Ok((index, OpenOutcome::Kept)),
            Err(IndexError::Corrupt { reason, .. }) => {
                index.clear()?;
                Ok((index, OpenOutcome::Replaced { reason }))
            }
            Err(error) => Err(error),
        }
    }

    /// Checks whether the next start would keep the index in `dir`, which must not be open. The index is not modified:
    /// a temporary copy in `scratch` is opened instead. Returns `None` if the index is larger than `max_bytes` bytes.
    ///
    /// # Errors
    ///
    /// Returns [`IndexError::Io`] if the index cannot be copied.
    pub fn examine(dir: &Path, scratch: &Path, max_bytes: u64) -> Result<Option<OpenOutcome>, IndexError> {
        let copy =
            Self { dir: scratch.to_owned(), options: SledOptions::default(), db: None, blocks: 0, used_bytes: 0 };
        copy.remove_dir(scratch)?;
        let copied = copy_dir(dir, scratch, max_bytes).map_err(|error| copy.io(&error));
        let examined = match copied {
            Ok(true) => Self::open(scratch, SledOptions::default()).map(|(_, outcome)| Some(outcome)),
            Ok(false) => Ok(None),
            Err(error) => Err(error),
        };
        copy.remove_dir(scratch)?;
        examined
    }

    /// Discards whatever is in `dir` and opens an empty index there.
    ///
    /// # Errors
    ///
    /// Same as [`SledIndex::open`].
    pub fn open_empty(dir: &Path, options: SledOptions) -> Result<(Self, OpenOutcome), IndexError> {
        let index = Self { dir: dir.to_owned(), options: options.clone(), db: None, blocks: 0, used_bytes: 0 };
        index.discard_dir()?;
        Self::open(dir, options)
    }

    fn open_db(&mut self) -> Result<(), IndexError> {
        let mut tries = 0;
        loop {
            match self.try_open_db() {
                Err(IndexError::InUse { .. }) if tries < MAX_LOCK_RETRIES => tries += 1,
                result => return result,
            }
            wait_for_lock();
        }
    }

    fn try_open_db(&mut self) -> Result<(), IndexError> {
        let (db, blocks, used_bytes) = catch_panic(&self.dir, || {
            let db = config(&self.dir, &self.options).open().map_err(|error| self.error(&error))?;
            let (blocks, used_bytes) = verify_and_count(&db, &self.dir)?;
            Ok((db, blocks, used_bytes))
        })?;
        (self.db, self.blocks, self.used_bytes) = (Some(db), blocks, used_bytes);
        Ok(())
    }

    /// Runs `work` on the database. A panic is treated as corruption.
    fn with_db<T>(&self, work: impl FnOnce(&sled::Db) -> Result<T, sled::Error>) -> Result<T, IndexError> {
        let db = self.db.as_ref().ok_or(IndexError::Closed)?;
        catch_panic(&self.dir, || work(db).map_err(|error| self.error(&error)))
    }

    fn error(&self, error: &sled::Error) -> IndexError {
        let dir = self.dir.clone();
        match error {
            sled::Error::Io(io) if io.to_string().starts_with("could not acquire lock") => IndexError::InUse { dir },
            // sled reports several kinds of corruption as I/O errors. They cannot be distinguished from a failing disk,
            // and both are handled the same way.
            error => IndexError::Corrupt { dir, reason: error.to_string() },
        }
    }

    fn io(&self, error: &std::io::Error) -> IndexError {
        IndexError::Io { dir: self.dir.clone(), reason: error.to_string() }
    }

    fn sibling(&self, suffix: &str) -> PathBuf {
        let mut name = self.dir.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        self.dir.with_file_name(name)
    }

    fn discarded_dir(&self) -> PathBuf {
        self.sibling(".damaged")
    }

    fn compacted_dir(&self) -> PathBuf {
        self.sibling(".rewritten")
    }

    fn remove_dir(&self, dir: &Path) -> Result<(), IndexError> {
        match std::fs::remove_dir_all(dir) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(self.io(&error)),
            _ => Ok(()),
        }
    }

    /// Renames the directory before removing it, so that leftover sled threads cannot touch the next database. A
    /// directory that cannot be renamed, such as a mount point or a directory from a container image's lower layer, is
    /// emptied in place.
    fn discard_dir(&self) -> Result<(), IndexError> {
        self.remove_dir(&self.discarded_dir())?;
        match std::fs::rename(&self.dir, self.discarded_dir()) {
            Ok(()) => self.remove_dir(&self.discarded_dir()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(_) => empty_dir(&self.dir).map_err(|error| self.io(&error)),
        }
    }

    fn is_sparse(&self) -> bool {
        let disk = self.disk_bytes();
        disk >= self.options.min_shrink_bytes && self.used_bytes.saturating_mul(SHRINK_RATIO) < disk
    }

    fn close_db(&mut self) {
        if let Some(db) = self.db.take() {
            // Dropping the database flushes it, and a corrupt one may panic while doing so.
            drop(catch_unwind(AssertUnwindSafe(|| drop(db))));
        }
    }
}

impl Index for SledIndex {
    fn put(&mut self, key: BlockKey, block: &Bytes) -> Result<(), IndexError> {
        if block.len() > MAX_BLOCK_BYTES {
            return Err(IndexError::TooLarge { key, bytes: block.len() });
        }
        let name = key.encode();
        let mut value = Vec::with_capacity(CHECKSUM_BYTES + block.len());
        value.extend_from_slice(&checksum(&name, block).to_le_bytes());
        value.extend_from_slice(block);
        let added = as_u64(value.len());
        let old = self.with_db(|db| db.insert(name, value))?;
        match old {
            Some(old) => self.used_bytes = self.used_bytes.saturating_sub(as_u64(old.len())),
            None => self.blocks += 1,
        }
        self.used_bytes += added;
        Ok(())
    }

    fn get(&mut self, key: BlockKey) -> Result<Option<Bytes>, IndexError> {
        let name = key.encode();
        let value = self.with_db(|db| db.get(name))?;
        Ok(value.and_then(|value| verified_block(&name, &value).map(Bytes::copy_from_slice)))
    }

    fn remove_range(&mut self, space: KeySpace, owner: u64, range: RangeInclusive<u64>) -> Result<u64, IndexError> {
        let (first, last) = range.into_inner();
        if first > last {
            return Ok(0);
        }
        let first = BlockKey { space, owner, first }.encode();
        let last = BlockKey { space, owner, first: last }.encode();
        let (removed, bytes) = self.with_db(|db| {
            let (mut removed, mut bytes) = (0, 0);
            for name in db.range(first..=last).keys() {
                if let Some(old) = db.remove(name?)? {
                    removed += 1;
                    bytes += as_u64(old.len());
                }
            }
            Ok((removed, bytes))
        })?;
        self.blocks = self.blocks.saturating_sub(removed);
        self.used_bytes = self.used_bytes.saturating_sub(bytes);
        Ok(removed)
    }

    fn clear(&mut self) -> Result<(), IndexError> {
        self.close_db();
        self.discard_dir()?;
        (self.blocks, self.used_bytes) = (0, 0);
        self.open_db()
    }

    fn shrink(&mut self) -> Result<bool, IndexError> {
        if !self.is_sparse() {
            return Ok(false);
        }
        let target = self.compacted_dir();
        self.remove_dir(&target)?;
        self.with_db(|db| {
            let fresh = config(&target, &self.options).open()?;
            for item in walk(db) {
                let (name, value) = item?;
                fresh.insert(name, value)?;
            }
            fresh.flush().map(drop)
        })?;
        self.close_db();
        self.discard_dir()?;
        std::fs::rename(&target, &self.dir).map_err(|error| self.io(&error))?;
        self.open_db()?;
        Ok(true)
    }

    fn flush(&mut self) -> Result<(), IndexError> {
        self.with_db(|db| db.flush().map(drop))
    }

    fn len(&self) -> u64 {
        self.blocks
    }

    fn disk_bytes(&self) -> u64 {
        self.with_db(sled::Db::size_on_disk).unwrap_or(0)
    }
}

impl Drop for SledIndex {
    fn drop(&mut self) {
        self.close_db();
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "sled's threads bypass the runtime interface, so waiting for them does too"
)]
fn wait_for_lock() {
    std::thread::sleep(LOCK_RETRY_BACKOFF);
}

/// Removes everything in a directory.
fn empty_dir(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Copies a directory recursively. Stops and returns false if it is larger than `max_bytes` bytes.
fn copy_dir(from: &Path, to: &Path, max_bytes: u64) -> std::io::Result<bool> {
    let mut remaining = max_bytes;
    let mut dirs = vec![(from.to_owned(), to.to_owned())];
    while let Some((from, to)) = dirs.pop() {
        std::fs::create_dir_all(&to)?;
        for entry in std::fs::read_dir(&from)? {
            let entry = entry?;
            let target = to.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                dirs.push((entry.path(), target));
                continue;
            }
            let Some(rest) = remaining.checked_sub(entry.metadata()?.len()) else { return Ok(false) };
            remaining = rest;
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(true)
}

fn config(dir: &Path, options: &SledOptions) -> sled::Config {
    // Disable the background flusher: blocks lost in a crash are stored again, and an idle node should not wake up.
    sled::Config::new().path(dir).cache_capacity(options.cache_bytes).flush_every_ms(None)
}

/// Iterates over `db` in order, using little memory.
///
/// sled checks whether a cache shard is too large only after 64 accesses to that shard, and an iterator accesses each
/// page once, so 16,000 pages would stay cached. Looking up each key again takes 25% longer but gets them evicted.
fn walk(db: &sled::Db) -> impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>> {
    db.iter().map(|item| {
        let (name, value) = item?;
        for _ in 0..2 {
            db.contains_key(&name)?;
        }
        Ok((name, value))
    })
}

/// Reads the whole database, so that corruption is found now rather than when a block is needed. Returns the number of
/// blocks and their total size.
fn verify_and_count(db: &sled::Db, dir: &Path) -> Result<(u64, u64), IndexError> {
    let corrupt = |reason: String| IndexError::Corrupt { dir: dir.to_owned(), reason };
    let (mut blocks, mut bytes) = (0, 0);
    for item in walk(db) {
        let (name, value) = item.map_err(|error| corrupt(error.to_string()))?;
        if verified_block(&name, &value).is_none() {
            return Err(corrupt("checksum mismatch in a block".to_owned()));
        }
        blocks += 1;
        bytes += as_u64(value.len());
    }
    Ok((blocks, bytes))
}

/// Returns the block in `value` if its checksum, which also covers the key, is valid.
fn verified_block<'a>(name: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let (stored, block) = value.split_first_chunk::<CHECKSUM_BYTES>()?;
    (u32::from_le_bytes(*stored) == checksum(name, block)).then_some(block)
}

fn checksum(name: &[u8], block: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(name), block)
}

fn as_u64(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

/// Runs `work`, and reports a panic as corruption of the index in `dir`.
fn catch_panic<T>(dir: &Path, work: impl FnOnce() -> Result<T, IndexError>) -> Result<T, IndexError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let reason = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&'static str>().copied())
            .unwrap_or("no message");
        Err(IndexError::Corrupt { dir: dir.to_owned(), reason: format!("sled panicked: {reason}") })
    })
}

#[cfg(test)]
mod tests;
