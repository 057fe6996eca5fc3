//! File permissions. Only the server's user can read its files, plus its group if the data directory allows that.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::umask;

/// Sets the umask so that others have no access to new files and directories. If the data directory is group-writable,
/// like a Kubernetes volume with an `fsGroup`, new files are group-writable too, because the next start may run as a
/// different user.
pub(crate) fn restrict_umask(data: &Path) {
    let mode = std::fs::metadata(data).map_or(0, |metadata| metadata.permissions().mode());
    let before = umask(Mode::RWXO);
    if !is_group_writable(mode) {
        umask(before | Mode::RWXO);
    }
}

/// Closes a data directory that this process has just created to its group too, which on macOS includes every user.
pub(crate) fn make_private(data: &Path) {
    // A file system that rejects this has no modes.
    std::fs::set_permissions(data, Permissions::from_mode(0o700)).ok();
}

/// Returns whether a mode is group-writable but not world-writable.
fn is_group_writable(mode: u32) -> bool {
    mode & 0o022 == 0o020
}
