//! Requests about membership and bindings, and the transport that carries them.
//!
//! They are [typed requests](kubemq_node::links::request) like those on a link. Each gets a connection of its own:
//! the request is JSON in the handshake, and the response is the JSON document that follows it.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_node::links::request::{Request, RequestError, ResponseCodec, Transport};
use kubemq_node::membership::{ClusterId, Difference};
use kubemq_node::status::resync::Resync;
use kubemq_wire::peers::Sockets;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The transport to the node at an address. It connects once for each request.
pub struct Control {
    pub(super) sockets: Arc<Sockets>,
    pub(super) address: String,
}

impl Transport for Control {
    type Request = ControlRequest;
    type Response = Value;
    type Pending = BoxFuture<'static, Result<Value, RequestError>>;

    fn send(&self, request: ControlRequest) -> Self::Pending {
        let sockets = Arc::clone(&self.sockets);
        let address = self.address.clone();
        async move { sockets.send_control(&address, serde_json::json!(request)).await }.boxed()
    }
}

/// The wire form of any control request. The admin API accepts the same JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ControlRequest {
    /// See [`GetStatus`].
    Status,
    /// See [`TransferLeadership`].
    Transfer(TransferLeadership),
    /// See [`AddMember`].
    Add(AddMember),
    /// See [`RemoveMember`].
    Remove(RemoveMember),
    /// See [`TakeSnapshot`].
    Snapshot,
    /// See [`Heartbeat`].
    #[serde(rename = "attend")]
    Heartbeat(Heartbeat),
    /// See [`ListBindings`].
    Bindings,
    /// See [`TryBinding`].
    Try(TryBinding),
    /// See [`SkipMessage`].
    Skip(SkipMessage),
    /// See [`MoveBinding`].
    Move(MoveBinding),
}

impl<T: Serialize + serde::de::DeserializeOwned> ResponseCodec<T> for Control {
    fn encode(response: T) -> Value {
        serde_json::json!(response)
    }

    fn decode(response: Value) -> Result<T, RequestError> {
        serde_json::from_value(response).map_err(|error| RequestError::Failed(error.to_string().into()))
    }
}

/// Implements [`Request`] for a request type, given its response type and the constructor of its wire form.
macro_rules! request {
    ($request:ty => $response:ty, $encode:expr) => {
        impl Request for $request {
            type Response = $response;
            type Transport = Control;

            fn encode(self) -> ControlRequest {
                ($encode)(self)
            }
        }
    };
}

request!(GetStatus => ClusterStatus, |_| ControlRequest::Status);
request!(TransferLeadership => Completed, ControlRequest::Transfer);
request!(AddMember => Added, ControlRequest::Add);
request!(RemoveMember => Completed, ControlRequest::Remove);
request!(TakeSnapshot => Completed, |_| ControlRequest::Snapshot);
request!(Heartbeat => Option<BTreeSet<u64>>, ControlRequest::Heartbeat);
request!(ListBindings => NodeBindings, |_| ControlRequest::Bindings);
request!(TryBinding => Value, ControlRequest::Try);
request!(SkipMessage => Option<kubemq_api::SkippedMessage>, ControlRequest::Skip);
request!(MoveBinding => Completed, ControlRequest::Move);

/// Asks the leader for the members and their health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GetStatus;

/// Makes another member the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLeadership {
    /// The name or address of the next leader. By default the leader chooses.
    pub to: Option<String>,
}

/// Adds an empty node to the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddMember {
    /// The node's peer address.
    pub address: String,
    /// The name or address of the member that it replaces.
    pub replaces: Option<String>,
}

/// Removes a node from the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMember {
    /// Its name or address.
    pub member: String,
}

/// Makes the leader write a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TakeSnapshot;

/// Tells the leader that a member is alive. The response lists the live members, or is `None` while a new leader does
/// not know them yet. See [`kubemq_wire::bindings::ownership`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The member's id.
    pub node: u64,
}

/// Asks any node for its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListBindings;

/// Executes a test request on the target of a binding that runs on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TryBinding {
    /// The binding's name.
    pub binding: String,
    /// The request, exactly as the caller wrote it.
    pub payload: String,
}

/// Dead-letters the message that blocks a binding on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkipMessage {
    /// The binding's name.
    pub binding: String,
    /// The max number of messages; 1 by default.
    pub count: Option<std::num::NonZeroU32>,
    /// The token of the message to start with. Needs protocol version 9, because older nodes ignore it.
    pub token: Option<String>,
    /// Whether only to return the message. Needs protocol version 9 too.
    #[serde(default)]
    pub is_dry_run: bool,
}

/// Tells a node that a binding with a pub/sub source moves to it. Needs protocol version 9.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveBinding {
    /// The binding's name.
    pub binding: String,
    /// The id of its owner.
    pub from: u64,
    /// What the receiving node is to do.
    pub step: MoveStep,
}

