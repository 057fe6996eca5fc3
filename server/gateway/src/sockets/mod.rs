//! The open connections of the client ports, and which clients use each. Quotas count them, and `revocation` closes
//! them.
//!
//! A port keeps an [`OpenSocket`] for each connection, and gives its [`Socket`] to every caller on it. Several clients
//! may share one, for example behind a proxy.

pub(crate) mod revocation;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use kubemq_policy::access::LoginKey;
use kubemq_replica::Replica;
use kubemq_replica::connection::Connection;
use kubemq_replica::links::Links;
use kubemq_runtime::Clock;
use kubemq_status::clients::MAX_CLIENT_ID_BYTES;
use parking_lot::Mutex;

pub use self::revocation::Disconnected;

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
    listing: Option<(SharedRegistry, u64)>,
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

    /// [`Self::poll_disconnected`] for a byte stream, which calls it before each read and write. Failing there ends any
    /// protocol on top, and a client that does not read.
    ///
    /// # Errors
    ///
    /// If the port must close the connection.
    pub fn check_connected(&self, cx: &Context<'_>) -> io::Result<()> {
        if self.poll_disconnected(cx).is_ready() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        let usage = std::mem::replace(&mut *self.0.usage.lock(), Usage { is_closed: true, ..Usage::default() });
        if let Some((registry, number)) = &usage.listing {
            let listed = registry.0.lock().open.remove(number);
            debug_assert!(listed.is_some(), "a socket must stay listed until its port closes it");
        }
    }
}

impl Socket {
    /// Returns whether the port was told to close the connection.
    pub(super) fn is_disconnected(&self) -> bool {
        self.0.is_disconnected.load(Ordering::Acquire)
    }

    /// Tells the port to close the connection. Returns false if it was told before.
    fn disconnect(&self) -> bool {
        let was_disconnected = self.0.is_disconnected.swap(true, Ordering::AcqRel);
        self.0.task.wake();
        !was_disconnected
    }
}

/// The open sockets and their counts. Clones share them. Its lock is taken after that of a socket, never before.
#[derive(Clone, Default)]
struct SharedRegistry(Arc<Mutex<Registry>>);

#[derive(Default)]
struct Registry {
    open: BTreeMap<u64, Socket>,
    next: u64,
    /// The number of counted connections, by client.
    counts: BTreeMap<Box<str>, usize>,
}

impl std::fmt::Debug for SharedRegistry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedRegistry")
    }
}

impl SharedRegistry {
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
        Some(Counted { registry: self.clone(), client: client.into() })
    }
}

/// Counts a connection toward a client until it is dropped.
#[derive(Debug)]
struct Counted {
    registry: SharedRegistry,
    client: Box<str>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut registry = self.registry.0.lock();
        debug_assert!(
            registry.counts.contains_key(&self.client),
            "a counted connection is missing from its client's count"
        );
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

/// The connections of this node's client ports. Clones share them.
#[derive(Clone)]
pub struct Sockets {
    registry: SharedRegistry,
    links: Links,
    clock: Clock,
}

impl Sockets {
    pub(super) fn new(replica: &Replica) -> Self {
        Self {
            registry: SharedRegistry::default(),
            links: replica.links().clone(),
            clock: replica.runtime().clock.clone(),
        }
    }

    /// Records that a call on a socket depends on a login key, for as long as the result exists.
    pub(super) fn register_login_key(&self, socket: &Socket, key: &LoginKey) -> Option<Arc<LoginKey>> {
        let mut usage = socket.0.usage.lock();
        let known = usage.login_keys().find(|known| **known == *key);
        if known.is_some() || usage.is_closed {
            return known;
        }

        let in_use = Arc::new(key.clone());
        usage.listing.get_or_insert_with(|| (self.registry.clone(), self.registry.add(socket)));
        usage.login_keys.retain(|key| key.strong_count() > 0);
        usage.login_keys.push(Arc::downgrade(&in_use));
        drop(usage);

        // A removal between the login and now may not have found the socket.
        if key.is_removed() {
            socket.disconnect();
        }
        Some(in_use)
    }

    /// Records that a client uses a socket, with its password if it is a user. Returns whether the record is new.
    pub(super) fn register_client(
        &self,
        socket: &Socket,
        client: &str,
        password: Option<&LoginKey>,
        connection: &Connection,
    ) -> bool {
        let name = recorded_name(client);

        let mut usage = socket.0.usage.lock();
        if let Some(known) = usage.clients.get_mut(name) {
            if password.is_some() && known.password.as_ref() != password {
                known.password = password.cloned();
            }
            return false;
        }
        if usage.is_closed {
            return false;
        }

        usage.listing.get_or_insert_with(|| (self.registry.clone(), self.registry.add(socket)));
        if usage.clients.len() >= MAX_CLIENTS_PER_CONNECTION {
            usage.clients.retain(|_, client| client.password.is_some());
        }

        let record = SocketClient { password: password.cloned(), connection: connection.clone(), counted: None };
        usage.clients.insert(name.into(), record);
        true
    }

    /// Counts a socket toward one of its clients until it closes. Returns false if `max` others are counted.
    pub(super) fn count(&self, socket: &Socket, client: &str, max: usize) -> bool {
        let name = recorded_name(client);

        let mut usage = socket.0.usage.lock();
        let Some(client) = usage.clients.get_mut(name) else { return true };
        if client.counted.is_none() {
            client.counted = self.registry.count(name, max);
        }
        client.counted.is_some()
    }

    /// Returns the clients on the connections that use a previous password, and would be closed if it were retired.
    pub(super) fn clients_with_previous_password(&self) -> Vec<(Connection, String)> {
        let mut found = Vec::new();
        for socket in self.registry.open() {
            let usage = socket.0.usage.lock();
            if usage.depends_on(LoginKey::is_previous_password) {
                found.extend(usage.clients.iter().map(|(name, client)| (client.connection.clone(), name.to_string())));
            }
        }
        found
    }
}
