//! Tells when the disk runs low, ahead of the point at which [it is nearly full](Log::is_nearly_full).

use super::Log;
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

    /// Returns whether the disk can create more files. It counts as nearly full while it cannot.
    #[must_use]
    pub fn inodes(&self) -> Inodes {
        self.0.shared.disk_status.lock().inodes
    }
}
