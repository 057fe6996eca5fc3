//! The name of this machine.

/// Returns the kernel's host name, unless it is empty.
pub(crate) fn name() -> Option<String> {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().ok()?.trim();

    (!name.is_empty()).then(|| name.to_owned())
}
