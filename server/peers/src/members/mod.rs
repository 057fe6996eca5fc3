//! Cluster administration. Any node accepts a request and forwards it to the leader.

mod error;
mod handlers;
mod status;

use std::sync::Arc;
use std::time::Duration;

use kubemq_node::membership::{Discovery as _, Membership};
use kubemq_raft::{Node, Status};
use kubemq_replica::catalog::Catalog;
use kubemq_replica::links::{Broadcast, Request, Responses, Transport as _};
use kubemq_replica::{NodeStatus, Replica};
use kubemq_status::health::HealthProblem;
use serde_json::Value;

pub use self::error::MemberError;
use self::handlers::Handler;
pub use self::handlers::RequestHandler;
use super::control::{
    AddMember, ClusterStatus, Completed, Control, ControlRequest, GetStatus, RemoveMember, TakeSnapshot,
    TransferLeadership,
};
use super::sockets::Sockets;

/// How long an operator's change waits for a leader to be elected.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a new leader may take to commit its first entry after a transfer.
const TRANSFER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the leader is checked meanwhile.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Manages the members of this node's cluster. Clones share state.
#[derive(Clone)]
pub struct Members {
    node: Node,
    health: NodeStatus,
    membership: Membership,
    catalog: Catalog,
    sockets: Arc<Sockets>,
    /// The last logged reason for not admitting a node. Such a node repeats its request several times a second.
    last_rejection: Arc<parking_lot::Mutex<String>>,
}

impl Members {
    /// Creates the membership manager for a node of a cluster.
    #[must_use]
    pub fn new(replica: &Replica, membership: Membership, sockets: Arc<Sockets>) -> Self {
        Self {
            node: replica.raft().clone(),
            health: replica.status(),
            membership,
            catalog: Catalog::new(replica),
            sockets,
            last_rejection: Arc::default(),
        }
    }

    /// Returns this node's own membership.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns whether `member` is the name or the id of this node.
    pub fn is_own_name(&self, member: &str) -> bool {
        let node = self.own_id();
        member == node.to_string() || self.membership.names().get(&node).is_some_and(|name| name == member)
    }

    /// Returns the name by which logs call a member.
    pub fn name_of(&self, member: u64) -> String {
        self.health.name_of(member)
    }

    /// Returns this node's id.
    pub fn own_id(&self) -> u64 {
        self.node.status().node
    }

    /// Sends a request to all other members, and collects the responses that arrive in time.
    pub async fn call_others<R>(&self, request: &R, timeout: Duration) -> Responses<R::Response>
    where
        R: Request<Transport = Control> + Clone,
    {
        let status = self.node.status();
        let others = status.members().filter(|(id, _)| *id != status.node);
        let broadcast = Broadcast::send(others.map(|(id, _)| (id, self.control(id).ok())), request);
        broadcast.gather(self.sockets.clock(), self.stretch(timeout)).await
    }

    /// Returns `timeout`, which suits a local network, adapted to the network that the cluster runs on.
    pub fn stretch(&self, timeout: Duration) -> Duration {
        self.node.stretch(timeout)
    }

    /// Returns `timeout` adapted only to the configuration, for timeouts on which the nodes must agree.
    pub fn scale(&self, timeout: Duration) -> Duration {
        self.sockets.scale(timeout)
    }

    /// Returns the transport to the member with this address or name.
    pub async fn control_by_name(&self, name: &str) -> Result<Control, MemberError> {
        self.control(self.find(&self.node.status(), name).await?)
    }

    /// Returns the transport to a member.
    pub fn control(&self, member: u64) -> Result<Control, MemberError> {
        let address = self.membership.address_of(member).map_err(|error| MemberError::Failed(error.to_string()))?;
        Ok(Control { sockets: Arc::clone(&self.sockets), address: address.to_string() })
    }

    /// Returns the protocol version in use.
    pub fn version(&self) -> u32 {
        self.catalog.documents().level()
    }

    /// Executes an operator's request at the leader, and returns the response as JSON.
    ///
    /// # Errors
    ///
    /// Why the leader rejected the request or could not be reached.
    pub async fn execute(&self, request: ControlRequest) -> Result<Value, MemberError> {
        match request {
            ControlRequest::Status => Ok(GetStatus::encode_response(self.status().await)),
            // Without a target this asks only that this node does not lead.
            ControlRequest::Transfer(transfer @ TransferLeadership { to: None }) => {
                let response = if self.node.status().is_leader() { self.handle(transfer).await? } else { Completed {} };
                Ok(TransferLeadership::encode_response(response))
            }
            ControlRequest::Transfer(TransferLeadership { to: Some(to) }) => {
                let response =
                    self.forward(TransferLeadership { to: Some(self.stored_address(to.clone()).await) }).await?;
                self.confirm_leader(&to).await.map(|()| response)
            }
            ControlRequest::Add(AddMember { address, replaces: Some(member) }) => {
                self.forward(AddMember { address, replaces: Some(self.stored_address(member).await) }).await
            }
            ControlRequest::Add(add) => self.forward(add).await,
            ControlRequest::Remove(RemoveMember { member }) => {
                self.forward(RemoveMember { member: self.stored_address(member).await }).await
            }
            ControlRequest::Snapshot => self.forward(TakeSnapshot).await,
        }
    }

