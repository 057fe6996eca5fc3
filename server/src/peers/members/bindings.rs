//! Requests about bindings that go to all members.

use std::time::Duration;

use kubemq_node::cluster::request::{Broadcast, Request, Transport as _};
use serde_json::{Value, json};

use super::Members;
use crate::bindings::{LocalBindings, NodeBindings, TryError, published_names};
use crate::peers::HANDSHAKE_TIMEOUT;
use crate::peers::control::{Control, ListBindings, PauseBinding, TryBinding};
use crate::peers::sockets::CHANGE_TIMEOUT;
use crate::peers::versions::PAUSES_BINDINGS;
use crate::peers::wire::MAX_HANDSHAKE_BYTES;

/// How long the other nodes may take to list their bindings.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The max size of a test request that is forwarded. It travels in the handshake.
const MAX_FORWARDED_BYTES: usize = MAX_HANDSHAKE_BYTES * 3 / 4;

impl Members {
    /// Lets other members list, pause and resume this node's bindings.
    pub fn set_bindings(&self, bindings: LocalBindings) {
        self.bindings.get_or_init(|| bindings);
    }

    /// Pauses or resumes a binding in the memory of the other members. Returns whether any that respond run it.
    ///
    /// # Errors
    ///
    /// If not all members are known to support this request.
    pub async fn pause_on_peers(&self, binding: &str, is_paused: bool) -> Result<bool, &'static str> {
        if self.version(&self.node.status()) < PAUSES_BINDINGS {
            return Err(
                "the request is forwarded only once all nodes are known to be upgraded: until then, send it to \
                 the node that runs the binding",
            );
        }
        let broadcast = self.send_to_others(&PauseBinding { binding: binding.to_owned(), is_paused });
        let responses = broadcast.gather(self.sockets.clock(), HANDSHAKE_TIMEOUT + CHANGE_TIMEOUT).await;
        for (node, error) in responses.missing {
            tracing::warn!(binding, is_paused, node, %error, "a node did not confirm pausing or resuming a binding; repeat the command when it is back");
        }
        Ok(responses.received.into_values().any(|runs_there| runs_there))
    }

    /// Returns the bindings of all members, sorted by name. Each row names its node. A binding that only unreachable
    /// members have is listed with the state `unknown`.
    pub async fn all_bindings(&self) -> NodeBindings {
        let mut responses = self.send_to_others(&ListBindings).gather(self.sockets.clock(), LIST_TIMEOUT).await;
        let own = self.bindings.get().map(LocalBindings::report).unwrap_or_default();
        responses.received.insert(self.node.status().node, own);
        let names = self.membership.names();
        let name_of = |node: u64| names.get(&node).cloned().unwrap_or_else(|| node.to_string());
        let mut all = NodeBindings::default();
        for (node, NodeBindings { list, stats, .. }) in responses.received {
            let with_node = |mut row: Value| {
                row.as_object_mut().map(|row| row.insert("node".to_owned(), name_of(node).into()));
                row
            };
            all.list.extend(list.into_iter().map(with_node));
            all.stats.extend(stats.into_iter().map(with_node));
        }
        let mut published = published_names(&self.catalog);
        for (node, error) in responses.missing {
            all.missing.push(name_of(node));
            for binding in published.remove(&node).unwrap_or_default() {
                if !all.list.iter().any(|row| row["binding"] == *binding) {
                    let (node, error) = (name_of(node), format!("the node does not respond: {error}"));
                    all.list.push(
                        json!({"binding": binding, "node": node, "ready": false, "state": "unknown", "error": error}),
                    );
                }
            }
        }
        all.list.sort_by_cached_key(|row| (row["binding"].to_string(), row["node"].to_string()));
        all
    }

    /// Executes a test request on the target of a binding that runs on the node with this name.
    ///
    /// # Errors
    ///
    /// [`TryError`] if the request is too large, or the node does not respond.
    pub async fn try_binding(&self, node: &str, binding: &str, payload: &str) -> Result<Value, TryError> {
        let request = TryBinding { binding: binding.to_owned(), payload: payload.to_owned() };
        if json!(request).to_string().len() > MAX_FORWARDED_BYTES {
            return Err(TryError::TooLarge(node.to_owned()));
        }
        let failed = |cause: String| TryError::NoResponse(node.to_owned(), cause);
        let id = self.find(&self.node.status(), node).await.map_err(failed)?;
        let control = self.control(id).map_err(failed)?;
        control.call(request).await.map_err(|error| failed(error.to_string()))
    }

    fn send_to_others<R: Request<Transport = Control> + Clone>(&self, request: &R) -> Broadcast<R> {
        let status = self.node.status();
        let others = status.members().filter(|(id, _)| *id != status.node);
        Broadcast::send(others.map(|(id, _)| (id, self.control(id).ok())), request)
    }
}
