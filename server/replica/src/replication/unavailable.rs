//! Why the replica cannot serve a call.

use kubemq_formats::document::UnreadableDocument;
use kubemq_status::Outage;

use crate::links::request::RequestError;

/// Why a call cannot be served now. None of these is the client's fault.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// Nothing was done: this node is not the leader, or there is no leader yet.
    #[error("this node is not the leader of the cluster")]
    NotLeader,
    /// Nothing was done: this node has stopped serving because its disk hangs. The cluster may well have a leader.
    #[error("this node's disk hangs, so nothing was done")]
    DiskStalled,
    /// Nothing was done: this node is far behind the leader.
    #[error("this node is catching up with the cluster, so nothing was done")]
    CatchingUp,
    /// Nothing was done: this node has a fault of its own, such as a full disk or corrupt files.
    #[error("this node is out of service because {0}, so nothing was done")]
    OutOfService(Outage),
    /// Nothing was done: it depends on a stored document that this node cannot read.
    #[error(transparent)]
    Document(#[from] UnreadableDocument),
    /// Nothing was done: this node has closed its storage.
    #[error("this node is shutting down, so nothing was done")]
    ShuttingDown,
    /// Nothing was done: the operations must be applied together, and exceed what one log entry holds.
    #[error("the write does not fit into one log entry, so nothing was done")]
    TooLarge,
    /// Nothing was delivered: the consumer's previous stream may still hold earlier messages.
    #[error("timed out waiting for this consumer's previous stream to release its messages")]
    ReplacementTimedOut,
    /// Nothing was delivered, although the queue may have ready messages: a failover, a stall or a limit held them back.
    #[error("the queue is not empty, but no message could be delivered in time")]
    Undelivered,
    /// The call may or may not have been executed: the leader changed before this node learned the outcome.
    #[error("the outcome is not known: the leader changed while the call was in progress")]
    Unknown,
    /// Stored data could not be read, and it cannot be skipped.
    #[error("a stored message could not be read: {0}")]
    Unreadable(String),
    /// The bucket cannot deliver offloaded events now. They are never skipped.
    #[error("offloaded events could not be read: {0}")]
    Offloaded(Box<str>),
    /// A subscription to stored events has ended because an operator reset or deleted its offset.
    #[error("the subscriber's offset was reset")]
    OffsetReset,
}

impl From<Outage> for Unavailable {
    fn from(outage: Outage) -> Self {
        match outage {
            Outage::NoLeader => Self::NotLeader,
            Outage::DiskStalled => Self::DiskStalled,
            Outage::CatchingUp | Outage::Lagging => Self::CatchingUp,
            Outage::DiskFull
            | Outage::Corrupt
            | Outage::NoPeerConnection
            | Outage::NoKeysOrPolicy
            | Outage::OldProtocol => Self::OutOfService(outage),
        }
    }
}

impl Unavailable {
    /// Returns the error for a message that is corrupt on this node, while a node that may have a copy is unreachable.
    pub fn copy_unreachable(error: RequestError) -> Self {
        Self::Unreadable(format!("it is corrupt on this node, and a node with another copy is unreachable: {error}"))
    }
}
