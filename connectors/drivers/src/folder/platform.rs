//! Asks the kernel whether a file is open for writing.

#[cfg(target_os = "linux")]
pub(super) use self::linux::write_state;
use super::WriteState;

#[cfg(not(target_os = "linux"))]
pub(super) fn write_state(_: &cap_std::fs::File) -> WriteState {
    WriteState::Unknown
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no library of ours wraps file leases")]
mod linux {
    use std::io;
    use std::mem::MaybeUninit;
    use std::os::fd::AsRawFd as _;

    use cap_std::fs::File;
    use libc::c_int;

    use super::WriteState;

    /// The command of `fcntl` that chooses the signal for a broken lease. The crate `libc` lacks it.
    const F_SETSIG: c_int = 10;

    /// The file systems whose writers all go through this kernel. NFS and SMB deny a lease for other reasons too, and FUSE
    /// grants one without knowing of remote writers.
    const LOCAL_FILE_SYSTEMS: [u32; 7] = [
        0x0000_ef53, // ext2, ext3 and ext4
        0x0102_1994, // tmpfs
        0x2fc1_2fc1, // ZFS
        0x5846_5342, // XFS
        0x794c_7630, // OverlayFS
        0x9123_683e, // Btrfs
        0xf2f5_2010, // F2FS
    ];

    /// Takes a read lease and releases it at once. The kernel denies it while any process has the file open for writing.
    pub(in crate::folder) fn write_state(file: &File) -> WriteState {
        // A writer that opens the file during the lease raises a signal here. The default one would end the process.
        if !is_local(file) || fcntl(file, F_SETSIG, libc::SIGURG).is_err() {
            return WriteState::Unknown;
        }

        match fcntl(file, libc::F_SETLEASE, libc::F_RDLCK) {
            Ok(()) => {
                // If this fails, closing the file releases the lease.
                fcntl(file, libc::F_SETLEASE, libc::F_UNLCK).ok();
                WriteState::Closed
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => WriteState::Open,
            // Only the file's owner, or a process with `CAP_LEASE`, may take a lease.
            Err(_) => WriteState::Unknown,
        }
    }

    fn fcntl(file: &File, command: c_int, argument: c_int) -> io::Result<()> {
        // SAFETY: the descriptor is open, and the commands of this module take an integer.
        let result = unsafe { libc::fcntl(file.as_raw_fd(), command, argument) };
        if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    fn is_local(file: &File) -> bool {
        let mut status = MaybeUninit::<libc::statfs>::uninit();
        // SAFETY: the descriptor is open, and the pointer is valid for one `statfs`.
        if unsafe { libc::fstatfs(file.as_raw_fd(), status.as_mut_ptr()) } != 0 {
            return false;
        }

        // SAFETY: the call has succeeded, so it has filled the structure.
        let status = unsafe { status.assume_init() };
        u32::try_from(status.f_type).is_ok_and(|magic| LOCAL_FILE_SYSTEMS.contains(&magic))
    }
}
