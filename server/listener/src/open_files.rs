//! The limit on file descriptors. Each connection uses one, and the last few are reserved, because the log fails if it
//! cannot open its next segment.

use std::os::fd::AsRawFd;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::platform::MAX_OPEN_FILES;

/// The descriptors that client connections must leave free.
pub const FDS_RESERVED_FROM_CLIENTS: u64 = 64;
/// The descriptors that management connections must leave free. It is lower, so that operators can still connect when
/// clients have used up theirs.
pub const FDS_RESERVED_FROM_OPERATORS: u64 = 32;
/// The descriptors that connections from other nodes must leave free. It is the lowest, because the cluster needs them.
pub const FDS_RESERVED_FROM_PEERS: u64 = 16;
/// A lower limit causes a warning at startup.
const MIN_RECOMMENDED_LIMIT: u64 = 4096;

/// Returns the process's limit on open files.
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Raises the soft limit on open files as far as the system allows, and warns if that is low.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // `None` means unlimited.
    let wanted = maximum.into_iter().chain(MAX_OPEN_FILES).min();
    if current.unwrap_or(u64::MAX) < wanted.unwrap_or(u64::MAX)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum })
    {
        tracing::warn!(%error, "could not raise the limit on open files");
    }

    let limit = limit();
    if limit < MIN_RECOMMENDED_LIMIT {
        tracing::warn!(limit, "the limit on open files is low, and each connection uses one: raise it (`ulimit -n`)");
    }
}

/// Rejects connections when few file descriptors are left.
#[derive(Debug)]
pub(crate) struct ConnectionLimit {
    reserved_fds: u64,
    /// Whether the warning has been logged. After that, `process_open_fds` shows the state.
    has_warned: bool,
}

impl ConnectionLimit {
    pub(crate) fn new(reserved_fds: u64) -> Self {
        Self { reserved_fds, has_warned: false }
    }

    /// Returns whether a newly accepted connection may be kept.
    pub(crate) fn admits(&mut self, connection: &impl AsRawFd) -> bool {
        // A new file gets the lowest free descriptor, so the descriptors denied to connections are always available for
        // other files.
        let number = u64::try_from(connection.as_raw_fd()).unwrap_or(0);
        let limit = limit();
        let admitted = number < limit - self.reserved_fds.min(limit / 2);
        if !admitted && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(limit, "rejecting connections: the remaining file descriptors are reserved for storage");
        }
        admitted
    }
}
