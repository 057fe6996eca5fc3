//! The TCP transport between the nodes of a cluster.
//!
//! Each replication stream, snapshot transfer and link has its own connection, to avoid head-of-line blocking. Unary
//! calls use pooled connections. Both ends authenticate before anything else is sent: see [`secret`]. [`members`]
//! serves operators' requests. How a node finds its cluster is in [`kubemq_node::membership`].
#![expect(clippy::disallowed_types, reason = "this module is the transport between nodes")]

mod certificates;
pub mod control;
pub mod fuzzing;
mod listener;
pub mod liveness;
pub mod members;
pub mod secret;
mod sockets;
pub mod versions;
pub(crate) mod wire;

use std::net::SocketAddr;
use std::time::Duration;

pub use kubemq_node::membership::Topology;
use tokio::net::TcpStream;

pub use self::listener::{serve, serve_during_startup};
pub use self::secret::{PeerAuth, Secret};
pub use self::sockets::Sockets;

/// The timeout for a connection's handshake. The accepting side allows as much again for TLS.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer's machine may acknowledge nothing before its connections are closed.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the I/O buffers. Larger writes bypass them.
const IO_BUFFER_BYTES: usize = 64 * 1024;

/// The cluster that a node belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's name.
    pub name: String,
    /// The configured nodes.
    pub plan: Topology,
    /// The address on which this node listens for its peers.
    pub address: SocketAddr,
    /// The highest peer protocol version that this node uses.
    pub version: u32,
    /// How the nodes authenticate each other.
    pub protection: PeerAuth,
    /// The secret as written, if it refers to a variable or a file. Version 0.2.0 used that text itself as the secret.
    pub unresolved_secret: Option<crate::auth::Source>,
    /// Whether membership was configured explicitly, rather than implied by the environment that the node runs in. A
    /// node that has run standalone stays standalone until it is.
    pub is_explicit: bool,
}

/// Disables Nagle's algorithm and enables the detection of dead peers.
fn configure_socket(connection: &TcpStream) -> std::io::Result<()> {
    connection.set_nodelay(true)?;
    let keepalive =
        socket2::TcpKeepalive::new().with_time(Duration::from_secs(5)).with_interval(Duration::from_secs(2));
    let socket = socket2::SockRef::from(connection);
    // Keepalive probes are sent only on an idle connection. The kernel would retransmit data in flight for 15 minutes,
    // and for that long a leader would hold messages for the clients of a dead node.
    socket.set_tcp_user_timeout(Some(TCP_USER_TIMEOUT))?;
    socket.set_tcp_keepalive(&keepalive)
}
