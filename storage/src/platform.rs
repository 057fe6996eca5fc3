//! What differs between Linux and macOS.

#![expect(clippy::disallowed_types, reason = "this module is part of the real disk")]

pub(crate) use system::{
    CORRUPTION_ERRORS, disable_copy_on_write, evict_from_cache, has_ext4_journal, is_copied_on_write, preallocate,
};

#[cfg(target_os = "linux")]
mod system {
    use std::fs::File;
    use std::num::NonZeroU64;
    use std::ops::Range;
    use std::path::Path;

    use rustix::fs::{Advice, FallocateFlags, IFlags};
    use rustix::io::Errno;

    /// The errors of a read that mean a bad sector, or data that fails the file system's own checks.
    pub(crate) const CORRUPTION_ERRORS: &[Errno] = &[Errno::IO, Errno::BADMSG, Errno::UCLEAN];

    /// The max size of a folio in the page cache. The kernel evicts only whole folios, so one that straddles the end of
    /// a range is evicted with the next range.
    const MAX_FOLIO_BYTES: u64 = 2 << 20;

    /// The max size of the extents in which space is reserved on btrfs.
    const BTRFS_EXTENT_BYTES: u64 = 1 << 20;

    /// The numbers by which `statfs` identifies these file systems.
    const EXT4: u32 = 0xef53;
    const BTRFS: u32 = 0x9123_683e;
    const OVERLAY: u32 = 0x794c_7630;

    fn file_system(file: &File) -> Option<u32> {
        // The field's type varies between architectures, but the numbers have 32 bits.
        rustix::fs::fstatfs(file).ok().map(|info| info.f_type as u32)
    }

    /// Makes btrfs overwrite an empty file in place from now on. Otherwise each write needs free space, even where the
    /// file was preallocated.
    pub(crate) fn disable_copy_on_write(file: &File) -> rustix::io::Result<()> {
        if file_system(file) != Some(BTRFS) {
            return Ok(());
        }

        // btrfs cannot compress such a file, and rejects the two flags together.
        let flags = rustix::fs::ioctl_getflags(file)?;
        rustix::fs::ioctl_setflags(file, flags.difference(IFlags::COMPRESSED) | IFlags::NOCOW)
    }

    /// Returns whether a file lacks the effect of [`disable_copy_on_write`].
    pub(crate) fn is_copied_on_write(file: &File) -> bool {
        file_system(file) == Some(BTRFS)
            && rustix::fs::ioctl_getflags(file).is_ok_and(|flags| !flags.contains(IFlags::NOCOW))
    }

    /// Returns whether a file is on ext4 with a journal. If that cannot be found out, it may be.
    pub(crate) fn has_ext4_journal(file: &File) -> bool {
        match file_system(file) {
            Some(EXT4) => journal_task(file).is_none_or(|task| task.trim() != "<none>"),
            // An overlay hides the file system below it.
            Some(OVERLAY) | None => true,
            Some(_) => false,
        }
    }

    /// Returns what the kernel reports as the journal's thread for the ext4 file system that holds a file.
    fn journal_task(file: &File) -> Option<String> {
        let device = rustix::fs::fstat(file).ok()?.st_dev;
        let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
        let device_dir = std::fs::read_link(link).ok()?;

        std::fs::read_to_string(Path::new("/sys/fs/ext4").join(device_dir.file_name()?).join("journal_task")).ok()
    }

    /// Reserves disk space for the first `len` bytes. It never shortens the file.
    pub(crate) fn preallocate(file: &File, len: u64) -> rustix::io::Result<()> {
        if file_system(file) != Some(BTRFS) {
            return rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len);
        }

        // btrfs frees an extent only as a whole, so truncating a file that has just one would free nothing.
        let mut offset = 0;
        while offset < len {
            let extent_bytes = BTRFS_EXTENT_BYTES.min(len - offset);
            rustix::fs::fallocate(file, FallocateFlags::empty(), offset, extent_bytes)?;
            offset += extent_bytes;
        }
        Ok(())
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

    /// Does nothing, because only btrfs offers that.
    pub(crate) fn disable_copy_on_write(_file: &File) -> rustix::io::Result<()> {
        Ok(())
    }

    /// Returns whether a file lacks the effect of [`disable_copy_on_write`].
    pub(crate) fn is_copied_on_write(_file: &File) -> bool {
        false
    }

    /// Returns whether a file is on ext4 with a journal.
    pub(crate) fn has_ext4_journal(_file: &File) -> bool {
        false
    }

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