/// A step in the move of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveStep {
    /// Subscribe as a standby, because the owner is about to stop the binding.
    Subscribe,
    /// Run the binding, because the owner has stopped it and is shutting down.
    Start,
}

/// The rows of `GET /bindings` and `GET /bindings/stats`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBindings {
    /// The state and configuration of each binding.
    pub list: Vec<Value>,
    /// The counters of each running binding.
    pub stats: Vec<Value>,
    /// In a response to another node, the bindings that it must not start.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub claims: BTreeSet<String>,
    /// The bindings that were removed or changed, and still finish their in-flight work.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopping: Vec<String>,
    /// In a report on the cluster, the names of the nodes that did not respond.
    #[serde(skip)]
    pub missing: Vec<String>,
}

/// The response to [`AddMember`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Added {
    /// Whether the node was a member already, so that nothing changed. Version 0.7.0 does not say so.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_member: bool,
}

impl Added {
    /// Returns whether a response says that the node to add was a member already.
    #[must_use]
    pub fn is_nothing(response: &Value) -> bool {
        Self::deserialize(response).is_ok_and(|added| added.was_member)
    }
}

/// The response to a request that returns no data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Completed {}

/// The cluster as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterStatus {
    /// The cluster's id. A new cluster has none until it has a leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<ClusterId>,
    /// The Raft term.
    pub term: u64,
    /// The protocol version in use.
    pub protocol: u32,
    /// The index of the last log entry.
    pub last: u64,
    /// The index of the last committed entry.
    pub committed: u64,
    /// False if the node leads but has lost contact with its quorum.
    pub quorum: bool,
    /// How many more voters may fail before writes stop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tolerated_failures: Option<usize>,
    /// Whether the cluster is on hold.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub on_hold: bool,
    /// Voters first, then learners.
    pub members: Vec<MemberStatus>,
    /// The settings that are not the same on all members.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
    /// Why the leader did not respond, if this is a follower's local view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// One member in a [`ClusterStatus`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// Its configured name, or its address if it has none.
    pub name: String,
    /// Its peer address.
    pub address: String,
    /// Its id. A string, because JSON parsers may round large numbers.
    pub node: String,
    /// `leader`, `follower`, `replica` or `learner`.
    pub role: String,
    /// Why it is unhealthy or unreachable.
    #[serde(rename = "ails")]
    pub problem: Option<String>,
    /// How many entries its log lags behind. Only the leader knows.
    pub behind: Option<u64>,
    /// Its progress while it copies the leader's data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resync: Option<Resync>,
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    /// Checks both directions of a request and its response against the JSON of the previous release.
    fn check<R>(request: R, request_json: &str, response: R::Response, response_json: &str)
    where
        R: Request<Transport = Control, Response: PartialEq + Debug + Clone>,
    {
        let request = request.encode();
        assert_eq!(serde_json::to_string(&request).unwrap(), request_json);
        assert_eq!(serde_json::from_str::<ControlRequest>(request_json).unwrap(), request);
        let value: Value = serde_json::from_str(response_json).unwrap();
        assert_eq!(R::encode_response(response.clone()), value);
        assert_eq!(R::decode_response(value), Ok(response));
    }

    #[test]
    fn the_json_is_that_of_version_0_2_0() {
        let text = str::to_owned;
        let done = Completed {};
        check(TransferLeadership { to: None }, r#"{"transfer":{"to":null}}"#, done, "{}");
        check(TransferLeadership { to: Some(text("b")) }, r#"{"transfer":{"to":"b"}}"#, done, "{}");
        let add = AddMember { address: text("d:1"), replaces: Some(text("c")) };
        check(add, r#"{"add":{"address":"d:1","replaces":"c"}}"#, Added::default(), "{}");
        check(RemoveMember { member: text("c") }, r#"{"remove":{"member":"c"}}"#, done, "{}");
        check(TakeSnapshot, r#""snapshot""#, done, "{}");
        check(Heartbeat { node: 7 }, r#"{"attend":{"node":7}}"#, Some([7, 9].into()), "[7,9]");
        check(Heartbeat { node: 7 }, r#"{"attend":{"node":7}}"#, None, "null");

        let name = text("a");
        let address = text("a:1");
        let node = text("7");
        let role = text("leader");
        let members = vec![MemberStatus { name, address, node, role, problem: None, behind: Some(0), resync: None }];
        let status = ClusterStatus {
            term: 3,
            protocol: 2,
            last: 9,
            committed: 8,
            quorum: true,
            members,
            ..ClusterStatus::default()
        };
        let json = r#"{"term":3,"protocol":2,"last":9,"committed":8,"quorum":true,"members":[
            {"name":"a","address":"a:1","node":"7","role":"leader","ails":null,"behind":0}]}"#;
        check(GetStatus, r#""status""#, status, json);
    }
}
