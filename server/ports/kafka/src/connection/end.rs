//! Why a connection ends.

use crate::protocol::RequestError;

/// The reason for closing a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    /// The client left or was idle, the node stops, or the cause has been reported already.
    #[error("the connection was closed")]
    Closed,
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("the client began a TLS handshake, but the port has no TLS")]
    UnexpectedTls,
    #[error("the request has {size} bytes, and the limit is {max_bytes}")]
    TooLarge { size: usize, max_bytes: usize },
    #[error("the client sends too slowly while others wait for memory")]
    Stalled,
    #[error("the client does not read its responses")]
    NotReading,
    #[error("the client does not read its records while other consumers wait for memory (limits.answers)")]
    BlocksOthers,
    #[error(
        "the client sent {0} without logging in; it needs SASL PLAIN or OAUTHBEARER, with a token, or a user's password"
    )]
    NotLoggedIn(&'static str),
    #[error("a produce request with acks=0 failed: {0}")]
    Unacknowledged(String),
    #[error(transparent)]
    Quota(kubemq_gateway::Error),
}

impl From<std::io::Error> for End {
    fn from(_: std::io::Error) -> Self {
        Self::Closed
    }
}
