//! Why a node did not start.

use std::path::PathBuf;

/// Why a node did not start.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StartError {
    /// The log or a snapshot could not be opened.
    #[error("could not open the data directory {}", dir.display())]
    Storage {
        /// The directory.
        dir: PathBuf,
        /// What went wrong.
        #[source]
        cause: kubemq_storage::Error,
    },
    /// Raft could not start.
    #[error("could not start Raft")]
    Raft(#[from] kubemq_raft::Error),
}

impl StartError {
    /// Returns whether files are corrupt or missing.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        match self {
            Self::Storage { cause, .. } => cause.is_corruption(),
            Self::Raft(error) => error.is_corruption(),
        }
    }

    /// Returns whether the node can rejoin only under a new id, because it may have lost writes and the cluster
    /// continued without it.
    #[must_use]
    pub const fn is_left_behind(&self) -> bool {
        matches!(self, Self::Raft(kubemq_raft::Error::LeftBehind(_)))
    }
}
