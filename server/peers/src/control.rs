//! Requests about membership, and the transport that carries them.
//!
//! They are typed requests like those on a link. Each gets a connection of its own:
//! the request is JSON in the handshake, and the response is the JSON document that follows it. Other layers send
//! requests of their own in the same way, and serve them with a [`RequestHandler`](super::RequestHandler).

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_node::membership::{ClusterId, Difference};
use kubemq_replica::links::{Request, RequestError, ResponseCodec, Transport};
use kubemq_status::Resync;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::sockets::Sockets;

/// The transport to the node at an address. It connects once for each request.
pub struct Control {
    pub(super) sockets: Arc<Sockets>,
    pub(super) address: String,
}

impl Transport for Control {
    type Request = Value;
    type Response = Value;
    type Pending = BoxFuture<'static, Result<Value, RequestError>>;

    fn send(&self, request: Value) -> Self::Pending {
        let sockets = Arc::clone(&self.sockets);
        let address = self.address.clone();
        async move { sockets.send_control(&address, request).await }.boxed()
    }
}

/// The wire form of any request about membership. The admin API accepts the same JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ControlRequest {
    /// Asks the leader for the members and their health.
    Status,
    /// See [`TransferLeadership`].
    Transfer(TransferLeadership),
    /// See [`AddMember`].
    Add(AddMember),
    /// See [`RemoveMember`].
    Remove(RemoveMember),
    /// Makes the leader write a snapshot.
    Snapshot,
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

            fn encode(self) -> Value {
                let request: ControlRequest = ($encode)(self);
                serde_json::json!(request)
            }
        }
    };
}

request!(GetStatus => ClusterStatus, |_| ControlRequest::Status);
request!(TransferLeadership => Completed, ControlRequest::Transfer);
request!(AddMember => Added, ControlRequest::Add);
request!(RemoveMember => Completed, ControlRequest::Remove);
request!(TakeSnapshot => Completed, |_| ControlRequest::Snapshot);

/// Asks the leader for the members and their health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GetStatus;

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
pub(crate) struct TakeSnapshot;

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
        assert_eq!(serde_json::json!(serde_json::from_str::<ControlRequest>(request_json).unwrap()), request);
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
