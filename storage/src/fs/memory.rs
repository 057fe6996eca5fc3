//! An in-memory disk that models what survives a power loss.
//!
//! Each file keeps its synced bytes separately from the list of writes since the last sync. Each directory keeps its
//! durable entries and the list of creations, renames and removals since the last sync. There are no threads or clocks
//! here, so the same calls always produce the same disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::Random;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::pages::Pages;
use super::{DirLock, Disk, File};
use crate::Error;

/// The sector size. Writes are torn at sector boundaries.
const SECTOR_BYTES: u64 = 512;

/// A disk operation before or after which a crash can occur.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// Bytes were written, or a file's length changed.
    Write,
    /// A file was synced.
    Sync,
    /// A directory entry was created, replaced or removed.
    Name,
    /// A directory was synced.
    SyncDir,
}

/// Counts the calls to a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// Calls of [`File::write_at`].
    pub writes: u64,
    /// Bytes that those calls wrote.
    pub bytes_written: u64,
    /// Calls of [`File::zero_fill`].
    pub zero_fills: u64,
    /// Calls of [`File::sync_data`].
    pub syncs: u64,
    /// Calls of [`Disk::sync_dir`].
    pub dir_syncs: u64,
    /// Calls of [`File::read_at`].
    pub reads: u64,
    /// Bytes that those calls requested.
    pub bytes_read: u64,
    /// The total size of the ranges passed to [`File::evict_from_cache`].
    pub bytes_evicted: u64,
}

/// Called after each step with the disk in the state that a crash at that moment would find.
pub type Observer = Arc<dyn Fn(Step, &MemoryDisk) + Send + Sync>;

/// An in-memory disk. Clones share the same disk; [`MemoryDisk::copy`] creates an independent one.
#[derive(Clone)]
pub struct MemoryDisk(Arc<Mutex<DiskState>>);

#[derive(Clone, Default)]
struct DiskState {
    files: BTreeMap<u64, Content>,
    next_file: u64,
    /// The number of open handles of each file.
    handles: BTreeMap<u64, usize>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    /// Unsynced directory changes, in order.
    unsynced_names: Vec<(PathBuf, Change)>,
    capacity: u64,
    max_open_files: usize,
    fenced: bool,
    counters: Counters,
    observer: Option<Observer>,
    locks: BTreeMap<PathBuf, Weak<()>>,
}

/// A directory change. It is stored with the path that it affects, or the source path for a rename.
#[derive(Clone)]
enum Change {
    Link(u64),
    Unlink,
    RenameTo(PathBuf, u64),
}

/// A file: its content in the page cache, its content that is certain to survive a power loss, and the writes in
/// between.
#[derive(Clone, Default)]
struct Content {
    visible: Pages,
    synced: Pages,
    unsynced: Vec<Write>,
}

#[derive(Clone)]
enum Write {
    Bytes(u64, Bytes),
    SetLen(u64),
    Grow(u64),
}

impl Write {
    fn apply(&self, pages: &mut Pages) {
        match self {
            Self::Bytes(offset, bytes) => pages.write(*offset, bytes),
            Self::SetLen(len) => pages.set_len(*len),
            Self::Grow(len) => pages.grow(*len),
        }
    }
}

impl Default for MemoryDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryDisk {
    /// Creates an empty disk with unlimited capacity.
    #[must_use]
    pub fn new() -> Self {
        Self(Arc::new(Mutex::new(DiskState { capacity: u64::MAX, max_open_files: usize::MAX, ..DiskState::default() })))
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.lock().capacity = bytes;
    }

    /// Limits how many files may be open at a time.
    pub fn set_max_open_files(&self, files: usize) {
        self.0.lock().max_open_files = files;
    }

