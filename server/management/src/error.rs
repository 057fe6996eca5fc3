//! The error of most operations.

use kubemq_broker::Kind;
use kubemq_gateway::Error;
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::CatalogError;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManagementError {
    /// A field of the request is invalid.
    #[error("{reason}")]
    Invalid {
        /// The JSON pointer of the field in the request, or the name of a parameter.
        field: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// The channel, message, subscriber or job does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The request conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// A limit on concurrent work is reached.
    #[error("{0}")]
    Busy(String),
    /// Not all members support the request yet.
    #[error("this needs protocol version {0}, which is enabled once all nodes are upgraded")]
    NeedsLevel(u32),
    /// The change was not committed, or its outcome is unknown.
    #[error(transparent)]
    Commit(#[from] CatalogError),
    /// The caller lacks a permission, or the node is unavailable.
    #[error(transparent)]
    Session(#[from] Error),
}

impl ManagementError {
    pub(crate) fn invalid(field: &'static str, reason: impl Into<String>) -> Self {
        Self::Invalid { field, reason: reason.into() }
    }

    pub(crate) fn no_channel(kind: Kind, name: &str) -> Self {
        Self::NotFound(format!("there is no channel {}/{name}", kind.name()))
    }
}

impl From<Unavailable> for ManagementError {
    fn from(error: Unavailable) -> Self {
        Self::Session(error.into())
    }
}
