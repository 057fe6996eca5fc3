//! Tells when the disk runs low, ahead of the point at which [it is nearly full](Log::is_nearly_full).

use super::Log;
use super::file_manager::FileJob;
use crate::Error;
use crate::fs::Inodes;

/// What the last check of the disk found, apart from the free bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct DiskStatus {
    /// The space that must stay free on this disk.
    pub(crate) reserve: u64,
    pub(crate) inodes: Inodes,
}

impl Log {
    /// Returns whether the disk will be nearly full before the log has grown by a quarter, or by the size of the reserve.
    #[must_use]
    pub fn is_disk_low(&self) -> bool {
        let reserve = self.0.shared.disk_status.lock().reserve;
        let log_bytes: u64 = self.segments().iter().map(|segment| segment.bytes).sum();

        self.free_bytes().is_some_and(|free| free < reserve + reserve.max(log_bytes / 4))
    }

    /// Returns whether a write of this size fits, as of the last check. The reserve is counted in segments, so a larger
    /// write may not fit although the disk is not nearly full.
    #[must_use]
    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.0.shared.has_space_for(bytes)
    }

    /// Checks the free space now. If a write of this size does not fit, removes the files that are kept for recycling.
    ///
    /// # Errors
    ///
    /// Fails if the log is closed.
    pub async fn prepare_write(&self, bytes: u64) -> Result<(), Error> {
        self.manage_files(|reply| FileJob::PrepareWrite { bytes, reply }).await
    }

    /// Returns whether the disk can create more files. It counts as nearly full while it cannot.
    #[must_use]
    pub fn inodes(&self) -> Inodes {
        self.0.shared.disk_status.lock().inodes
    }
}
