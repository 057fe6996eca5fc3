//! The open connections of the client ports, and which clients use each. Quotas count them, and [`revocation`] closes
//! them.
//!
//! A port keeps an [`OpenSocket`] for each connection, and gives its [`Socket`] to every caller on it. Several clients
//! may share one, for example behind a proxy.

pub(crate) mod revocation;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::{Caller, Gateway, Session};
use crate::status::clients::MAX_CLIENT_ID_BYTES;
use crate::types::connection::Connection;
use crate::types::login_key::LoginKey;

/// How many clients one connection remembers. Beyond this it forgets those that are not users, until their next call.
pub const MAX_CLIENTS_PER_CONNECTION: usize = 256;

/// A connection of a client port. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct Socket(Arc<SocketState>);

#[derive(Debug, Default)]
struct SocketState {
    is_disconnected: AtomicBool,
    /// The task that serves the connection.
    task: AtomicWaker,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    is_closed: bool,
    /// The registry that lists the socket from its first call on, and its number there.
    listing: Option<(Sockets, u64)>,
    clients: BTreeMap<Box<str>, SocketClient>,
    /// The token keys and passwords of the open calls. The sessions of those calls keep them alive.
    login_keys: Vec<Weak<LoginKey>>,
}

impl Usage {
    fn login_keys(&self) -> impl Iterator<Item = Arc<LoginKey>> {
        self.login_keys.iter().filter_map(Weak::upgrade)
    }

    /// Returns whether an open call, or the latest call of a user, has logged in with a key that `is_selected`.
    fn depends_on(&self, is_selected: fn(&LoginKey) -> bool) -> bool {
        let mut passwords = self.clients.values().filter_map(|client| client.password.as_ref());

        passwords.any(is_selected) || self.login_keys().any(|key| is_selected(&key))
    }
}

/// One client on one socket.
#[derive(Debug)]
struct SocketClient {
    /// The password of its latest call, if it is a user.
    password: Option<LoginKey>,
    connection: Connection,
    counted: Option<Counted>,
}

/// A port's hold on a connection. The connection counts as closed once this is dropped.
#[derive(Debug, Default)]
pub struct OpenSocket(Arc<SocketState>);

impl OpenSocket {
    /// Returns the socket for the connection's callers.
    #[must_use]
    pub fn socket(&self) -> Socket {
        Socket(Arc::clone(&self.0))
    }

    /// Completes when the port must close the connection. Only the last task that has polled is woken.
    pub fn poll_disconnected(&self, cx: &Context<'_>) -> Poll<()> {
        self.0.task.register(cx.waker());
        if self.0.is_disconnected.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        let usage = std::mem::replace(&mut *self.0.usage.lock(), Usage { is_closed: true, ..Usage::default() });
        if let Some((sockets, number)) = &usage.listing {
            sockets.0.lock().open.remove(number);
        }
    }
}

impl Socket {
    /// Tells the port to close the connection. Returns false if it was told before.
    fn disconnect(&self) -> bool {
        let was_disconnected = self.0.is_disconnected.swap(true, Ordering::AcqRel);
        self.0.task.wake();
        !was_disconnected
    }
}

/// The sockets of one node. Clones share them. Its lock is taken after that of a socket, never before.
#[derive(Clone, Default)]
pub(super) struct Sockets(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    open: BTreeMap<u64, Socket>,
    next: u64,
    /// The number of counted connections, by client.
    counts: BTreeMap<Box<str>, usize>,
}

impl std::fmt::Debug for Sockets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Sockets")
    }
}

impl Sockets {
    fn add(&self, socket: &Socket) -> u64 {
        let mut registry = self.0.lock();
        let number = registry.next;

        registry.next += 1;
        registry.open.insert(number, socket.clone());
        number
    }

    fn open(&self) -> Vec<Socket> {
        self.0.lock().open.values().cloned().collect()
    }

