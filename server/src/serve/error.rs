//! Why the server failed to start, or stopped serving.

use std::io;

use kubemq_listener::bind::BindError;
use kubemq_node::membership::Refusal;
use kubemq_node::node::StartError;
use kubemq_storage::Error as StorageError;

use super::routing::RoutingError;
use crate::auth::SecurityError;
use crate::data_dir::DataDirError;
use crate::peers::secret::SecretError;

/// Why the server failed to start, or stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The security configuration is unusable.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The cluster credentials are unusable.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The routing table is unusable.
    #[error(transparent)]
    Routing(#[from] RoutingError),
    /// A port cannot be used.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The admin socket cannot be created.
    #[error("cannot listen on `api.socket`, which must be a short, unused path in a writable directory")]
    AdminSocket(#[source] io::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The data directory does not fit the node's peers.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The node could not start from the data directory's contents.
    #[error("the node could not start")]
    Start(#[from] StartError),
    /// Signal handlers could not be installed.
    #[error("cannot install the signal handlers")]
    Signals(#[source] io::Error),
    /// The log can no longer be written.
    #[error("the log failed; no more writes are acknowledged")]
    Log(#[source] StorageError),
    /// A critical task ended.
    #[error("the task {task} failed; no more writes are acknowledged; the log lines above give the cause")]
    Task {
        /// The task's name.
        task: &'static str,
    },
    /// A second signal arrived during shutdown.
    #[error("a second signal ended the process before shutdown had completed")]
    Interrupted,
}

impl ServerError {
    /// Returns whether only this attempt to start was rejected, and the stored data is intact.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Bind(_)
            | Self::AdminSocket(_)
            | Self::Security(_)
            | Self::Secret(_)
            | Self::Routing(_)
            | Self::Refused(_) => true,
            Self::DataDir(error) => !matches!(error, DataDirError::Disk { .. }),
            Self::Start(StartError::Storage { cause, .. }) => {
                matches!(cause, StorageError::Locked { .. } | StorageError::UnknownVersion { .. })
            }
            _ => false,
        }
    }
}
