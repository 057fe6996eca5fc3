//! Closes the connections of a client, because an admin asks for that or because the client has lost a right or
//! the key of its token.
//!
//! The port drops the connection without waiting for the client. That ends its streams, which release their messages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kubemq_runtime::sync::Notify;

use super::{SocketClient, recorded_name};
use crate::links::requests::DisconnectClient;
use crate::policy::access::{Access, Action};
use crate::session::{Error, Gateway, Session};
use crate::status::clients::Subject;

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

impl Session {
    /// Closes the connections of a client at every node. This needs no leader.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin.
    pub async fn disconnect_client(&self, client: &str) -> Result<Disconnected, Error> {
        self.require_admin()?;

        let links = self.gateway.replica().links();
        let broadcast = links.broadcast(&DisconnectClient { client: recorded_name(client).to_owned() });
        let local = self.gateway.disconnect_locally(client);
        let responses = broadcast.gather(&self.runtime().clock, links.stretch(REQUEST_TIMEOUT)).await;

        Ok(Disconnected {
            connections: local + responses.received.values().sum::<usize>(),
            unreachable_nodes: responses.missing.into_keys().collect(),
        })
    }
}

impl Gateway {
    /// Closes the connections of a client at this node, and returns their number.
    pub(crate) fn disconnect_locally(&self, client: &str) -> usize {
        self.disconnect_where("an admin requested it", |name, _| name == recorded_name(client))
    }

    fn disconnect_where(&self, reason: &str, is_selected: impl Fn(&str, &SocketClient) -> bool) -> usize {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for socket in self.0.sockets.open() {
            let usage = socket.0.usage.lock();
            if let Some((name, _)) = usage.clients.iter().find(|(name, client)| is_selected(name, client))
                && socket.disconnect()
            {
                *counts.entry(name.to_string()).or_default() += 1;
            }
        }

        for (client, connections) in &counts {
            tracing::info!(client, connections, reason, "disconnected a client");
        }
        counts.values().sum()
    }

    /// Closes the connections on which a call with a token of a removed key is open.
    fn disconnect_removed_keys(&self) {
        let mut connections = 0_usize;
        for socket in self.0.sockets.open() {
            if socket.0.usage.lock().token_keys().any(|key| key.is_removed()) && socket.disconnect() {
                connections += 1;
            }
        }

        if connections > 0 {
            tracing::info!(connections, "disconnected the clients whose token key was removed");
        }
    }

    /// Returns whether a client holds messages of a queue that it may no longer read. Its subscriptions and waiting
    /// calls end by themselves, with an error that says why.
    fn holds_denied_messages(&self, name: &str, client: &SocketClient) -> bool {
        let Some(activity) = client.connection.registration().activity() else { return false };

        let mut holds_denied = false;
        activity.visit(self.runtime().clock.now(), |used| {
            let Subject { client: holder, kind, channel } = used.subject;
            holds_denied |=
                holder == name && used.in_flight > 0 && !client.access.allows(name, kind, channel, Action::Read);
        });
        holds_denied
    }
}

/// Applies each change of the users, the policy or the token keys to the open connections and their messages, until the
/// node stops.
pub(crate) async fn enforce_revocations(gateway: Gateway, access: Access, key_removed: Arc<Notify>) {
    loop {
        let version = access.version();

        gateway.disconnect_where("its user was changed or deleted", |_, client| client.access.is_revoked());
        gateway.disconnect_where("it holds messages that it may no longer read", |name, client| {
            gateway.holds_denied_messages(name, client)
        });
        gateway.disconnect_removed_keys();
        gateway.0.transactions.review_exemptions(gateway.replica().rules());

        tokio::select! {
            biased;
            () = access.changed(version) => {}
            () = key_removed.notified() => {}
        }
    }
}
