//! Disk space that is set aside for snapshots.
//!
//! Space on a full disk can be reclaimed only after a snapshot. Space for the next snapshot is therefore reserved in a
//! file, which that snapshot overwrites. The snapshot releases what it does not need, and another process may take that
//! before it is reserved again. So there is a second reserve, only for snapshots that allow segments to be reclaimed:
//! the space of those segments refills both.
//!
//! The functions here do blocking disk I/O, so they may be called only on a dedicated thread.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Error;
use crate::fs::{Disk, File};

/// The name of a reserve while it is being created.
const TEMPORARY_FILE: &str = "room.temporary";
/// Bytes that are reserved in addition to the size of the last snapshot. Whatever the next snapshot does not use is
/// available for log compaction until space is reserved again.
const EXTRA_BYTES: u64 = 4 << 20;

/// One of the two reserves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reserve {
    /// For any snapshot.
    Normal,
    /// For a snapshot that allows segments to be reclaimed.
    LastResort,
}

impl Reserve {
    /// In the order in which they are filled.
    const ALL: [Self; 2] = [Self::LastResort, Self::Normal];

    const fn file_name(self) -> &'static str {
        match self {
            Self::Normal => "room.free",
            Self::LastResort => "last-resort.free",
        }
    }
}

/// A reserve that a snapshot is overwriting.
#[derive(Clone, Copy, Debug)]
pub(super) struct TakenReserve {
    reserve: Reserve,
    bytes: u64,
}

/// The reserves of one directory.
pub(super) struct Reserves {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    normal_bytes: AtomicU64,
    last_resort_bytes: AtomicU64,
}

impl Reserves {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, normal_bytes: AtomicU64::new(0), last_resort_bytes: AtomicU64::new(0) }
    }

    /// Reads the sizes of the reserves among the directory's files.
    pub(super) async fn load(&self, names: &[String]) -> Result<(), Error> {
        for reserve in Reserve::ALL {
            if names.iter().any(|name| name == reserve.file_name()) {
                let bytes = self.disk.open(&self.path(reserve)).await?.len().await?;
                self.size(reserve).store(bytes, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Returns the larger reserve, or the normal one if they are equal.
    pub(super) fn largest(&self) -> Reserve {
        let bytes = |reserve| self.size(reserve).load(Ordering::Relaxed);
        if bytes(Reserve::LastResort) > bytes(Reserve::Normal) { Reserve::LastResort } else { Reserve::Normal }
    }

    /// Creates the file at `path`, from the reserve if it exists.
    pub(super) async fn take(
        &self,
        reserve: Reserve,
        path: &Path,
    ) -> Result<(Arc<dyn File>, Option<TakenReserve>), Error> {
        let bytes = self.size(reserve).swap(0, Ordering::Relaxed);
        match self.disk.rename(&self.path(reserve), path).await {
            Ok(()) => {
                // Sync the rename, or a power loss could leave the file with both names.
                self.disk.sync_dir(&self.dir).await?;
                Ok((self.disk.open(path).await?, Some(TakenReserve { reserve, bytes })))
            }
            Err(error) if error.is_missing() => Ok((self.disk.create(path).await?, None)),
            Err(error) => Err(error),
        }
    }

    /// Turns the file of an unfinished snapshot back into the reserve that it was, so that no other process can take
    /// its space. Returns `false`, and leaves the file where it is, if the reserve has been refilled in the meantime.
    pub(super) async fn put_back(&self, taken: TakenReserve, file: &dyn File, path: &Path) -> Result<bool, Error> {
        let bytes = file.len().await?.min(taken.bytes);
        if bytes <= self.size(taken.reserve).load(Ordering::Relaxed) {
            return Ok(false);
        }
        file.set_len(bytes).await?;
        self.disk.rename(path, &self.path(taken.reserve)).await?;
        self.size(taken.reserve).store(bytes, Ordering::Relaxed);
        Ok(true)
    }

    /// Makes both reserves large enough for the successor of a snapshot of this size, as far as the disk allows.
    pub(super) async fn refill(&self, snapshot_bytes: u64) -> Result<(), Error> {
        for reserve in Reserve::ALL {
            self.grow(reserve, EXTRA_BYTES + snapshot_bytes + snapshot_bytes / 4).await?;
        }
        Ok(())
    }

    async fn grow(&self, reserve: Reserve, mut wanted: u64) -> Result<(), Error> {
        let reserved = self.size(reserve).load(Ordering::Relaxed);
        let temporary = self.dir.join(TEMPORARY_FILE);
        // Replace the existing file only with a larger one.
        while wanted > reserved {
            let reserving = async {
                self.disk.create(&temporary).await?.allocate(wanted).await?;
                self.size(reserve).store(wanted, Ordering::Relaxed);
                self.disk.rename(&temporary, &self.path(reserve)).await
            };
            let Err(error) = reserving.await else { return Ok(()) };
            // The file may not exist.
            self.disk.remove(&temporary).await.ok();
            if !error.is_disk_full() {
                return Err(error);
            }
            wanted /= 2;
        }
        Ok(())
    }

    fn path(&self, reserve: Reserve) -> PathBuf {
        self.dir.join(reserve.file_name())
    }

    const fn size(&self, reserve: Reserve) -> &AtomicU64 {
        match reserve {
            Reserve::Normal => &self.normal_bytes,
            Reserve::LastResort => &self.last_resort_bytes,
        }
    }
}
