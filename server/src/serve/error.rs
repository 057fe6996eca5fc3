//! Why the server failed to start, or stopped serving.

use std::error::Error as _;
use std::io;

use kubemq_listener::bind::BindError;
use kubemq_node::StartError;
use kubemq_node::membership::Refusal;
use kubemq_security::SecurityError;
use kubemq_storage::Error as StorageError;

use super::routing::RoutingError;
use crate::cluster::secret::SecretError;
use crate::data_dir::DataDirError;

/// Why the server failed to start, or stopped serving.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The client of the bucket could not be set up.
    #[error("cannot use the bucket: {0}")]
    Bucket(String),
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
    /// The data directory is no longer at its path.
    #[error("the data directory is gone; no more writes are acknowledged")]
    DataDirGone(#[source] StorageError),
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
    /// Returns what to do, if the error's own text does not say.
    #[must_use]
    pub fn advice(&self) -> Option<&'static str> {
        let mut causes = std::iter::successors(self.source(), |&cause| cause.source());

        match causes.find_map(|cause| cause.downcast_ref::<StorageError>()) {
            Some(StorageError::DiskFull { .. }) => Some(
                "free some disk space or use another disk. The log needs space for six segments and about 13 MiB more, \
                 so on a small disk use `--set store.segmentSize=2MiB`",
            ),
            Some(StorageError::Displaced { .. }) => Some(
                "put the directory back and start the server again, or start it without one to begin empty. Stop the \
                 server before you delete or move its directory",
            ),
            _ if matches!(self, Self::Start(_)) && !self.is_rejection() => {
                Some("run `kubemq doctor` to diagnose the files and export their messages")
            }
            _ => None,
        }
    }

    /// Returns whether only this attempt to start was rejected, and the stored data is intact.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        match self {
            Self::Bind(_)
            | Self::AdminSocket(_)
            | Self::Bucket(_)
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
