//! Backups, and recovery from a lost majority.
//!
//! A backup holds the replicated state as of one log entry, followed by the message bodies that the state references.
//! [`save`] streams one from a running node. [`verify`], [`restore`] and [`recover`] work offline and do blocking I/O,
//! so call them on a dedicated thread. [`ScheduledBackups`] go into the bucket, and a [`Download`] reads one from there.
//! A backup names the objects of offloaded events, but does not contain them.

mod check;
mod download;
mod format;
mod input;
mod legacy;
mod manifest;
mod offline;
mod offloaded;
mod retry;
mod save;
mod scheduled;
mod spool;

pub use kubemq_maintenance::backups::{BackupId, list};
use kubemq_replica::Unavailable;
use kubemq_replica::bucket::NotOwner;
use kubemq_replica::catalog::CatalogError;
use kubemq_storage::bucket::BucketError;

pub use self::check::{KindTotals, Summary, verify};
pub use self::download::Download;
pub(crate) use self::download::named_objects;
pub use self::format::{Decoder, FormatError, Header};
pub use self::input::Input;
pub use self::manifest::{Manifest, PIECE_BYTES};
pub use self::offline::{Directory, Survivor, recover, restore};
pub(crate) use self::offloaded::missing_from_state;
pub use self::offloaded::{OffloadedTotals, missing_objects};
pub use self::retry::MAX_PIECE_ATTEMPTS;
pub use self::save::{STALL_TIMEOUT, save};
pub use self::scheduled::{
    BackupSchedule, BackupState, BackupStatus, MAX_CHECK_INTERVAL, MAX_KEPT_BACKUPS, RequestError, ScheduledBackups,
};
pub(crate) use self::scheduled::{check_document, find_incomplete, find_stray_pieces, run_backups};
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
    /// The bucket cannot be used.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// The bucket did not store a piece or a manifest. It may be full.
    #[error("cannot write {name}")]
    Write {
        /// The object.
        name: String,
        /// The cause.
        source: BucketError,
    },
    /// Another request for a piece or a manifest failed.
    #[error("cannot {action} {name}")]
    Object {
        /// What was requested.
        action: &'static str,
        /// The object.
        name: String,
        /// The cause.
        source: BucketError,
    },
    /// A piece or a manifest is not what was written.
    #[error("the object {0} is corrupt")]
    CorruptObject(String),
    /// The cluster must not write to the bucket.
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    /// The progress of a scheduled backup cannot be committed.
    #[error("cannot record the backup in the cluster's state")]
    Catalog(#[from] CatalogError),
    /// The leader needs the disk space that a backup keeps it from reclaiming.
    #[error("the backup was canceled because the leader's disk is filling up; free some space or grow the disk")]
    DiskShortage,
    /// The bucket lacks something that a new backup names.
    #[error("the backup {id} is incomplete: {gap}")]
    Incomplete {
        /// The backup.
        id: BackupId,
        /// What it lacks.
        gap: String,
    },
}

impl BackupError {
    /// Returns a function that adds the object's name to the error of a request.
    fn object(action: &'static str, name: &str) -> impl FnOnce(BucketError) -> Self {
        move |source| Self::Object { action, name: name.to_owned(), source }
    }

    fn write(name: &str) -> impl FnOnce(BucketError) -> Self {
        move |source| Self::Write { name: name.to_owned(), source }
    }
}

#[cfg(test)]
pub(crate) mod tests;
