//! What differs between Linux and macOS.

#![expect(clippy::disallowed_types, reason = "this module is part of the real disk")]

pub(crate) use system::{CORRUPTION_ERRORS, evict_from_cache, preallocate};

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::num::NonZeroU64;
    use std::ops::Range;

    use rustix::fs::{Advice, FallocateFlags};
    use rustix::io::Errno;

    /// The errors of a read that mean a bad sector, or data that fails the file system's own checks.
    pub(crate) const CORRUPTION_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG, Errno::UCLEAN];

    /// The max size of a folio in the page cache. The kernel evicts only whole folios, so one that straddles the end of
    /// a range is evicted with the next range.
    const MAX_FOLIO_BYTES: u64 = 2 << 20;

    /// Reserves disk space for the first `len` bytes. It never shortens the file.
    pub(crate) fn preallocate(file: &File, len: u64) -> rustix::io::Result<()> {
        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)
    }

    /// Tells the kernel that the range will not be read soon.
    pub(crate) fn evict_from_cache(file: &File, range: Range<u64>) {
        let from = range.start.saturating_sub(MAX_FOLIO_BYTES);
        let Some(length) = range.end.checked_sub(from).and_then(NonZeroU64::new) else { return };

        // This is only a hint, so it does not matter if the kernel ignores it.
        rustix::fs::fadvise(file, from, Some(length), Advice::DontNeed).ok();
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::fs::File;
    use std::ops::Range;

    use rustix::fs::FallocateFlags;
    use rustix::io::Errno;

    /// The errors of a read that mean a bad sector, or data that fails the file system's own checks.
    pub(crate) const CORRUPTION_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG];

    /// Reserves disk space for the first `len` bytes. It never shortens the file.
    pub(crate) fn preallocate(file: &File, len: u64) -> rustix::io::Result<()> {
        // rustix emulates `fallocate`: it reserves `len` more bytes, and then truncates the file to `len`.
        if rustix::fs::fstat(file)?.st_size.unsigned_abs() >= len {
            return Ok(());
        }

        rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len)
    }

    /// Does nothing, because macOS cannot evict a part of a file.
    pub(crate) fn evict_from_cache(_file: &File, _range: Range<u64>) {}
}
