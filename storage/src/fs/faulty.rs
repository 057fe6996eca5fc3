//! A disk that injects the faults that the caller chooses.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kubemq_runtime::Clock;
use rustix::io::Errno;

use super::{DirLock, Disk, File};
use crate::Error;

/// The kind of a disk call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// [`Disk::create`].
    Create,
    /// [`Disk::open`].
    Open,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::remove`].
    Remove,
    /// [`Disk::list`].
    List,
    /// [`Disk::create_dir_all`].
    CreateDir,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::free_space`] and [`Disk::total_space`].
    FreeSpace,
    /// [`Disk::lock_dir`].
    LockDir,
    /// [`File::read_at`].
    Read,
    /// [`File::write_at`] and [`File::zero_fill`].
    Write,
    /// [`File::allocate`].
    Allocate,
    /// [`File::set_len`].
    SetLen,
    /// [`File::len`].
    Len,
    /// [`File::sync_data`].
    Sync,
}

/// A call that is about to be made.
#[derive(Clone, Copy, Debug)]
pub struct Call<'a> {
    /// The call's sequence number on this disk, starting at 0.
    pub number: u64,
    /// The kind of call.
    pub operation: Operation,
    /// The file or directory.
    pub path: &'a Path,
}

/// The fault to inject into a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// No fault.
    None,
    /// The call fails without any effect.
    Fail(io::ErrorKind),
    /// The call fails like a read of a bad sector.
    BadSector,
    /// A read that includes the byte at this offset fails like a read of a bad sector. Other calls are unaffected.
    BadByte(u64),
    /// A write writes its first half and fails; a read returns half of the bytes. Other calls are unaffected.
    Short,
    /// The call succeeds after a delay.
    Delay(Duration),
    /// The call waits for as long as the callback keeps choosing this, and then succeeds.
    Hang,
    /// Flips this bit, modulo the length, in the data that is read or written. Other calls are unaffected.
    FlipBit(u64),
    /// A file or directory sync reports success without syncing. Other calls are unaffected.
    SkipSync,
}

/// How often a hanging call asks the callback again.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(10);