    /// Returns the call counters.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.lock().counters
    }

    /// Calls `observer` after each step before or after which a crash can occur.
    pub fn observe(&self, observer: Observer) {
        self.0.lock().observer = Some(observer);
    }

    /// Makes every later call fail, including calls on open files, so that code that still holds this disk cannot
    /// change it.
    pub fn fence(&self) {
        self.0.lock().fenced = true;
    }

    /// Returns a copy with the same synced and unsynced content. The copy shares pages, so it is cheap.
    #[must_use]
    pub fn copy(&self) -> Self {
        let mut state = self.0.lock().after_crash();
        state.collect_garbage();
        Self(Arc::new(Mutex::new(state)))
    }

    /// Returns the disk after a process crash: every written byte is kept, and unsynced data is still unsynced.
    #[must_use]
    pub fn process_crash(&self) -> Self {
        self.copy()
    }

    /// Returns the disk after a power loss. Synced data is kept. Of the unsynced changes, `random` keeps none, all, a
    /// prefix or any subset, and may tear the last surviving write at sector boundaries.
    #[must_use]
    pub fn power_loss(&self, random: &Random) -> Self {
        let mut state = self.0.lock().after_crash();
        let changes = std::mem::take(&mut state.unsynced_names);
        let keep = Survivors::draw(random);
        for (n, (path, change)) in changes.iter().enumerate() {
            if keep.survives(n, changes.len(), random) {
                apply_change(&mut state.durable_names, path, change);
            }
        }
        state.names = state.durable_names.clone();
        state.collect_garbage();
        for content in state.files.values_mut() {
            content.lose_power(random);
        }
        Self(Arc::new(Mutex::new(state)))
    }

    /// Flips one bit of a file, both in the page cache and on the medium. Returns whether that bit exists.
    pub fn flip_bit(&self, path: &Path, bit: u64) -> bool {
        let mut state = self.0.lock();
        let Some(content) = state.names.get(path).copied().and_then(|file| state.files.get_mut(&file)) else {
            return false;
        };
        for pages in [&mut content.visible, &mut content.synced] {
            if bit / 8 < pages.len() {
                let byte = pages.read(bit / 8, 1)[0] ^ (1 << (bit % 8));
                pages.write(bit / 8, &[byte]);
            }
        }
        bit / 8 < content.visible.len()
    }

    /// Mimics some kernels after a failed fsync: unsynced data stays readable but is marked clean, so a later fsync
    /// does not write it either.
    pub fn mark_unsynced_clean(&self, path: &Path) {
        let mut state = self.0.lock();
        if let Some(content) = state.names.get(path).copied().and_then(|file| state.files.get_mut(&file)) {
            content.unsynced.clear();
        }
    }

    fn notify_observer(&self, step: Step) {
        let observer = self.0.lock().observer.clone();
        if let Some(observer) = observer {
            observer(step, self);
        }
    }
}

/// Which unsynced changes survive a power loss.
enum Survivors {
    None,
    All,
    First(u64),
    Any,
}

impl Survivors {
    fn draw(random: &Random) -> Self {
        match random.below(5) {
            0 => Self::None,
            1 => Self::All,
            2 => Self::First(random.u64()),
            _ => Self::Any,
        }
    }

    fn survives(&self, n: usize, count: usize, random: &Random) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::First(drawn) => (n as u64) < drawn % (count as u64 + 1),
            Self::Any => random.below(2) == 0,
        }
    }
}

impl Content {
    fn lose_power(&mut self, random: &Random) {
        let unsynced = std::mem::take(&mut self.unsynced);
        let keep = Survivors::draw(random);
        let mut survivors: Vec<&Write> = Vec::new();
        for (n, write) in unsynced.iter().enumerate() {
            if keep.survives(n, unsynced.len(), random) {
                survivors.push(write);
            }
        }
        let torn = survivors.last().copied().filter(|_| random.below(2) == 0);
        if torn.is_some() {
            survivors.pop();
        }
        for write in survivors {
            write.apply(&mut self.synced);
        }
        if let Some(torn) = torn {
            self.tear(torn, random);
        }
        self.visible = self.synced.clone();
    }

    /// Applies a prefix or a random subset of the sectors of a write.
    fn tear(&mut self, write: &Write, random: &Random) {
        let Write::Bytes(offset, bytes) = write else { return };
        let end = offset + bytes.len() as u64;
        let grown = random.below(2) == 0;
        let garbage = random.below(8) == 0;
        let prefix_only = random.below(2) == 0;
        let old_len = self.synced.len();
        let mut at = *offset;
        while at < end {
            let next = (at / SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES).min(end);
            let survives = random.below(2) == 0;
            if survives {
                let (from, to) = (at - offset, next - offset);
                let slice = bytes.slice(usize::try_from(from).unwrap_or(0)..usize::try_from(to).unwrap_or(0));
                self.synced.write(at, &slice);
            } else if prefix_only {
                break;
            } else if garbage && at >= old_len {
                // Beyond the old end of the file, the medium may hold leftovers of an earlier file.
                let mut leftovers = vec![0; usize::try_from(next - at).unwrap_or(0)];
                random.fill(&mut leftovers);
                self.synced.write(at, &leftovers);
            }
            at = next;
        }
        if grown {
            self.synced.grow(end);
        }
    }
}

