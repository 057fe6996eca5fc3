//! The handlers of control requests. All but those about bindings run only on the leader.

use std::collections::BTreeSet;

use async_trait::async_trait;
use kubemq_api::SkippedMessage;
use kubemq_node::links::request::Request;
use kubemq_node::membership::{ChangeError, JoinRequest, Membership};
use kubemq_node::session::bindings::is_silent_holder;
use kubemq_raft::{Error, Status};
use kubemq_wire::peers::Administration;
use serde_json::Value;

use super::Members;
use crate::cluster::control::{
    AddMember, Added, ClusterStatus, Completed, Control, ControlRequest, GetStatus, Heartbeat, ListBindings,
    MoveBinding, NodeBindings, RemoveMember, SkipMessage, TakeSnapshot, TransferLeadership, TryBinding,
};

/// How often a leader attempts a membership change.
const MAX_CHANGE_ATTEMPTS: usize = 2;

/// Executes requests of type `R` on this node.
pub(super) trait Handler<R: Request> {
    /// Returns the response, or the reason for rejecting the request.
    fn handle(&self, request: R) -> impl Future<Output = Result<R::Response, String>> + Send;
}

/// This node's bindings, as far as other members can request anything of them.
#[async_trait]
pub trait BindingHost: Send + Sync {
    /// Reports on the bindings.
    fn list(&self) -> NodeBindings;

    /// Dead-letters the message that blocks a binding, if there is one.
    async fn skip_message(&self, request: &SkipMessage) -> Option<SkippedMessage>;

    /// Executes a test request on a binding's target.
    async fn execute(&self, request: &TryBinding) -> Value;

    /// Takes a step towards running a binding that moves here. Returns why it cannot.
    async fn accept_move(&self, request: MoveBinding) -> Result<(), String>;
}

#[async_trait]
impl Administration for Members {
    fn membership(&self) -> &Membership {
        &self.membership
    }

    async fn admit(&self, request: JoinRequest) {
        let address = request.address.clone();
        let Err(error) = self.membership.admit(request).await else { return };
        let error = kubemq_runtime::chain(&error).to_string();
        if std::mem::replace(&mut *self.last_rejection.lock(), error.clone()) != error {
            tracing::warn!(address, error, "could not add a joining node to the cluster");
        }
    }

    async fn serve(&self, request: Value) -> Result<Value, String> {
        let request = serde_json::from_value(request).map_err(|_| "this version does not support that operation")?;
        match request {
            ControlRequest::Status => self.respond(GetStatus).await,
            ControlRequest::Transfer(request) => self.respond(request).await,
            ControlRequest::Add(request) => self.respond(request).await,
            ControlRequest::Remove(request) => self.respond(request).await,
            ControlRequest::Snapshot => self.respond(TakeSnapshot).await,
            ControlRequest::Heartbeat(request) => self.respond(request).await,
            ControlRequest::Bindings => self.respond(ListBindings).await,
            ControlRequest::Skip(request) => self.respond(request).await,
            ControlRequest::Move(request) => self.respond(request).await,
            ControlRequest::Try(request) => self.respond(request).await,
        }
    }
}

impl Members {
    async fn respond<R: Request<Transport = Control>>(&self, request: R) -> Result<Value, String>
    where
        Self: Handler<R>,
    {
        self.handle(request).await.map(R::encode_response)
    }

    async fn find_optional(&self, status: &Status, name: Option<String>) -> Result<Option<u64>, String> {
        let Some(name) = name else { return Ok(None) };
        self.find(status, &name).await.map(Some)
    }

    /// Makes a membership change. A leader rejects changes while its lease has lapsed, so it tries again once a quorum
    /// has confirmed it.
    async fn change<T, F>(&self, change: impl Fn() -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, ChangeError>>,
    {
        for _ in 0..MAX_CHANGE_ATTEMPTS {
            match change().await {
                Err(ChangeError::Raft(Error::NotLeader { .. })) => {}
                result => return result.map_err(|error| kubemq_runtime::chain(&error).to_string()),
            }
            self.wait_for_leader().await;
            self.status_as_leader()?;
        }
        Err("the leader cannot reach a majority of the voters: start those that `kubemq cluster status` shows as down"
            .to_owned())
    }

    /// Returns the Raft status if this node leads.
    fn status_as_leader(&self) -> Result<Status, String> {
        let status = self.node.status();
        if status.is_leader() { Ok(status) } else { Err("leadership has just moved, try again".to_owned()) }
    }
}

fn completed<E: std::error::Error + 'static>(result: Result<(), E>) -> Result<Completed, String> {
    result.map(|()| Completed {}).map_err(|error| kubemq_runtime::chain(&error).to_string())
}

