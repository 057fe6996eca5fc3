//! Closes the connections of a client, because an admin asks for that or because its password or token key was removed.
//!
//! The port drops the connection without waiting for the client. That ends its streams, which release their messages.
//!
//! The loss of a right closes no connection. It ends the [permits](crate::permit) that needed it, and releases
//! the messages that the client may no longer read.

use std::sync::Arc;
use std::time::Duration;

use kubemq_formats::names::full_client_name;
use kubemq_policy::access::{Access, LoginKey};
use kubemq_replica::links::wire::DisconnectClient;
use kubemq_runtime::sync::Notify;

use super::{SocketClient, Sockets, Usage, recorded_name};

/// How long the other nodes may take to respond, on a local network.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of disconnecting a client from all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disconnected {
    /// The number of connections that were closed.
    pub connections: usize,
    /// The nodes that did not respond, and so may still serve the client.
    pub unreachable_nodes: Vec<u64>,
}

impl Sockets {
    /// Closes the connections of a client at every node.
    pub(crate) async fn disconnect(&self, client: &str) -> Disconnected {
        let broadcast = self.links.broadcast(&DisconnectClient { client: recorded_name(client).to_owned() });
        let local = self.disconnect_locally(client);
        let responses = broadcast.gather(&self.clock, self.links.stretch(REQUEST_TIMEOUT)).await;

        Disconnected {
            connections: local + responses.received.values().sum::<usize>(),
            unreachable_nodes: responses.missing.into_keys().collect(),
        }
    }

    /// Closes the connections of a client at this node, and returns their number.
    #[must_use]
    pub fn disconnect_locally(&self, client: &str) -> usize {
        let is_selected =
            |name: &str, known: &SocketClient| name == recorded_name(client) || self.has_full_name(known, client);
        let connections =
            self.disconnect_where(|usage| usage.clients.iter().any(|(name, known)| is_selected(name, known)));

        if connections > 0 {
            tracing::info!(client, connections, "disconnected a client, because an admin requested it");
        }
        connections
    }

    fn has_full_name(&self, client: &SocketClient, full_name: &str) -> bool {
        let Some(activity) = client.connection.registration().activity() else { return false };

        let mut has_name = false;
        activity.visit(self.clock.now(), |used| {
            has_name |= full_client_name(used.subject.client, used.subject.client_id) == full_name;
        });
        has_name
    }

    /// Closes the selected connections, and returns how many of them were open.
    fn disconnect_where(&self, is_selected: impl Fn(&Usage) -> bool) -> usize {
        let sockets = self.registry.open();

        sockets.iter().filter(|socket| is_selected(&socket.0.usage.lock()) && socket.disconnect()).count()
    }
}

/// Applies each change of the users, the policy or the token keys to the open connections and their messages, until the
/// node stops. `release_denied` releases the messages whose holders may no longer read them, and returns the number of
/// those transactions.
pub(crate) async fn enforce_revocations(
    sockets: Sockets,
    release_denied: impl Fn() -> usize,
    access: Access,
    key_removed: Arc<Notify>,
) {
    loop {
        let version = access.version();

        let connections = sockets.disconnect_where(|usage| usage.depends_on(LoginKey::is_removed));
        if connections > 0 {
            tracing::info!(connections, "disconnected the clients whose password or token key was removed");
        }

        let transactions = release_denied();
        if transactions > 0 {
            tracing::info!(transactions, "released the messages of clients that may no longer read their queues");
        }

        tokio::select! {
            biased;
            () = access.changed(version) => {}
            () = key_removed.notified() => {}
        }
    }
}
