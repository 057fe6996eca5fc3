//! The TCP transport between the nodes of a cluster, and the requests that administer it.
//!
//! Each replication stream, snapshot transfer and link has its own connection, to avoid head-of-line blocking. Unary
//! calls use pooled connections. Both ends authenticate before anything else is sent: see [`Secret`]. Operators'
//! requests are passed to [`Members`]. How a node finds its cluster is in `kubemq_node`.
//!
//! The transport carries frames and never looks inside them. No crate below this one opens a socket to another node, so
//! the simulation can replace it.
//!
//! Start reading at [`Sockets`] for outgoing connections, and at [`serve`] for incoming ones.
#![expect(clippy::disallowed_types, reason = "this crate is the transport between nodes")]

mod control;
pub mod limits;
mod listener;
mod members;
mod platform;
pub mod pods;
mod progress;
mod resolver;
mod sockets;
mod startup;
mod tls;
// Public for the fuzzer.
#[doc(hidden)]
pub mod wire;

use std::time::Duration;

use tokio::io::{BufReader, BufWriter, ReadHalf, WriteHalf};
use tokio::net::TcpStream;

pub use self::control::{
    AddMember, Added, ClusterStatus, Completed, Control, ControlRequest, MemberStatus, RemoveMember, TransferLeadership,
};
pub use self::listener::{serve, serve_during_startup};
pub use self::members::{MemberError, Members, RequestHandler};
use self::progress::{Metered, Progress};
pub use self::sockets::{CHANGE_TIMEOUT, ClusterSettings, Sockets};
pub use self::startup::StartupProgress;
use self::tls::PeerStream;
pub use self::tls::{PeerTls, Secret};

/// The timeout for each step of opening a connection: the name lookup, TCP, TLS and the handshake. Like the next one, it
/// grows with the configured election timeout.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer's machine may acknowledge nothing before its connections are closed.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the I/O buffers. Larger writes bypass them.
const IO_BUFFER_BYTES: usize = 64 * 1024;

type Reader = BufReader<ReadHalf<Metered<PeerStream>>>;
type Writer = BufWriter<WriteHalf<Metered<PeerStream>>>;

/// An authenticated connection to another node.
struct PeerConnection {
    reader: Reader,
    writer: Writer,
    progress: Progress,
}

impl PeerConnection {
    fn new(stream: PeerStream) -> Self {
        let progress = Progress::default();
        let (reader, writer) = tokio::io::split(Metered::new(stream, progress.clone()));
        Self {
            reader: BufReader::with_capacity(IO_BUFFER_BYTES, reader),
            writer: BufWriter::with_capacity(IO_BUFFER_BYTES, writer),
            progress,
        }
    }
}

/// Disables Nagle's algorithm and enables the detection of dead peers.
fn configure_socket(connection: &TcpStream, user_timeout: Duration) -> std::io::Result<()> {
    connection.set_nodelay(true)?;
    let keepalive =
        socket2::TcpKeepalive::new().with_time(Duration::from_secs(5)).with_interval(Duration::from_secs(2));
    let socket = socket2::SockRef::from(connection);
    // Keepalive probes are sent only on an idle connection. The kernel would retransmit data in flight for 15 minutes,
    // and for that long a leader would hold messages for the clients of a dead node.
    crate::platform::set_user_timeout(&socket, user_timeout)?;
    socket.set_tcp_keepalive(&keepalive)
}