fn apply_change(names: &mut BTreeMap<PathBuf, u64>, path: &Path, change: &Change) {
    match change {
        Change::Link(file) => {
            names.insert(path.to_owned(), *file);
        }
        Change::Unlink => {
            names.remove(path);
        }
        Change::RenameTo(to, file) => {
            if names.get(path) == Some(file) {
                names.remove(path);
            }
            names.insert(to.clone(), *file);
        }
    }
}

impl DiskState {
    /// Returns a copy without open handles or locks.
    fn after_crash(&self) -> Self {
        Self { fenced: false, observer: None, locks: BTreeMap::new(), handles: BTreeMap::new(), ..self.clone() }
    }

    fn check(&self, operation: &'static str, path: &Path) -> Result<(), Error> {
        if self.fenced {
            return Err(Error::disk(operation, path, io::Error::other("the disk is fenced")));
        }
        Ok(())
    }

    /// Registers an open handle, unless the limit is reached.
    fn open(&mut self, operation: &'static str, path: &Path, file: u64) -> Result<(), Error> {
        if self.handles.values().sum::<usize>() >= self.max_open_files {
            return Err(Error::disk(operation, path, Errno::MFILE.into()));
        }
        *self.handles.entry(file).or_default() += 1;
        Ok(())
    }

    fn change(&mut self, path: &Path, change: Change) {
        apply_change(&mut self.names, path, &change);
        self.unsynced_names.push((path.to_owned(), change));
    }

    /// Returns the used bytes. Files count with their full length, as on a file system that preallocates.
    fn used(&self) -> u64 {
        self.names.values().filter_map(|file| self.files.get(file)).map(|content| content.visible.len()).sum()
    }

    /// Frees files that are not open and have no directory entry, either now or after a power loss.
    fn collect_garbage(&mut self) {
        let linked = |change: &Change| match change {
            Change::Link(file) | Change::RenameTo(_, file) => Some(*file),
            Change::Unlink => None,
        };
        let mut used: BTreeSet<u64> = self.handles.keys().copied().collect();
        used.extend(self.names.values().chain(self.durable_names.values()));
        used.extend(self.unsynced_names.iter().filter_map(|(_, change)| linked(change)));
        self.files.retain(|file, _| used.contains(file));
    }

    fn find(&self, operation: &'static str, path: &Path) -> Result<u64, Error> {
        let missing = || Error::disk(operation, path, io::ErrorKind::NotFound.into());
        self.names.get(path).copied().ok_or_else(missing)
    }
}

#[async_trait]
impl Disk for MemoryDisk {
    async fn create(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let file = {
            let mut state = self.0.lock();
            state.check("create", path)?;
            if state.names.contains_key(path) {
                return Err(Error::disk("create", path, io::ErrorKind::AlreadyExists.into()));
            }
            let file = state.next_file;
            state.open("create", path, file)?;
            state.next_file += 1;
            state.files.insert(file, Content::default());
            state.change(path, Change::Link(file));
            file
        };
        self.notify_observer(Step::Name);
        Ok(Arc::new(MemoryFile { disk: self.clone(), file, path: path.to_owned() }))
    }

    async fn open(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        let mut state = self.0.lock();
        state.check("open", path)?;
        let file = state.find("open", path)?;
        state.open("open", path, file)?;
        Ok(Arc::new(MemoryFile { disk: self.clone(), file, path: path.to_owned() }))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        {
            let mut state = self.0.lock();
            state.check("rename", from)?;
            let file = state.find("rename", from)?;
            state.change(from, Change::RenameTo(to.to_owned(), file));
        }
        self.notify_observer(Step::Name);
        Ok(())
    }

