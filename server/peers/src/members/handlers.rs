//! The handlers of the requests about membership. They run only on the leader.

use async_trait::async_trait;
use kubemq_node::membership::{ChangeError, JoinRequest};
use kubemq_raft::{Error, Status};
use kubemq_replica::links::Request;
use serde::Deserialize as _;
use serde_json::Value;

use super::{MemberError, Members};
use crate::control::{
    AddMember, Added, ClusterStatus, Completed, Control, ControlRequest, GetStatus, RemoveMember, TakeSnapshot,
    TransferLeadership,
};

/// How often a leader attempts a membership change.
const MAX_CHANGE_ATTEMPTS: usize = 2;

/// Executes requests of type `R` on this node.
pub(super) trait Handler<R: Request> {
    /// Returns the response, or the reason for rejecting the request.
    fn handle(&self, request: R) -> impl Future<Output = Result<R::Response, MemberError>> + Send;
}

/// Serves the control requests of a higher layer.
#[async_trait]
pub trait RequestHandler: Send + Sync {
    /// Executes a request that is not about membership, and returns its response.
    ///
    /// # Errors
    ///
    /// [`MemberError::Unsupported`] if the request is unknown or malformed, or why it is rejected.
    async fn handle(&self, request: Value) -> Result<Value, MemberError>;
}

impl Members {
    /// Handles a node's request to join.
    pub async fn admit(&self, request: JoinRequest) {
        let address = request.address.clone();
        let Err(error) = self.membership.admit(request).await else { return };
        let error = kubemq_runtime::chain(&error).to_string();
        if std::mem::replace(&mut *self.last_rejection.lock(), error.clone()) != error {
            tracing::warn!(address, error, "could not add a joining node to the cluster");
        }
    }

    /// Executes another node's control request, which is `null` if the handshake had none.
    pub async fn serve(&self, json: Value, other: &dyn RequestHandler) -> Result<Value, MemberError> {
        let Ok(request) = ControlRequest::deserialize(&json) else { return other.handle(json).await };

        match request {
            ControlRequest::Status => self.respond(GetStatus).await,
            ControlRequest::Transfer(request) => self.respond(request).await,
            ControlRequest::Add(request) => self.respond(request).await,
            ControlRequest::Remove(request) => self.respond(request).await,
            ControlRequest::Snapshot => self.respond(TakeSnapshot).await,
        }
    }

    async fn respond<R: Request<Transport = Control>>(&self, request: R) -> Result<Value, MemberError>
    where
        Self: Handler<R>,
    {
        self.handle(request).await.map(R::encode_response)
    }

    async fn find_optional(&self, status: &Status, name: Option<String>) -> Result<Option<u64>, MemberError> {
        let Some(name) = name else { return Ok(None) };
        self.find(status, &name).await.map(Some)
    }

    /// Makes a membership change. A leader rejects changes while its lease has lapsed, so it tries again once a quorum
    /// has confirmed it.
    async fn change<T, F>(&self, change: impl Fn() -> F) -> Result<T, MemberError>
    where
        F: Future<Output = Result<T, ChangeError>>,
    {
        for _ in 0..MAX_CHANGE_ATTEMPTS {
            match change().await {
                Err(ChangeError::Raft(Error::NotLeader { .. })) => {}
                result => return result.map_err(MemberError::from_chain),
            }
            self.wait_for_leader().await;
            self.status_as_leader()?;
        }
        Err(MemberError::NoQuorum)
    }

    /// Returns the Raft status if this node leads.
    ///
    /// # Errors
    ///
    /// [`MemberError::LeaderMoved`] otherwise.
    pub fn status_as_leader(&self) -> Result<Status, MemberError> {
        let status = self.node.status();
        if status.is_leader() { Ok(status) } else { Err(MemberError::LeaderMoved) }
    }
}

fn completed<E: std::error::Error + 'static>(result: Result<(), E>) -> Result<Completed, MemberError> {
    result.map(|()| Completed {}).map_err(MemberError::from_chain)
}

impl Handler<GetStatus> for Members {
    async fn handle(&self, _: GetStatus) -> Result<ClusterStatus, MemberError> {
        self.wait_for_quorum().await;
        Ok(self.local_view(&self.status_as_leader()?).await)
    }
}

impl Handler<TransferLeadership> for Members {
    async fn handle(&self, request: TransferLeadership) -> Result<Completed, MemberError> {
        let status = self.status_as_leader()?;
        let to = self.find_optional(&status, request.to).await?;
        let Some(to) = to else { return completed(self.node.step_down(None).await) };
        if !status.voters.contains_key(&to) {
            return Err(MemberError::NotAVoter);
        }
        if to == status.node {
            return Ok(Completed {});
        }
        // A leader accepts no writes during a transfer, so do not start one that cannot finish.
        let report = self.membership.probe(to).await.map_err(|error| MemberError::Unreachable(error.to_string()))?;
        let problem = report.health_problem;
        if !problem.is_empty() {
            return Err(MemberError::Unhealthy(problem));
        }
        completed(self.node.transfer_to(to).await)
    }
}

impl Handler<AddMember> for Members {
    async fn handle(&self, request: AddMember) -> Result<Added, MemberError> {
        let replaces = self.find_optional(&self.status_as_leader()?, request.replaces).await?;
        let has_changed = self.change(|| self.membership.add(request.address.clone(), replaces)).await?;
        Ok(Added { was_member: !has_changed })
    }
}

impl Handler<RemoveMember> for Members {
    async fn handle(&self, request: RemoveMember) -> Result<Completed, MemberError> {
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
    async fn handle(&self, _: TakeSnapshot) -> Result<Completed, MemberError> {
        self.status_as_leader()?;
        completed(self.node.snapshot().await)
    }
}
