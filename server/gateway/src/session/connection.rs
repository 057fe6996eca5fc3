//! The caller's connection: recording who uses it, counting it toward a quota, and closing those of other clients.

use super::Session;
use crate::sockets::{Disconnected, Socket};
use crate::{Caller, Error};

impl Session {
    /// Records that the caller uses its socket, under `client_id` unless it has an identity.
    pub fn register_client(&self, client_id: &str) {
        let Caller { socket: Some(socket), login_key, access, connection, .. } = &self.caller else { return };
        let client = self.effective_client_id(client_id);
        let password = login_key.as_ref().filter(|_| access.user().is_some());

        let is_new = self.gateway.sockets().register_client(socket, client, password, connection);
        if is_new && password.is_some() {
            // This lists the connection, which may have to be reported before it has used a channel.
            self.activity();
        }
    }

    /// Counts the caller's connection toward its identity, or else toward `client_id`, until the connection closes.
    /// Returns false if `max` others are counted at this node. Only the connections of client ports count.
    #[must_use]
    pub fn count_connection(&self, client_id: &str, max: usize) -> bool {
        let Some(socket) = &self.caller.socket else { return true };
        if self.caller.identity.client().is_none() {
            self.register_client(client_id);
        }

        self.gateway.sockets().count(socket, self.effective_client_id(client_id), max)
    }

    /// Returns whether the node has closed the caller's connection on purpose. That counts against no message.
    #[must_use]
    pub fn was_disconnected(&self) -> bool {
        self.caller.socket.as_ref().is_some_and(Socket::is_disconnected)
    }

    /// Closes the connections of a client at every node: all of an identity, or those with one full name. This needs no
    /// leader.
    ///
    /// # Errors
    ///
    /// If the caller is not an admin.
    pub async fn disconnect_client(&self, client: &str) -> Result<Disconnected, Error> {
        self.require_admin()?;

        Ok(self.gateway.sockets().disconnect(client).await)
    }
}
