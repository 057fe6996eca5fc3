//! Why a request about the members failed.

use kubemq_replica::links::RequestError;

/// Why a control request failed. Operators and other nodes get its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// No handler knows the request.
    #[error("this version does not support that operation")]
    Unsupported,
    /// This node knows of no leader.
    #[error("there is no leader: a majority of the nodes must be up and able to reach each other")]
    NoLeader,
    /// The request reached a node that no longer leads.
    #[error("leadership has just moved, try again")]
    LeaderMoved,
    /// The leader has no quorum.
    #[error("the leader cannot reach a majority of the voters: start those that `kubemq cluster status` shows as down")]
    NoQuorum,
    /// No member has this name or address.
    #[error("no member is called {0}; `kubemq cluster status` lists the members")]
    UnknownName(String),
    /// Several members have this name.
    #[error("several members are called {0}; give the address of one of them")]
    AmbiguousName(String),
    /// The node that is to lead has no vote.
    #[error("the node is not a voter, so it cannot become the leader")]
    NotAVoter,
    /// The node that is to lead is unreachable, for this reason.
    #[error("the node does not respond ({0}); start it, or choose another one")]
    Unreachable(String),
    /// The node that is to lead reports this problem.
    #[error("the node cannot lead because {0}; choose another one")]
    Unhealthy(String),
    /// The member with this name did not become the leader in time.
    #[error("{0} does not lead a majority; `kubemq cluster status` shows which node does")]
    TransferUnconfirmed(String),
    /// Another node rejected the request, or did not respond.
    #[error(transparent)]
    Remote(#[from] RequestError),
    /// Raft, the membership or a [`RequestHandler`](super::RequestHandler) failed, with this text.
    #[error("{0}")]
    Failed(String),
}

impl MemberError {
    /// Returns the failure of another layer, with the texts of all its causes.
    pub(super) fn from_chain<E: std::error::Error + 'static>(error: E) -> Self {
        Self::Failed(kubemq_runtime::chain(&error).to_string())
    }
}