    async fn remove(&self, path: &Path) -> Result<(), Error> {
        {
            let mut state = self.0.lock();
            state.check("remove", path)?;
            state.find("remove", path)?;
            state.change(path, Change::Unlink);
        }
        self.notify_observer(Step::Name);
        Ok(())
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>, Error> {
        let state = self.0.lock();
        state.check("list", dir)?;
        let names = state.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(names.filter_map(|path| path.file_name()?.to_str().map(str::to_owned)).collect())
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<(), Error> {
        // Directories exist only implicitly, through the files in them.
        self.0.lock().check("create", dir)
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), Error> {
        {
            let mut state = self.0.lock();
            state.check("sync", dir)?;
            state.counters.dir_syncs += 1;
            let changes = std::mem::take(&mut state.unsynced_names);
            for (path, change) in changes {
                if path.parent() == Some(dir) {
                    apply_change(&mut state.durable_names, &path, &change);
                } else {
                    state.unsynced_names.push((path, change));
                }
            }
            state.collect_garbage();
        }
        self.notify_observer(Step::SyncDir);
        Ok(())
    }

    async fn free_space(&self, dir: &Path) -> Result<u64, Error> {
        let state = self.0.lock();
        state.check("measure", dir)?;
        Ok(state.capacity.saturating_sub(state.used()))
    }

    async fn total_space(&self, dir: &Path) -> Result<u64, Error> {
        let state = self.0.lock();
        state.check("measure", dir)?;
        Ok(state.capacity)
    }

    async fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>, Error> {
        let mut state = self.0.lock();
        state.check("lock", dir)?;
        if state.locks.get(dir).is_some_and(|lock| lock.strong_count() > 0) {
            return Err(Error::Locked { path: dir.to_owned() });
        }
        let lock = Arc::new(());
        state.locks.insert(dir.to_owned(), Arc::downgrade(&lock));
        Ok(Box::new(MemoryLock { _held: lock }))
    }
}

struct MemoryLock {
    _held: Arc<()>,
}

impl DirLock for MemoryLock {}

struct MemoryFile {
    disk: MemoryDisk,
    file: u64,
    path: PathBuf,
}

impl Drop for MemoryFile {
    fn drop(&mut self) {
        let mut state = self.disk.0.lock();
        if let Some(handles) = state.handles.get_mut(&self.file) {
            *handles -= 1;
            if *handles == 0 {
                state.handles.remove(&self.file);
                if !state.names.contains_key(&self.path) {
                    state.collect_garbage();
                }
            }
        }
    }
}

impl MemoryFile {
    /// Applies `write`, unless it would exceed the disk's capacity.
    fn write(&self, operation: &'static str, write: Write) -> Result<(), Error> {
        let full = || Error::disk(operation, &self.path, io::ErrorKind::StorageFull.into());
        {
            let mut state = self.disk.0.lock();
            state.check(operation, &self.path)?;
            let used = if state.capacity == u64::MAX { 0 } else { state.used() };
            let capacity = state.capacity;
            let content = state.files.entry(self.file).or_default();
            let end = match &write {
                Write::Bytes(offset, bytes) => offset + bytes.len() as u64,
                Write::SetLen(len) | Write::Grow(len) => *len,
            };
            let growth = end.saturating_sub(content.visible.len());
            if growth > 0 && used.saturating_add(growth) > capacity {
                return Err(full());
            }
            write.apply(&mut content.visible);
            content.unsynced.push(write);
        }
        self.disk.notify_observer(Step::Write);
        Ok(())
    }
}

#[async_trait]
impl File for MemoryFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let mut state = self.disk.0.lock();
        state.check("read", &self.path)?;
        state.counters.reads += 1;
        state.counters.bytes_read += len as u64;
        Ok(state.files.get(&self.file).map(|content| content.visible.read(offset, len)).unwrap_or_default())
    }

    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> Result<(), Error> {
        let bytes: Bytes = match buffers {
            [one] => one.clone(),
            many => many.concat().into(),
        };
        {
            let mut state = self.disk.0.lock();
            state.check("write", &self.path)?;
            state.counters.writes += 1;
            state.counters.bytes_written += bytes.len() as u64;
        }
        self.write("write", Write::Bytes(offset, bytes))
    }

    async fn allocate(&self, len: u64) -> Result<(), Error> {
        self.write("allocate", Write::Grow(len))
    }

    async fn zero_fill(&self, _: Range<u64>) -> Result<(), Error> {
        // Nothing to do: unwritten bytes already read as zeros, and every sync is equally fast.
        let mut state = self.disk.0.lock();
        state.counters.zero_fills += 1;
        state.check("write", &self.path)
    }

    async fn set_len(&self, len: u64) -> Result<(), Error> {
        self.write("resize", Write::SetLen(len))
    }

    async fn len(&self) -> Result<u64, Error> {
        let state = self.disk.0.lock();
        state.check("measure", &self.path)?;
        Ok(state.files.get(&self.file).map_or(0, |content| content.visible.len()))
    }

    async fn evict_from_cache(&self, range: Range<u64>) {
        self.disk.0.lock().counters.bytes_evicted += range.end.saturating_sub(range.start);
    }

