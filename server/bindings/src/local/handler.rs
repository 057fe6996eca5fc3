//! This node's responses to the other members' requests about bindings.

use std::sync::OnceLock;

use async_trait::async_trait;
use kubemq_peers::{Completed, MemberError, Members, RequestHandler};
use kubemq_replica::Replica;
use kubemq_replica::links::Request as _;
use serde_json::Value;

use super::LocalBindings;
use crate::placement::MemberTransport;
use crate::requests::{BindingRequest, Heartbeat, ListBindings, MoveBinding, NodeBindings, SkipMessage, TryBinding};

/// Serves the requests about bindings. It exists before this node's bindings have started, because the node may lead by
/// then, and must renew the leases of the others.
pub struct BindingRequests {
    transport: MemberTransport,
    local: OnceLock<LocalBindings>,
}

impl BindingRequests {
    /// Creates the handler of a cluster node. Pass it to the peers' listener, and later to [`start`](crate::start()).
    #[must_use]
    pub fn new(replica: &Replica, members: Members) -> Self {
        Self { transport: MemberTransport::new(replica, members), local: OnceLock::new() }
    }

    pub(crate) fn transport(&self) -> &MemberTransport {
        &self.transport
    }

    /// Lets the other members reach this node's bindings.
    pub fn attach(&self, local: LocalBindings) {
        debug_assert!(self.local.get().is_none(), "a node starts its bindings once");
        self.local.get_or_init(|| local);
    }

    fn started(&self) -> Result<&LocalBindings, MemberError> {
        self.local.get().ok_or_else(|| MemberError::Failed("the node is not serving yet".to_owned()))
    }

    fn list(&self) -> NodeBindings {
        let Some(local) = self.local.get() else { return NodeBindings::default() };
        NodeBindings { claims: local.0.placement.claimed(), ..local.report() }
    }

    async fn accept_move(&self, request: &MoveBinding) -> Result<(), MemberError> {
        let local = self.started()?;
        let Some(binding) = local.find(&request.binding) else {
            return Err(MemberError::Failed("the node does not have this binding".to_owned()));
        };

        local.0.placement.moves().accept(binding, request).await
    }
}

#[async_trait]
impl RequestHandler for BindingRequests {
    async fn handle(&self, request: Value) -> Result<Value, MemberError> {
        match serde_json::from_value(request).map_err(|_| MemberError::Unsupported)? {
            BindingRequest::Heartbeat(heartbeat) => {
                self.transport.on_heartbeat(heartbeat).map(Heartbeat::encode_response)
            }
            BindingRequest::Bindings => Ok(ListBindings::encode_response(self.list())),
            BindingRequest::Try(TryBinding { binding, payload }) => {
                Ok(self.started()?.engine().request(&binding, payload.as_bytes()).await)
            }
            BindingRequest::Skip(request) => {
                let Some(local) = self.local.get() else { return Ok(SkipMessage::encode_response(None)) };
                Ok(SkipMessage::encode_response(local.skip_here(&request).await))
            }
            BindingRequest::Move(request) => {
                self.accept_move(&request).await?;
                Ok(MoveBinding::encode_response(Completed {}))
            }
        }
    }
}
