//! Where the calls and streams of other nodes arrive.

use futures_util::{StreamExt as _, stream};
use kubemq_raft::network::{Call, PeerFrame, Replies, StreamKind};
use kubemq_raft::{Node as Raft, PeerError};

use crate::membership::Membership;
use crate::serve::Server;

/// Serves calls and streams from other nodes. Clones share it.
#[derive(Clone)]
pub struct Endpoint {
    pub(super) raft: Raft,
    pub(super) links: Server,
    pub(super) membership: Option<Membership>,
}

impl Endpoint {
    /// Handles a call. Runs as a task of this node.
    ///
    /// # Errors
    ///
    /// If the request is malformed or the node has stopped.
    pub async fn call(&self, call: Call, request: PeerFrame) -> Result<PeerFrame, PeerError> {
        self.check_cleared()?;
        self.raft.handle(call, request).await
    }

    /// Serves a stream. Called and polled by tasks of this node.
    #[must_use]
    pub fn stream(&self, channel: StreamKind, requests: Replies) -> Replies {
        if let Err(error) = self.check_cleared() {
            return stream::iter([Err(error)]).boxed();
        }
        match channel {
            StreamKind::Link => self.links.serve(requests),
            StreamKind::Append | StreamKind::Snapshot => self.raft.handle_stream(channel, requests),
        }
    }

    fn check_cleared(&self) -> Result<(), PeerError> {
        let rejected = || PeerError::Rejected("the node is still checking its data directory".to_owned());
        self.membership.as_ref().is_none_or(Membership::is_cleared).then_some(()).ok_or_else(rejected)
    }
}