    async fn sync_data(&self) -> Result<(), Error> {
        {
            let mut state = self.disk.0.lock();
            state.check("sync", &self.path)?;
            state.counters.syncs += 1;
            let content = state.files.entry(self.file).or_default();
            // Replay the writes instead of copying the visible content, so that data marked clean after a failed fsync
            // stays unsynced.
            for write in std::mem::take(&mut content.unsynced) {
                write.apply(&mut content.synced);
            }
        }
        self.disk.notify_observer(Step::Sync);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait<T>(future: impl Future<Output = T>) -> T {
        futures_util::FutureExt::now_or_never(future).unwrap()
    }

    #[test]
    fn synced_bytes_survive_and_unsynced_ones_may_not() {
        let (disk, path) = (MemoryDisk::new(), Path::new("d/f"));
        let file = wait(disk.create(path)).unwrap();
        wait(file.write_at(0, &["flushed".into()])).unwrap();
        wait(file.sync_data()).unwrap();
        wait(disk.sync_dir(Path::new("d"))).unwrap();
        wait(file.write_at(7, &[" not".into()])).unwrap();
        let (mut lost, mut kept) = (0, 0);
        for seed in 0..100 {
            let after = disk.power_loss(&Random::from_seed(seed));
            let bytes = wait(wait(after.open(path)).unwrap().read_at(0, 100)).unwrap();
            assert!(bytes.starts_with(b"flushed"));
            lost += u32::from(bytes.len() == 7);
            kept += u32::from(&bytes[..] == b"flushed not");
        }
        assert!(lost > 0 && kept > 0);
        let crashed = disk.process_crash();
        assert_eq!(&wait(wait(crashed.open(path)).unwrap().read_at(0, 100)).unwrap()[..], b"flushed not");
    }

    #[test]
    fn data_dropped_by_a_failed_sync_is_durable_only_after_a_rewrite() {
        let (disk, path) = (MemoryDisk::new(), Path::new("d/f"));
        let file = wait(disk.create(path)).unwrap();
        wait(disk.sync_dir(Path::new("d"))).unwrap();
        let after_power_loss = |disk: &MemoryDisk| {
            let after = disk.power_loss(&Random::from_seed(1));
            wait(wait(after.open(path)).unwrap().read_at(0, 9)).unwrap()
        };
        wait(file.write_at(0, &["abc".into()])).unwrap();
        disk.mark_unsynced_clean(path);
        wait(file.sync_data()).unwrap();
        assert_eq!((&wait(file.read_at(0, 9)).unwrap()[..], after_power_loss(&disk).len()), (&b"abc"[..], 0));
        wait(file.write_at(0, &["abc".into()])).unwrap();
        wait(file.sync_data()).unwrap();
        assert_eq!(after_power_loss(&disk), "abc");
    }

    #[test]
    fn a_file_name_is_durable_after_its_directory_is_synced() {
        let disk = MemoryDisk::new();
        let file = wait(disk.create(Path::new("d/a"))).unwrap();
        wait(file.write_at(0, &["x".into()])).unwrap();
        wait(file.sync_data()).unwrap();
        let exists = |seed| wait(disk.power_loss(&Random::from_seed(seed)).open(Path::new("d/a"))).is_ok();
        assert!((0..50).any(exists) && !(0..50).all(exists));
        wait(disk.sync_dir(Path::new("d"))).unwrap();
        wait(disk.rename(Path::new("d/a"), Path::new("d/b"))).unwrap();
        for seed in 0..50 {
            let names = wait(disk.power_loss(&Random::from_seed(seed)).list(Path::new("d"))).unwrap();
            assert!(names == ["a"] || names == ["b"], "{names:?}");
        }
    }

    #[test]
    fn fenced_and_full_disks_return_errors() {
        let disk = MemoryDisk::new();
        let file = wait(disk.create(Path::new("d/a"))).unwrap();
        disk.set_capacity(10);
        assert!(wait(file.write_at(0, &["12345678901".into()])).unwrap_err().is_disk_full());
        wait(file.write_at(0, &["1234567890".into()])).unwrap();
        disk.fence();
        assert!(wait(file.write_at(0, &["x".into()])).is_err());
        assert!(wait(file.sync_data()).is_err());
        assert_eq!(disk.copy().counters().writes, 2);
    }

    #[test]
    fn truncated_bytes_read_as_zeros_when_the_file_grows_again() {
        let disk = MemoryDisk::new();
        let file = wait(disk.create(Path::new("d/a"))).unwrap();
        wait(file.write_at(4090, &["abcdefghijkl".into()])).unwrap();
        wait(file.set_len(4092)).unwrap();
        wait(file.allocate(9000)).unwrap();
        let bytes = wait(file.read_at(4090, 20)).unwrap();
        assert_eq!(&bytes[..3], b"ab\0");
        assert!(bytes[2..].iter().all(|byte| *byte == 0));
        assert_eq!(wait(file.len()).unwrap(), 9000);
    }
}
