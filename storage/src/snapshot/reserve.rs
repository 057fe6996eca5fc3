//! Disk space that is set aside for reclaiming a full disk.
//!
//! Space can be reclaimed only after a snapshot. Space for the next snapshot is therefore reserved in a file, which
//! that snapshot overwrites. The snapshot releases what it does not need, and another process or log compaction may
//! take that before it is reserved again. So there are three reserves. The more certain a step is to free space, the
//! more of them it may use, and the space that it frees refills them.
//!
//! The functions here do blocking disk I/O, so they may be called only on a dedicated thread.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::Error;
use crate::fs::{Disk, File, LentSpace, small};

/// The name of a reserve while it is being created.
const TEMPORARY_FILE: &str = "room.temporary";
/// Bytes that are reserved in addition to the size of the last snapshot, for its growth and for log compaction.
const EXTRA_BYTES: u64 = 4 << 20;

/// A file that reserves disk space. The variants are in the order in which they are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reserve {
    /// For any snapshot.
    Normal,
    /// For log compaction, which needs space before it frees any, and for the snapshot that allows it.
    Compaction,
    /// For a snapshot that allows whole segments to be removed.
    LastResort,
}

impl Reserve {
    /// All reserves, in the order in which they are filled.
    pub const ALL: [Self; 3] = [Self::LastResort, Self::Compaction, Self::Normal];

    /// Returns the name of its file among the snapshots.
    #[must_use]
    pub const fn file_name(self) -> &'static str {
        match self {
            Self::Normal => "room.free",
            Self::Compaction => "compaction.free",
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
    /// The size of each reserve, in the order of the variants.
    sizes: [AtomicU64; Reserve::ALL.len()],
    /// What the reserves have given up since their last refill.
    pub(super) lent: LentSpace,
}

impl Reserves {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: PathBuf) -> Self {
        Self { disk, dir, sizes: Default::default(), lent: LentSpace::default() }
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

    /// Returns the largest reserve up to `max`, or the first in the order of use among equals.
    pub(super) fn largest(&self, max: Reserve) -> Reserve {
        let allowed = Reserve::ALL.into_iter().filter(|reserve| *reserve <= max);
        allowed.max_by_key(|reserve| (self.size(*reserve).load(Ordering::Relaxed), Reverse(*reserve))).unwrap_or(max)
    }

    /// Frees the space of the reserves up to `max` until the next refill.
    pub(super) async fn release(&self, max: Reserve) -> Result<(), Error> {
        for reserve in Reserve::ALL.into_iter().filter(|reserve| *reserve <= max) {
            self.lend(reserve);
            small::remove(&*self.disk, &self.path(reserve)).await?;
        }
        Ok(())
    }

    /// Creates the file at `path`, from the reserve if it exists.
    pub(super) async fn take(
        &self,
        reserve: Reserve,
        path: &Path,
    ) -> Result<(Arc<dyn File>, Option<TakenReserve>), Error> {
        let bytes = self.lend(reserve);
        match self.disk.rename(&self.path(reserve), path).await {
            Ok(()) => {
                // Sync the rename, or a power loss could leave the file with both names.
                self.disk.sync_dir(&self.dir).await?;
                Ok((self.disk.open(path).await?, Some(TakenReserve { reserve, bytes })))
            }
            Err(error) if error.is_missing() => Ok((self.disk.create(path).await?, None)),
            Err(error) => {
                // The reserve still exists. A rename can fail on a full disk if the directory has to grow.
                self.size(reserve).fetch_max(bytes, Ordering::Relaxed);
                Err(error)
            }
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

    /// Makes the reserves from `min` on large enough for the successor of a snapshot of this size, as far as the disk
    /// allows.
    pub(super) async fn refill(&self, min: Reserve, snapshot_bytes: u64) -> Result<(), Error> {
        for reserve in Reserve::ALL.into_iter().filter(|reserve| *reserve >= min) {
            self.grow(reserve, EXTRA_BYTES + snapshot_bytes + snapshot_bytes / 4).await?;
        }

        if min == Reserve::Normal {
            self.lent.clear();
        }
        Ok(())
    }

    /// Counts a reserve as empty, and returns the size that it had.
    fn lend(&self, reserve: Reserve) -> u64 {
        let bytes = self.size(reserve).swap(0, Ordering::Relaxed);
        self.lent.add(bytes);
        bytes
    }

    async fn grow(&self, reserve: Reserve, mut wanted: u64) -> Result<(), Error> {
        let reserved = self.size(reserve).load(Ordering::Relaxed);
        let temporary = self.dir.join(TEMPORARY_FILE);
        // Replace the existing file only with a larger one.
        while wanted > reserved {
            let reserving = async {
                self.disk.create(&temporary).await?.allocate(wanted).await?;
                self.size(reserve).store(wanted, Ordering::Relaxed);
                let renamed = self.disk.rename(&temporary, &self.path(reserve)).await;
                renamed.inspect_err(|_| self.size(reserve).store(reserved, Ordering::Relaxed))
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
        &self.sizes[reserve as usize]
    }
}