    /// Returns the leader's view of the cluster. If no leader with a quorum responds, the view has a problem and shows
    /// no member as the leader.
    pub async fn status(&self) -> ClusterStatus {
        let (view, problem) = match self.call_leader(GetStatus).await {
            Ok(view) if view.quorum => return view,
            Ok(view) => (view, self.membership.problem().unwrap_or_else(|| MemberError::NoLeader.to_string())),
            Err(why) => {
                let stalled = self.health.is_disk_stalled().then(|| HealthProblem::DiskStalled.to_string());
                let problem = stalled.or_else(|| self.membership.problem()).unwrap_or_else(|| why.to_string());
                (self.local_view(&self.node.status()).await, problem)
            }
        };

        let addresses: Vec<String> = view.members.iter().map(|member| member.address.clone()).collect();
        view.without_leader(match super::pods::missing(self.membership.topology(), &addresses) {
            Some(advice) => format!("{problem}; {advice}"),
            None => problem,
        })
    }

    async fn forward<R: Request<Transport = Control>>(&self, request: R) -> Result<Value, MemberError>
    where
        Self: Handler<R>,
    {
        self.wait_for_leader().await;
        self.call_leader(request).await.map(R::encode_response)
    }

    /// Waits for a limited time until the node that this one takes for the leader has a quorum.
    async fn wait_for_leader(&self) {
        let clock = self.sockets.clock();
        let polling = async {
            while !self.has_confirmed_leader().await {
                clock.sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        // After a timeout, the request itself fails with the reason.
        clock.timeout(self.stretch(LEADER_TIMEOUT), polling).await.ok();
    }

    async fn has_confirmed_leader(&self) -> bool {
        let status = self.node.status();
        match status.leader {
            Some(leader) => self.is_confirmed_leader(leader).await,
            None => false,
        }
    }

    async fn is_confirmed_leader(&self, member: u64) -> bool {
        if member == self.own_id() {
            return self.membership.report().is_confirmed_leader();
        }
        self.membership.probe(member).await.is_ok_and(|report| report.is_confirmed_leader())
    }

    /// Waits until the member with this address or name leads a quorum. A leader that has accepted a transfer does not
    /// know that.
    async fn confirm_leader(&self, name: &str) -> Result<(), MemberError> {
        let member = self.find(&self.node.status(), name).await?;
        let clock = self.sockets.clock();
        let polling = async {
            while !self.is_confirmed_leader(member).await {
                clock.sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        let failed = |_| MemberError::TransferUnconfirmed(name.to_owned());
        clock.timeout(TRANSFER_CONFIRM_TIMEOUT, polling).await.map_err(failed)
    }

    /// Handles a request here if this node leads, and sends it to the leader otherwise.
    async fn call_leader<R: Request<Transport = Control>>(&self, request: R) -> Result<R::Response, MemberError>
    where
        Self: Handler<R>,
    {
        if self.node.status().is_leader() { self.handle(request).await } else { self.send_to_leader(request).await }
    }

    /// Sends a request to the leader.
    ///
    /// # Errors
    ///
    /// If there is no leader, or it does not respond or rejects the request.
    pub async fn send_to_leader<R: Request<Transport = Control>>(
        &self,
        request: R,
    ) -> Result<R::Response, MemberError> {
        let status = self.node.status();
        match status.leader.filter(|leader| status.voters.contains_key(leader)) {
            Some(leader) => Ok(self.control(leader)?.call(request).await?),
            None => Err(MemberError::NoLeader),
        }
    }

    /// Translates a member's name for the leader, whose `--peers` may not list it.
    async fn stored_address(&self, name: String) -> String {
        let status = self.node.status();
        let member = self.find(&status, &name).await.ok().and_then(|id| status.member(id));
        member.map_or(name, |member| member.address.clone())
    }

    /// Returns the member with this address or name.
    async fn find(&self, status: &Status, name: &str) -> Result<u64, MemberError> {
        let at = |address: &str| status.members().find(|(_, member)| member.address == address).map(|(id, _)| id);
        let named = self.membership.names().into_iter().filter(|(_, own)| own == name);
        let listed = self.membership.topology().nodes.get(name).map(String::as_str);
        let found = match (at(name), &named.map(|(id, _)| id).collect::<Vec<_>>()[..]) {
            (Some(id), _) | (None, &[id]) => Some(id),
            (None, []) => listed.and_then(at),
            (None, _) => return Err(MemberError::AmbiguousName(name.to_owned())),
        };
        let found = match (found, listed) {
            // The member may have moved to the listed address a moment ago.
            (None, Some(address)) => self.sockets.probe(address).await.ok().map(|report| report.node),
            (found, _) => found,
        };
        found.filter(|id| status.member(*id).is_some()).ok_or_else(|| MemberError::UnknownName(name.to_owned()))
    }
}