impl Handler<GetStatus> for Members {
    async fn handle(&self, _: GetStatus) -> Result<ClusterStatus, String> {
        self.wait_for_quorum().await;
        Ok(self.local_view(&self.status_as_leader()?).await)
    }
}

impl Handler<TransferLeadership> for Members {
    async fn handle(&self, request: TransferLeadership) -> Result<Completed, String> {
        let status = self.status_as_leader()?;
        let to = self.find_optional(&status, request.to).await?;
        let Some(to) = to else { return completed(self.node.step_down(None).await) };
        if !status.voters.contains_key(&to) {
            return Err("the node is not a voter, so it cannot become the leader".to_owned());
        }
        if to == status.node {
            return Ok(Completed {});
        }
        // A leader accepts no writes during a transfer, so do not start one that cannot finish.
        let silent = |error| format!("the node does not respond ({error}); start it, or choose another one");
        let problem = self.membership.probe(to).await.map_err(silent)?.health_problem;
        if !problem.is_empty() {
            return Err(format!("the node cannot lead because {problem}; choose another one"));
        }
        completed(self.node.transfer_to(to).await)
    }
}

impl Handler<AddMember> for Members {
    async fn handle(&self, request: AddMember) -> Result<Added, String> {
        let replaces = self.find_optional(&self.status_as_leader()?, request.replaces).await?;
        let has_changed = self.change(|| self.membership.add(request.address.clone(), replaces)).await?;
        Ok(Added { was_member: !has_changed })
    }
}

impl Handler<RemoveMember> for Members {
    async fn handle(&self, request: RemoveMember) -> Result<Completed, String> {
        let status = self.status_as_leader()?;
        let member = self.find(&status, &request.member).await?;
        if member != status.node {
            return self.change(|| self.membership.remove(member)).await.map(|()| Completed {});
        }
        // A leader that removed itself would leave the others to hold an election after a timeout.
        completed(self.membership.voters_without(member).await.map(drop))?;
        completed(self.node.step_down(None).await)?;
        self.wait_for_leader().await;
        self.send_to_leader(request).await
    }
}

impl Handler<TakeSnapshot> for Members {
    async fn handle(&self, _: TakeSnapshot) -> Result<Completed, String> {
        self.status_as_leader()?;
        completed(self.node.snapshot().await)
    }
}

impl Handler<Heartbeat> for Members {
    async fn handle(&self, request: Heartbeat) -> Result<Option<BTreeSet<u64>>, String> {
        let status = self.status_as_leader()?;
        if !status.quorum_contact || !status.voters.contains_key(&request.node) {
            return Err("this node has no quorum, or the requesting node is not a voter".to_owned());
        }

        let now = self.sockets.clock().now();
        self.live_members.keep_holders(now, |member| is_silent_holder(&self.replica, member));
        Ok(self.live_members.on_heartbeat(request.node, status.term, now))
    }
}

impl Handler<TryBinding> for Members {
    async fn handle(&self, request: TryBinding) -> Result<Value, String> {
        let bindings = self.bindings.get().ok_or("the node is not serving yet")?;
        Ok(bindings.execute(&request).await)
    }
}

impl Handler<MoveBinding> for Members {
    async fn handle(&self, request: MoveBinding) -> Result<Completed, String> {
        let bindings = self.bindings.get().ok_or("the node is not serving yet")?;
        bindings.accept_move(request).await.map(|()| Completed {})
    }
}

impl Handler<SkipMessage> for Members {
    async fn handle(&self, request: SkipMessage) -> Result<Option<SkippedMessage>, String> {
        let Some(bindings) = self.bindings.get() else { return Ok(None) };
        Ok(bindings.skip_message(&request).await)
    }
}

impl Handler<ListBindings> for Members {
    async fn handle(&self, _: ListBindings) -> Result<NodeBindings, String> {
        Ok(self.bindings.get().map(|bindings| bindings.list()).unwrap_or_default())
    }
}
