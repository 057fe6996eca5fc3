//! The release mark: the entry of a snapshot for which this node removed bodies before it had installed it.
//!
//! An older state may reference those bodies. The mark tells the next start that they were removed on purpose.

use std::path::Path;
use std::sync::atomic::Ordering;

use super::Log;
use super::jobs::FileJob;
use super::shared::Shared;
use crate::Error;
use crate::fs::{Disk, small};

const RELEASE_FILE: &str = "released";

impl Log {
    /// Returns the release mark, or 0 if there is none.
    #[must_use]
    pub fn release_mark(&self) -> u64 {
        self.0.shared.release_mark.load(Ordering::Relaxed)
    }

    /// Sets the release mark. Returns when it is on disk.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub async fn set_release_mark(&self, entry: u64) -> Result<(), Error> {
        self.0.shared.manage_files(|reply| FileJob::SetReleaseMark { entry, reply }).await
    }
}

/// Reads the mark. A corrupt one counts as none, so that it cannot hide missing bodies.
pub(super) async fn read(disk: &dyn Disk, dir: &Path) -> Result<u64, Error> {
    let text = small::read(disk, &dir.join(RELEASE_FILE)).await?.unwrap_or_default();
    let entry = text.split(' ').next().and_then(|entry| entry.parse().ok());
    Ok(entry.filter(|entry| encode(*entry) == text).unwrap_or(0))
}

pub(super) async fn write(shared: &Shared, entry: u64) -> Result<(), Error> {
    if entry != shared.release_mark.load(Ordering::Relaxed) {
        small::write(&*shared.disk, &shared.dir, RELEASE_FILE, encode(entry)).await?;
        shared.release_mark.store(entry, Ordering::Relaxed);
    }
    Ok(())
}

fn encode(entry: u64) -> String {
    format!("{entry} {:08x}\n", crc32c::crc32c(&entry.to_le_bytes()))
}
