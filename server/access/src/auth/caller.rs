//! What is known about a caller, before and after authentication.

use std::net::IpAddr;
use std::sync::Arc;

use kubemq_gateway::sockets::Socket;
use kubemq_policy::access::LoginKey;
use kubemq_replica::connection::Connection;
use kubemq_runtime::Instant;

/// Information about a call's connection. A port gets it once, from [`Security`](super::Security::connection_info).
#[derive(Clone, Debug, Default)]
pub struct ConnectionInfo {
    /// The node's record of the connection.
    pub connection: Connection,
    /// The means to close it, if it is to a client port.
    pub socket: Option<Socket>,
    /// The client's IP address.
    pub address: Option<IpAddr>,
    /// The name in the client's verified certificate.
    pub certificate: Option<Arc<str>>,
    /// Whether the client is on this machine, and connected to a port that serves no other.
    pub is_loopback_port: bool,
    /// Whether the client is on another machine, and connected to a port that serves only this one.
    pub is_rejected_as_remote: bool,
}

/// The result of authenticating a caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authenticated {
    /// The caller's identity. With `None`, the client id of each request takes its place.
    pub client: Option<Arc<str>>,
    /// When the credentials expire. The caller's open streams end at that time.
    pub expires_at: Option<Instant>,
    /// The caller's password, or the key that signed its token.
    pub login_key: Option<LoginKey>,
    /// The groups of the user, or those that the caller's token lists.
    pub groups: Arc<[String]>,
    /// Whether the token is from the identity provider of the dashboard.
    pub is_signed_in: bool,
    /// Whether the caller is the user `client`, and not a token of that name.
    pub is_user: bool,
}