    /// Counts one more connection of a client, unless it has `max`.
    fn count(&self, client: &str, max: usize) -> Option<Counted> {
        let mut registry = self.0.lock();
        let count = registry.counts.get(client).copied().unwrap_or(0);
        if count >= max {
            return None;
        }

        registry.counts.insert(client.into(), count + 1);
        Some(Counted { sockets: self.clone(), client: client.into() })
    }
}

/// Counts a connection toward a client until it is dropped.
#[derive(Debug)]
struct Counted {
    sockets: Sockets,
    client: Box<str>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut registry = self.sockets.0.lock();
        let Some(count) = registry.counts.get_mut(&self.client) else { return };

        *count -= 1;
        if *count == 0 {
            registry.counts.remove(&self.client);
        }
    }
}

/// Returns the part of a client id that is recorded.
fn recorded_name(client: &str) -> &str {
    &client[..client.floor_char_boundary(MAX_CLIENT_ID_BYTES)]
}

impl Gateway {
    /// Records that a call on the caller's socket depends on its login key, for as long as the result exists.
    pub(super) fn register_login_key(&self, caller: &Caller) -> Option<Arc<LoginKey>> {
        let socket = caller.socket.as_ref()?;
        let key = caller.login_key.as_ref()?;

        let mut usage = socket.0.usage.lock();
        let known = usage.login_keys().find(|known| **known == *key);
        if known.is_some() || usage.is_closed {
            return known;
        }

        let in_use = Arc::new(key.clone());
        usage.listing.get_or_insert_with(|| (self.0.sockets.clone(), self.0.sockets.add(socket)));
        usage.login_keys.retain(|key| key.strong_count() > 0);
        usage.login_keys.push(Arc::downgrade(&in_use));
        drop(usage);

        // A removal between the login and now may not have found the socket.
        if key.is_removed() {
            socket.disconnect();
        }
        Some(in_use)
    }

    /// Returns the clients on the connections that use a previous password, and would be closed if it were retired.
    pub(super) fn clients_with_previous_password(&self) -> Vec<(Connection, String)> {
        let mut found = Vec::new();
        for socket in self.0.sockets.open() {
            let usage = socket.0.usage.lock();
            if usage.depends_on(LoginKey::is_previous_password) {
                found.extend(usage.clients.iter().map(|(name, client)| (client.connection.clone(), name.to_string())));
            }
        }
        found
    }
}

impl Session {
    /// Records that the caller uses its socket, under `client_id` unless it has an identity.
    pub(crate) fn register_client(&self, client_id: &str) {
        let Some(socket) = &self.caller.socket else { return };
        let name = recorded_name(self.effective_client_id(client_id));
        let password = self.caller.login_key.as_ref().filter(|_| self.caller.access.user().is_some());

        let mut usage = socket.0.usage.lock();
        if let Some(known) = usage.clients.get_mut(name) {
            if password.is_some() && known.password.as_ref() != password {
                known.password = password.cloned();
            }
        } else if !usage.is_closed {
            let sockets = &self.gateway.0.sockets;
            usage.listing.get_or_insert_with(|| (sockets.clone(), sockets.add(socket)));
            if usage.clients.len() >= MAX_CLIENTS_PER_CONNECTION {
                usage.clients.retain(|_, client| client.password.is_some());
            }

            let connection = self.caller.connection.clone();
            usage.clients.insert(name.into(), SocketClient { password: password.cloned(), connection, counted: None });
            if password.is_some() {
                // This lists the connection, which may have to be reported before it has used a channel.
                self.activity();
            }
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

        let name = recorded_name(self.effective_client_id(client_id));
        let mut usage = socket.0.usage.lock();
        let Some(client) = usage.clients.get_mut(name) else { return true };
        if client.counted.is_none() {
            client.counted = self.gateway.0.sockets.count(name, max);
        }
        client.counted.is_some()
    }

    /// Returns whether the node has closed the caller's connection on purpose. That counts against no message.
    pub(crate) fn was_disconnected(&self) -> bool {
        self.caller.socket.as_ref().is_some_and(|socket| socket.0.is_disconnected.load(Ordering::Acquire))
    }
}
