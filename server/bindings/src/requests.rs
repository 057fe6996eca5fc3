//! The requests about bindings that the members of a cluster send to each other, as [control requests](Control).

use std::collections::BTreeSet;

use kubemq_api::SkippedMessage;
use kubemq_peers::{Completed, Control};
use kubemq_replica::links::Request;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The wire form of any request about bindings. No name is also that of a request about membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BindingRequest {
    #[serde(rename = "attend")]
    Heartbeat(Heartbeat),
    Bindings,
    Try(TryBinding),
    Skip(SkipMessage),
    Move(MoveBinding),
}

/// Decodes a request about bindings without executing it.
///
/// # Errors
///
/// If it is malformed, or another kind of request.
pub fn check_request(request: Value) -> Result<(), serde_json::Error> {
    serde_json::from_value::<BindingRequest>(request).map(drop)
}

/// Implements [`Request`] for a request type, given its response type and the constructor of its wire form.
macro_rules! request {
    ($request:ty => $response:ty, $encode:expr) => {
        impl Request for $request {
            type Response = $response;
            type Transport = Control;

            fn encode(self) -> Value {
                let request: BindingRequest = ($encode)(self);
                json!(request)
            }
        }
    };
}

request!(Heartbeat => Option<BTreeSet<u64>>, BindingRequest::Heartbeat);
request!(ListBindings => NodeBindings, |_| BindingRequest::Bindings);
request!(TryBinding => Value, BindingRequest::Try);
request!(SkipMessage => Option<SkippedMessage>, BindingRequest::Skip);
request!(MoveBinding => Completed, BindingRequest::Move);

/// Tells the leader that a member is alive. The response lists the live members, or is `None` while a new leader does
/// not know them yet. See [`ownership`](crate::ownership).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Heartbeat {
    /// The member's id.
    pub(super) node: u64,
}

/// Asks any node for its bindings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListBindings;

/// Executes a test request on the target of a binding that runs on the receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TryBinding {
    /// The binding's name.
    pub(super) binding: String,
    /// The request, exactly as the caller wrote it.
    pub(super) payload: String,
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
pub(super) struct MoveBinding {
    /// The binding's name.
    pub(super) binding: String,
    /// The id of its owner.
    pub(super) from: u64,
    /// What the receiving node is to do.
    pub(super) step: MoveStep,
}

/// A step in the move of a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MoveStep {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_is_that_of_version_0_2_0() {
        let heartbeat = Heartbeat { node: 7 };
        let request = r#"{"attend":{"node":7}}"#;
        assert_eq!(heartbeat.encode().to_string(), request);
        assert_eq!(serde_json::from_str::<BindingRequest>(request).unwrap(), BindingRequest::Heartbeat(heartbeat));

        for (response, value) in [(Some([7, 9].into()), json!([7, 9])), (None, Value::Null)] {
            assert_eq!(Heartbeat::encode_response(response.clone()), value);
            assert_eq!(Heartbeat::decode_response(value), Ok(response));
        }
    }
}
