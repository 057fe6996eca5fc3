//! Backups, and recovery from a lost majority.
//!
//! A backup holds the replicated state as of one log entry, followed by the message bodies that the state references.
//! [`save`] streams one from a running node. [`verify`], [`restore`] and [`recover`] work offline and do blocking I/O,
//! so call them on a dedicated thread.

mod check;
mod format;
mod offline;
mod save;
mod seen;
mod spool;

use kubemq_node::session::Unavailable;

pub use self::check::{KindTotals, Summary, verify};
pub use self::format::{Decoder, FormatError, Header};
pub use self::offline::{Directory, Survivor, recover, restore};
pub use self::save::{STALL_TIMEOUT, save};
pub use self::spool::{MAX_SPOOL_MEMORY_BYTES, Scratch};

/// Why a backup could not be saved, verified or restored.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The input is not a complete and intact backup.
    #[error(transparent)]
    Format(#[from] FormatError),
    /// The state in the backup cannot be decoded.
    #[error("the state in the backup cannot be read")]
    State(#[from] kubemq_broker::RestoreError),
    /// The state in the backup is not the one that was saved.
    #[error("the state in the backup does not match its digest")]
    Digest,
    /// A message body is in neither the backup nor, when saving, any node's log.
    #[error("the body of a stored message is missing or corrupt (entry {entry}, part {part})")]
    MissingBody {
        /// The log entry.
        entry: u64,
        /// The part of that entry.
        part: u16,
    },
    /// The input cannot be read.
    #[error("cannot read the backup")]
    Input(#[from] std::io::Error),
    /// The check cannot use its temporary file.
    #[error("cannot use a temporary file to check the backup")]
    Scratch(#[source] kubemq_storage::Error),
    /// The download has stopped or was closed.
    #[error("the download stalled or was canceled")]
    Canceled,
    /// There is no leader.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Storage(#[from] kubemq_storage::Error),
    /// The log or a snapshot cannot be used.
    #[error(transparent)]
    Raft(#[from] kubemq_raft::Error),
}

#[cfg(test)]
mod tests;
