//! Tells how much the disk can still take before [it is nearly full](Log::is_nearly_full).

use super::Log;
use crate::fs::{Inodes, LentSpace};

/// What the last check of the disk found, apart from the free bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct DiskStatus {
    /// The space that must stay free on this disk.
    pub(crate) reserve: u64,
    pub(crate) inodes: Inodes,
    pub(crate) send_capacity: SendCapacity,
}

/// How much space new messages could take at the last check of the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SendCapacity {
    /// The bytes, or 0 if the disk was nearly full.
    pub bytes: u64,
    /// The entries from this index on were not written yet, so they take from those bytes.
    pub next_index: u64,
}

impl Default for SendCapacity {
    fn default() -> Self {
        Self { bytes: u64::MAX, next_index: u64::MAX }
    }
}

impl Log {
    /// Returns whether the disk will be nearly full before the log has grown by a quarter, or by the size of the reserve.
    #[must_use]
    pub fn is_disk_low(&self) -> bool {
        let reserve = self.reserve_bytes();
        let log_bytes: u64 = self.segments().iter().map(|segment| segment.bytes).sum();

        self.free_bytes().is_some_and(|free| free < reserve + reserve.max(log_bytes / 4))
    }

    /// Keeps a nearly full disk from counting as free again just because of this space.
    pub fn disregard(&self, space: LentSpace) {
        *self.0.shared.lent_space.lock() = space;
    }

    /// Returns the space that must stay free on this disk.
    #[must_use]
    pub fn reserve_bytes(&self) -> u64 {
        self.0.shared.disk_status.lock().reserve
    }

    /// Returns how much space new messages could take at the last check.
    #[must_use]
    pub fn send_capacity(&self) -> SendCapacity {
        self.0.shared.disk_status.lock().send_capacity
    }

    /// Estimates the disk space that the entries from `first` on take, including those that are not written yet.
    #[must_use]
    pub fn bytes_from(&self, first: u64) -> u64 {
        let index = self.0.shared.index.lock();
        let mut bytes = index.allocation.unwritten_bytes();

        for segment in index.log_segments().rev() {
            let Some((low, high)) = segment.range else { continue };
            if high < first {
                break;
            }

            let start =
                if low < first { index.positions.spans(first, 0).first().map(|span| span.offset) } else { None };
            let end = if segment.sealed { segment.end.max(self.segment_bytes()) } else { segment.end };
            bytes += end.saturating_sub(start.unwrap_or(0));
        }
        bytes
    }

    /// Returns whether the disk can create more files. It counts as nearly full while it cannot.
    #[must_use]
    pub fn inodes(&self) -> Inodes {
        self.0.shared.disk_status.lock().inodes
    }
}
