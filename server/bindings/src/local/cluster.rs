//! Requests about bindings that go to the other members.

use std::time::Duration;

use kubemq_peers::Members;
use kubemq_peers::limits::MAX_HANDSHAKE_BYTES;
use kubemq_replica::links::Transport as _;
use serde_json::{Value, json};

use super::{LocalBindings, TryError, standby};
use crate::definitions::publish::published_names;
use crate::requests::{ListBindings, NodeBindings, TryBinding};

/// How long the other nodes may take to list their bindings.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The max size of a test request that is forwarded. It travels in the handshake.
const MAX_FORWARDED_BYTES: usize = MAX_HANDSHAKE_BYTES * 3 / 4;

/// Returns the bindings of all members, sorted by name. Each row names its node. A binding that only unreachable
/// members have is listed with the state `unknown`.
pub(super) async fn all_bindings(members: &Members, local: &LocalBindings) -> NodeBindings {
    let mut responses = members.call_others(&ListBindings, LIST_TIMEOUT).await;
    responses.received.insert(members.own_id(), local.report());
    let names = members.membership().names();
    let name_of = |node: u64| names.get(&node).cloned().unwrap_or_else(|| node.to_string());
    let mut all = NodeBindings::default();
    for (node, NodeBindings { list, stats, stopping, .. }) in responses.received {
        let with_node = |mut row: Value| {
            row.as_object_mut().map(|row| row.insert("node".to_owned(), name_of(node).into()));
            row
        };
        all.list.extend(list.into_iter().map(with_node));
        all.stats.extend(stats.into_iter().map(with_node));
        all.stopping.extend(stopping);
    }
    standby::mark(&mut all.list, &members.membership().topology().nodes);

    let mut published = published_names(&local.0.catalog);
    for (node, error) in responses.missing {
        let name = name_of(node);
        let error = format!("the node does not respond: {error}");
        for binding in published.remove(&node).unwrap_or_default() {
            if !all.list.iter().any(|row| row["binding"] == *binding) {
                all.list.push(
                    json!({"binding": binding, "node": name, "ready": false, "state": "unknown", "error": error}),
                );
            }
        }
        all.missing.push(name);
    }
    all.list.sort_by_cached_key(|row| (row["binding"].to_string(), row["node"].to_string()));
    all
}

/// Executes a test request on the target of a binding that runs on the node with this name.
///
/// # Errors
///
/// [`TryError`] if the request is too large, or the node does not respond.
pub(super) async fn try_binding(
    members: &Members,
    node: &str,
    binding: &str,
    payload: &str,
) -> Result<Value, TryError> {
    let request = TryBinding { binding: binding.to_owned(), payload: payload.to_owned() };
    if json!(request).to_string().len() > MAX_FORWARDED_BYTES {
        return Err(TryError::TooLarge(node.to_owned()));
    }
    let failed = |cause: String| TryError::NoResponse(node.to_owned(), cause);
    let control = members.control_by_name(node).await.map_err(|error| failed(error.to_string()))?;
    control.call(request).await.map_err(|error| failed(error.to_string()))
}
