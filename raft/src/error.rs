//! Error types that callers can match on.

/// The node could not start, or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The log or the snapshots could not be read or written.
    #[error("storage failed")]
    Storage(#[from] kubemq_storage::Error),
    /// The log was purged up to a snapshot that no longer exists.
    #[error("the log depends on snapshot {name}, which is missing")]
    NoSnapshot {
        /// The snapshot's name.
        name: String,
    },
    /// A snapshot's content could not be decoded.
    #[error("the snapshot cannot be used")]
    Snapshot(#[from] crate::state_machine::RestoreError),
    /// The settings contradict each other.
    #[error("invalid settings: {0}")]
    Settings(String),
    /// The log belongs to another node.
    #[error("the log belongs to node {found}, not to node {expected}")]
    WrongNode {
        /// The node id stored in the log.
        found: u64,
        /// The id that the node was started with.
        expected: u64,
    },
    /// This node is not the leader.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// A leader transfer ended with another leader than the chosen one.
    #[error("another node won the election; try again")]
    OtherLeader,
    /// The cluster already has members.
    #[error("the cluster has already been formed")]
    AlreadyFormed,
    /// The node cannot run alone, because its group has other members.
    #[error("this node has peers")]
    HasPeers,
    /// The membership change was rejected.
    #[error("the membership change was rejected: {0}")]
    Membership(String),
    /// The node may have lost entries that its peers rely on.
    #[error(transparent)]
    LeftBehind(#[from] LeftBehind),
    /// The operation timed out.
    #[error("timed out: {0}")]
    Timeout(&'static str),
    /// Consensus has stopped, so the node must stop too.
    #[error("consensus has stopped: {0}")]
    Stopped(String),
}

impl Error {
    /// Returns whether the cause is a full disk.
    pub(crate) const fn is_disk_full(&self) -> bool {
        matches!(self, Self::Storage(error) if error.is_disk_full())
    }

    /// Returns whether synced data is corrupt or missing.
    #[must_use]
    pub const fn is_corruption(&self) -> bool {
        match self {
            Self::Storage(error) => error.is_corruption(),
            Self::NoSnapshot { .. } => true,
            _ => false,
        }
    }
}

/// Why a batch was not proposed, or why its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// This node is not the leader. The batch was not proposed.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// Leadership was lost after the batch was proposed, so it may or may not be committed. Resend it to the new leader
    /// with the same number.
    #[error("leadership was lost before the outcome was known")]
    Unknown,
    /// The queue is full. The batch was not accepted.
    #[error("too many operations are waiting")]
    Overloaded,
    /// The batch violates the limits of [`Batch`](crate::batch::Batch). It was not accepted.
    #[error("the batch is empty or exceeds the size limits")]
    Malformed,
    /// The deadline passed while the leader had no lease. The batch was not proposed.
    #[error("the deadline passed before the leader was confirmed")]
    Deadline,
    /// The node has stopped. The batch may or may not be committed.
    #[error("the node has stopped")]
    Stopped,
}

/// A read barrier failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unavailable {
    /// No leader is confirmed by a quorum.
    #[error("no confirmed leader")]
    NoLeader {
        /// The current leader, if known.
        leader: Option<u64>,
    },
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

/// A call to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PeerError {
    /// The peer is unreachable. Back off before retrying.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The peer's host responds but refuses the connection: the process has exited, or a firewall rejects it.
    #[error("not running: {0}")]
    Gone(String),
    /// The connection failed during the call.
    #[error("network: {0}")]
    Network(String),
    /// The peer did not respond in time.
    #[error("timed out")]
    Timeout,
    /// The received data is not a valid frame of a known version.
    #[error("malformed frame")]
    Malformed,
    /// The peer has stopped or could not handle the request.
    #[error("rejected by the peer: {0}")]
    Rejected(String),
}

/// The other nodes have a leader that may rely on entries that this node has lost. The node can rejoin only under a new
/// id.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this node may have lost entries that it acknowledged, and the other nodes have continued without it")]
pub struct LeftBehind;
