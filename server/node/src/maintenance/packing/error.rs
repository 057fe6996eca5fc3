//! Why a job on packs stops. Its events then stay as they are.

use crate::packs::PackError;
use crate::replication::replica::Unavailable;

#[derive(Debug, thiserror::Error)]
pub(super) enum PackingError {
    /// The channel, its settings or the leader changed. The next check starts from the new state.
    #[error("the channel or the leader changed")]
    Outdated,
    #[error("it waits for a backup or for the resync of a node, during which no disk space is reclaimed")]
    ReclaimPaused,
    #[error("the disk is nearly full; free some space")]
    DiskFull,
    /// Dropping the event would make the loss final, although a repair of the disk or a backup may bring it back.
    #[error("{0}; if that lasts, run `kubemq doctor`, or let retention or DeleteRecords remove the unreadable event")]
    Unreadable(String),
    #[error(transparent)]
    Format(#[from] PackError),
    #[error("the state rejected a pack: {0}")]
    Rejected(kubemq_broker::OperationError),
}

impl PackingError {
    /// Names the event that could not be read.
    pub(super) fn about(self, sequence: u64) -> Self {
        match self {
            Self::Unreadable(cause) if sequence > 0 => Self::Unreadable(format!("event {sequence}: {cause}")),
            other => other,
        }
    }

    /// Returns whether the job only waits.
    pub(super) fn is_pause(&self) -> bool {
        matches!(self, Self::ReclaimPaused | Self::DiskFull)
    }
}

impl From<Unavailable> for PackingError {
    fn from(error: Unavailable) -> Self {
        if matches!(error, Unavailable::Unreadable(_) | Unavailable::Offloaded(_)) {
            Self::Unreadable(error.to_string())
        } else {
            Self::Outdated
        }
    }
}