type FaultPolicy = Arc<dyn Fn(&Call<'_>) -> Fault + Send + Sync>;

/// Wraps another disk and asks a callback which fault to inject into each call.
#[derive(Clone)]
pub struct FaultyDisk {
    inner: Arc<dyn Disk>,
    faults: Faults,
}

#[derive(Clone)]
struct Faults {
    clock: Clock,
    calls: Arc<AtomicU64>,
    decide: FaultPolicy,
}

/// How to perform a call after its fault has been chosen.
enum Effect {
    Normal,
    Half,
    Flip(u64),
    BadByte(u64),
    SkipSync,
}

impl Faults {
    async fn inject(&self, operation: Operation, path: &Path) -> Result<Effect, Error> {
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let call = Call { number, operation, path };

        match (self.decide)(&call) {
            Fault::None => Ok(Effect::Normal),
            Fault::Fail(kind) => Err(Error::disk("reach", path, io::Error::new(kind, "an injected fault"))),
            Fault::BadSector => Err(Error::read(path, 0, Errno::IO.into())),
            Fault::BadByte(offset) => Ok(Effect::BadByte(offset)),
            Fault::Short => Ok(Effect::Half),
            Fault::FlipBit(bit) => Ok(Effect::Flip(bit)),
            Fault::SkipSync => Ok(Effect::SkipSync),
            Fault::Delay(wait) => {
                self.clock.sleep(wait).await;
                Ok(Effect::Normal)
            }
            Fault::Hang => {
                while (self.decide)(&call) == Fault::Hang {
                    self.clock.sleep(HANG_POLL_INTERVAL).await;
                }
                Ok(Effect::Normal)
            }
        }
    }
}

impl FaultyDisk {
    /// Wraps `inner` and calls `decide` for each call. `clock` is used for delays.
    pub fn new(
        inner: Arc<dyn Disk>,
        clock: Clock,
        decide: impl Fn(&Call<'_>) -> Fault + Send + Sync + 'static,
    ) -> Self {
        let faults = Faults { clock, calls: Arc::new(AtomicU64::new(0)), decide: Arc::new(decide) };
        Self { inner, faults }
    }

    /// Returns the number of calls so far.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.faults.calls.load(Ordering::Relaxed)
    }

    fn file(&self, inner: Arc<dyn File>, path: &Path) -> Arc<dyn File> {
        Arc::new(FaultyFile { inner, faults: self.faults.clone(), path: path.to_owned() })
    }
}

#[async_trait]
impl Disk for FaultyDisk {
    async fn create(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        self.faults.inject(Operation::Create, path).await?;
        Ok(self.file(self.inner.create(path).await?, path))
    }

    async fn open(&self, path: &Path) -> Result<Arc<dyn File>, Error> {
        self.faults.inject(Operation::Open, path).await?;
        Ok(self.file(self.inner.open(path).await?, path))
    }

    async fn rename(&self, from: &Path, to: &Path) -> Result<(), Error> {
        self.faults.inject(Operation::Rename, from).await?;
        self.inner.rename(from, to).await
    }

    async fn remove(&self, path: &Path) -> Result<(), Error> {
        self.faults.inject(Operation::Remove, path).await?;
        self.inner.remove(path).await
    }

    async fn list(&self, dir: &Path) -> Result<Vec<String>, Error> {
        self.faults.inject(Operation::List, dir).await?;
        self.inner.list(dir).await
    }

    async fn create_dir_all(&self, dir: &Path) -> Result<(), Error> {
        self.faults.inject(Operation::CreateDir, dir).await?;
        self.inner.create_dir_all(dir).await
    }

    async fn sync_dir(&self, dir: &Path) -> Result<(), Error> {
        match self.faults.inject(Operation::SyncDir, dir).await? {
            Effect::SkipSync => Ok(()),
            _ => self.inner.sync_dir(dir).await,
        }
    }

    async fn free_space(&self, dir: &Path) -> Result<u64, Error> {
        self.faults.inject(Operation::FreeSpace, dir).await?;
        self.inner.free_space(dir).await
    }

    async fn total_space(&self, dir: &Path) -> Result<u64, Error> {
        self.faults.inject(Operation::FreeSpace, dir).await?;
        self.inner.total_space(dir).await
    }

    async fn lock_dir(&self, dir: &Path) -> Result<Box<dyn DirLock>, Error> {
        self.faults.inject(Operation::LockDir, dir).await?;
        self.inner.lock_dir(dir).await
    }
}

struct FaultyFile {
    inner: Arc<dyn File>,
    faults: Faults,
    path: PathBuf,
}

fn flip(bytes: &Bytes, bit: u64) -> Bytes {
    let mut flipped = bytes.to_vec();
    let bits = (flipped.len() as u64 * 8).max(1);
    if let Some(byte) = flipped.get_mut(usize::try_from(bit % bits / 8).unwrap_or(usize::MAX)) {
        *byte ^= 1 << (bit % 8);
    }
    flipped.into()
}

#[async_trait]
impl File for FaultyFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let effect = self.faults.inject(Operation::Read, &self.path).await?;
        let bytes = self.inner.read_at(offset, len).await?;
        Ok(match effect {
            Effect::Half => bytes.slice(..bytes.len() / 2),
            Effect::Flip(bit) => flip(&bytes, bit),
            Effect::BadByte(bad) if (offset..offset + bytes.len() as u64).contains(&bad) => {
                return Err(Error::read(&self.path, offset, Errno::IO.into()));
            }
            Effect::Normal | Effect::SkipSync | Effect::BadByte(_) => bytes,
        })
    }

    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> Result<(), Error> {
        match self.faults.inject(Operation::Write, &self.path).await? {
            Effect::Normal | Effect::SkipSync | Effect::BadByte(_) => self.inner.write_at(offset, buffers).await,
            Effect::Flip(bit) => self.inner.write_at(offset, &[flip(&buffers.concat().into(), bit)]).await,
            Effect::Half => {
                let all = Bytes::from(buffers.concat());
                self.inner.write_at(offset, &[all.slice(..all.len() / 2)]).await?;
                Err(Error::disk("write", &self.path, io::ErrorKind::WriteZero.into()))
            }
        }
    }

    async fn allocate(&self, len: u64) -> Result<(), Error> {
        self.faults.inject(Operation::Allocate, &self.path).await?;
        self.inner.allocate(len).await
    }

    async fn zero_fill(&self, range: Range<u64>) -> Result<(), Error> {
        self.faults.inject(Operation::Write, &self.path).await?;
        self.inner.zero_fill(range).await
    }

    async fn set_len(&self, len: u64) -> Result<(), Error> {
        self.faults.inject(Operation::SetLen, &self.path).await?;
        self.inner.set_len(len).await
    }

    async fn len(&self) -> Result<u64, Error> {
        self.faults.inject(Operation::Len, &self.path).await?;
        self.inner.len().await
    }

    async fn evict_from_cache(&self, range: Range<u64>) {
        self.inner.evict_from_cache(range).await;
    }

    async fn sync_data(&self) -> Result<(), Error> {
        match self.faults.inject(Operation::Sync, &self.path).await? {
            Effect::SkipSync => Ok(()),
            _ => self.inner.sync_data().await,
        }
    }
}
