//! The client side of the peer transport: connections that this node opens.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kubemq_broker::MIN_LEVEL;
use kubemq_node::membership::startup::Startup;
use kubemq_node::membership::{
    Discovery, HEALTH_MAY_HAVE_LOST_WRITES, Identity, Incompatible, JoinRequest, Report, Topology, startup,
};
use kubemq_raft::network::{Call, Peer, PeerFrame, Peers, Replies, Requests, StreamKind};
use kubemq_raft::{LeftBehind, LogEnd, PeerError};
use kubemq_replica::links::RequestError;
use kubemq_runtime::sync::watch;
use kubemq_runtime::{Clock, Instant, OnFailure, Runtime, UnixNanos};
use kubemq_storage::LogId;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::progress::Progress;
use super::resolver::{OnLookupFailure, Resolver};
use super::tls::Secret;
use super::wire::{self, HandshakeRequest, Purpose, TAG_FRAME};
use super::{HANDSHAKE_TIMEOUT, PeerConnection, Reader, TCP_USER_TIMEOUT, Writer, configure_socket};

/// The max number of idle call connections per peer. Each call uses one, and on a distant network several
/// heartbeats are in flight at a time.
const MAX_IDLE_CONNECTIONS: usize = 8;

/// How long one address of a peer may stay silent before its next address is tried too.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(100);

/// How long the leader may take to run an administration request.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// What the transport needs to know about the cluster.
pub struct ClusterSettings {
    /// The cluster's name.
    pub name: String,
    /// The configured nodes.
    pub plan: Topology,
    /// The highest peer protocol version that this node uses.
    pub version: u32,
    /// The configured election timeout, with which all timeouts between nodes grow.
    pub election_timeout: Duration,
}

/// Connects to other nodes over TCP.
pub struct Sockets {
    cluster: ClusterSettings,
    identity: Identity,
    secret: Secret,
    /// The protocol version negotiated with each address: the lower of the two nodes'. It stays current because each
    /// member has a link to every other one, and reopens it when that one restarts.
    versions: Mutex<BTreeMap<String, u32>>,
    /// Each peer's wall clock in its last handshake, and when that was.
    wall_times: Mutex<BTreeMap<u64, (UnixNanos, Instant)>>,
    resolver: Resolver,
    runtime: Runtime,
    idle: Mutex<IdleConnections>,
    startup_response: watch::Sender<Option<Report>>,
}

/// The pool of idle call connections, by node id and address.
type IdleConnections = BTreeMap<(u64, Arc<str>), Vec<PeerConnection>>;

impl Sockets {
    /// Creates the transport of a node with the given identity and credentials.
    #[must_use]
    pub fn new(cluster: ClusterSettings, identity: Identity, secret: Secret, runtime: Runtime) -> Self {
        let (startup_response, _) = watch::channel(None);
        Self {
            cluster,
            identity,
            secret,
            versions: Mutex::default(),
            wall_times: Mutex::default(),
            resolver: Resolver::new(runtime.clone()),
            runtime,
            idle: Mutex::default(),
            startup_response,
        }
    }

    /// Waits until the other nodes have a leader without this node, and reports a health problem to them meanwhile.
    pub async fn wait_for_other_leader(&self, health_problem: &str) {
        self.set_startup_response(Report { health_problem: health_problem.to_owned(), ..Report::default() });
        startup::wait_for_other_leader(self.startup()).await;
    }

    /// Returns whether anything accepts connections at an address.
    pub async fn is_listening(&self, address: &str) -> bool {
        self.dial(address, OnLookupFailure::Fail).await.is_ok()
    }

    /// Returns `timeout`, which suits the default election timeout, scaled to the configured one.
    pub fn scale(&self, timeout: Duration) -> Duration {
        kubemq_raft::scale_timeout(timeout, self.cluster.election_timeout)
    }

    /// Runs one step of opening a connection.
    pub(super) async fn step<T>(&self, name: &str, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let result = self.clock().timeout(self.scale(HANDSHAKE_TIMEOUT), step).await;
        result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, format!("{name} timed out"))))
    }

    async fn dial(&self, address: &str, on_failure: OnLookupFailure) -> io::Result<TcpStream> {
        let addresses = self.step("the name lookup", self.resolver.resolve(address, on_failure)).await?;
        self.step("the connection attempt", connect_to_any(addresses, self.clock(), TcpStream::connect)).await
    }

    fn startup(&self) -> Startup<'_> {
        Startup { topology: &self.cluster.plan, discovery: self, identity: &self.identity, clock: self.clock() }
    }

    /// Sets the handshake response that peers get until the node has started.
    fn set_startup_response(&self, report: Report) {
        let name = self.cluster.plan.name.clone();
        let cluster_id = self.identity.cluster_id();
        self.startup_response.send(Some(Report { is_member: true, name, cluster_id, ..report }));
    }

    /// Returns the health problem because of which this node waits for its peers before it starts.
    pub fn startup_problem(&self) -> Option<String> {
        self.startup_response.borrow().as_ref().map(|report| report.health_problem.clone())
    }

    /// Watches the handshake response of a node that has not started. Peers wait while it is `None`.
    pub(super) fn startup_response(&self) -> watch::Receiver<Option<Report>> {
        self.startup_response.subscribe()
    }

    /// Returns the highest protocol version that this node uses. The setting cannot lower it below the cluster's level.
    pub fn own_version(&self) -> u32 {
        self.cluster.version.max(self.identity.required_version())
    }

    /// Returns the clock used for timeouts.
    pub fn clock(&self) -> &Clock {
        &self.runtime.clock
    }

    /// Returns the credentials that peers must present.
    pub(super) fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Checks a handshake request against this node's own response. Any node with the cluster's name may probe, unless
    /// it is too old.
    ///
    /// # Errors
    ///
    /// Why the connection is rejected.
    pub(super) fn check_handshake(&self, hello: &HandshakeRequest, own: &Report) -> Result<(), String> {
        if hello.cluster != self.cluster.name {
            return Err(format!(
                "this node belongs to the cluster `{}`, not to `{}`",
                self.cluster.name, hello.cluster
            ));
        }
        if hello.version < MIN_LEVEL {
            return Err(Incompatible::TooOld(hello.version).to_string());
        }
        if hello.purpose != Purpose::Probe {
            self.identity.check(hello.version, hello.cluster_id).map_err(|error| error.to_string())?;
            if !own.refused.is_empty() {
                return Err(own.refused.clone());
            }
        }
        if hello.expects != 0 && hello.expects != own.node {
            return Err(format!("this is node {}, not {}", own.node, hello.expects));
        }
        Ok(())
    }

    /// Sends a control request to the node at `address` and waits for the response.
    ///
    /// # Errors
    ///
    /// [`RequestError`] if the node rejects the request or does not respond.
    pub async fn send_control(
        &self,
        address: &str,
        request: serde_json::Value,
    ) -> Result<serde_json::Value, RequestError> {
        let failed = |why: String| RequestError::Failed(why.into());
        let hello = HandshakeRequest { change: Some(request), ..self.hello(0, Purpose::Change) };
        let (mut line, _) = self.connect(address, hello).await.map_err(|error| failed(error.to_string()))?;
        let done = self.runtime.clock.timeout(CHANGE_TIMEOUT, wire::read_control_response(&mut line.reader)).await;
        let done = done.map_err(|_| failed(format!("{address} did not respond in time")))?;
        let done = done.map_err(|error| failed(format!("{address} did not respond: {error}")))?;
        if done.refused.is_empty() { Ok(done.value) } else { Err(RequestError::Rejected(done.refused.into())) }
    }

    fn hello(&self, expects: u64, purpose: Purpose) -> HandshakeRequest {
        HandshakeRequest {
            version: self.own_version(),
            cluster: self.cluster.name.clone(),
            cluster_id: self.identity.cluster_id(),
            address: self.cluster.plan.address().to_owned(),
            expects,
            newcomer: None,
            change: None,
            purpose,
        }
    }

    async fn connect_to_peer(&self, peer: &Peer, purpose: Purpose) -> Result<PeerConnection, PeerError> {
        let (connection, report) = self.connect(&peer.address, self.hello(peer.id, purpose)).await?;
        self.wall_times.lock().insert(peer.id, (UnixNanos(report.wall_time), self.clock().now()));
        Ok(connection)
    }

    async fn connect(&self, address: &str, hello: HandshakeRequest) -> Result<(PeerConnection, Report), PeerError> {
        let connecting = async {
            let on_failure = if hello.expects == 0 { OnLookupFailure::Fail } else { OnLookupFailure::UsePrevious };
            let connection = self.dial(address, on_failure).await?;
            configure_socket(&connection, self.scale(TCP_USER_TIMEOUT))?;
            let connection = self.step("the handshake", self.secret.connect(connection)).await?;
            let mut peer_connection = PeerConnection::new(connection);
            let exchange = async {
                wire::write_handshake(&mut peer_connection.writer, &hello).await?;
                wire::read_handshake(&mut peer_connection.reader).await
            };
            let response: Report = self.step("the handshake", exchange).await?;
            io::Result::Ok((peer_connection, response))
        };
        let connected = connecting.await;
        let unreachable = |reason: String| PeerError::Unreachable(format!("{address}: {reason}"));
        let (peer_connection, response) = match connected {
            Ok(connected) => connected,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                return Err(PeerError::Gone(format!("{address}: {error}")));
            }
            Err(error) => return Err(unreachable(error.to_string())),
        };
        self.versions.lock().insert(address.to_owned(), response.version);
        if response.version < MIN_LEVEL {
            // For consensus, such a node is as good as down.
            let reason = format!("{address}: {}", Incompatible::TooOld(response.version));
            let error = if hello.purpose == Purpose::Probe { PeerError::Rejected } else { PeerError::Unreachable };
            return Err(error(reason));
        }
        if !response.refused.is_empty() {
            return Err(unreachable(response.refused));
        }
        if hello.purpose != Purpose::Probe {
            // The other node may not have applied the latest level yet, so this side checks too.
            self.identity
                .check(response.version, response.cluster_id)
                .map_err(|error| unreachable(error.to_string()))?;
        }
        Ok((peer_connection, response))
    }

    fn idle(&self, peer: &Peer) -> Option<PeerConnection> {
        self.idle.lock().get_mut(&(peer.id, Arc::clone(&peer.address)))?.pop()
    }

    fn return_to_pool(&self, peer: &Peer, peer_connection: PeerConnection) {
        let mut idle = self.idle.lock();
        let pool = idle.entry((peer.id, Arc::clone(&peer.address))).or_default();
        if pool.len() < MAX_IDLE_CONNECTIONS {
            pool.push(peer_connection);
        }
    }
}

#[async_trait]
impl Discovery for Sockets {
    async fn probe(&self, address: &str) -> Result<Report, PeerError> {
        Ok(self.connect(address, self.hello(0, Purpose::Probe)).await?.1)
    }

    async fn request_join(&self, address: &str, request: JoinRequest) -> Result<(), PeerError> {
        let hello = HandshakeRequest { newcomer: Some(request), ..self.hello(0, Purpose::Probe) };
        self.connect(address, hello).await.map(|_| ())
    }
}

#[async_trait]
impl Peers for Sockets {
    async fn call(&self, peer: &Peer, call: Call, request: PeerFrame, limit: Duration) -> Result<PeerFrame, PeerError> {
        let exchange = async {
            let idle = self.idle(peer);
            let was_pooled = idle.is_some();
            let mut peer_connection = match idle {
                Some(peer_connection) => peer_connection,
                None => self.connect_to_peer(peer, Purpose::Calls).await?,
            };
            let result = match call_once(&mut peer_connection, call, &request).await {
                // The peer may have closed the idle connection.
                Err(PeerError::Network(_)) if was_pooled => {
                    self.idle.lock().remove(&(peer.id, Arc::clone(&peer.address)));
                    peer_connection = self.connect_to_peer(peer, Purpose::Calls).await?;
                    call_once(&mut peer_connection, call, &request).await
                }
                result => result,
            }?;
            self.return_to_pool(peer, peer_connection);
            Ok(result)
        };
        self.runtime.clock.timeout(limit, exchange).await?
    }

    async fn open(&self, peer: &Peer, channel: StreamKind, requests: Requests) -> Result<Replies, PeerError> {
        let purpose = match channel {
            StreamKind::Append => Purpose::Append,
            StreamKind::Snapshot => Purpose::Snapshot,
            StreamKind::Link => Purpose::Link,
        };
        let PeerConnection { reader, writer, progress } = self.connect_to_peer(peer, purpose).await?;
        let sending = async move {
            if let Err(error) = send(writer, requests.map(Ok)).await {
                // The reader of the replies sees the error too.
                tracing::debug!(%error, "a stream to a peer failed");
            }
        };
        let sending = self.runtime.tasks.spawn("peer-requests", OnFailure::Log, sending).abort_on_drop();
        Ok(replies(reader, progress, sending))
    }

    async fn compare_logs(&self, own: LogEnd) -> Result<Option<LogId>, LeftBehind> {
        let end = own.last.unwrap_or_default();
        self.set_startup_response(Report {
            node: own.node,
            last_entry: Some((end.term, end.node, end.index)),
            health_problem: HEALTH_MAY_HAVE_LOST_WRITES.to_owned(),
            ..Report::default()
        });
        startup::compare_logs(&own, self.startup()).await
    }

    fn protocol(&self, peer: &Peer) -> u32 {
        self.versions.lock().get(&*peer.address).copied().unwrap_or(MIN_LEVEL)
    }

    async fn is_cut_off(&self, peer: &Peer, timeout: Duration) -> bool {
        // A slow name server says nothing about the peer.
        let lookup = self.resolver.resolve(&peer.address, OnLookupFailure::UsePrevious);
        let Ok(addresses) = self.step("the name lookup", lookup).await else { return false };

        let connecting = connect_to_any(addresses, self.clock(), TcpStream::connect);
        let Ok(connected) = self.clock().timeout(timeout, connecting).await else { return true };

        connected.is_err_and(|error| {
            matches!(error.kind(), io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable)
        })
    }

    fn earliest_wall_time(&self) -> Option<UnixNanos> {
        let now = self.clock().now();
        self.wall_times.lock().values().map(|(wall_time, at)| *wall_time + now.since(*at)).min()
    }
}

/// Returns the first connection to one of `addresses`, or the last error. The attempts overlap, so that an address
/// whose packets are dropped does not hide the others.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    clock: &Clock,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the name has no address");
    loop {
        if let Some(address) = untried.next() {
            attempts.push(connect(address));
        }
        let outcome = if untried.as_slice().is_empty() {
            Ok(attempts.next().await)
        } else {
            clock.timeout(NEXT_ADDRESS_DELAY, attempts.next()).await
        };
        match outcome {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => last_error = error,
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}

/// Sends a call and waits for its response.
async fn call_once(
    peer_connection: &mut PeerConnection,
    call: Call,
    request: &PeerFrame,
) -> Result<PeerFrame, PeerError> {
    let exchange = async {
        wire::write(&mut peer_connection.writer, tag(call), request).await?;
        peer_connection.writer.flush().await?;
        wire::read(&mut peer_connection.reader).await
    };
    to_reply(exchange.await)?.ok_or_else(|| PeerError::Network("the peer closed the connection".to_owned()))
}

/// Sends frames until the stream ends, then shuts down the write side. Frames that are ready together are flushed
/// together.
pub(super) async fn send(
    mut writer: Writer,
    frames: impl stream::Stream<Item = Result<PeerFrame, PeerError>> + Unpin,
) -> io::Result<()> {
    let mut frames = frames.fuse();
    loop {
        let next = match frames.next().now_or_never() {
            Some(next) => next,
            None => {
                writer.flush().await?;
                frames.next().await
            }
        };
        match next {
            Some(Ok(frame)) => wire::write(&mut writer, TAG_FRAME, &frame).await?,
            Some(Err(error)) => {
                wire::write(&mut writer, wire::TAG_ERROR, &wire::error_frame(error)).await?;
                return writer.shutdown().await;
            }
            None => return writer.shutdown().await,
        }
    }
}

/// Returns the stream of frames from the peer. The guard lives as long as the stream.
pub(super) fn replies<G: Send + 'static>(reader: Reader, progress: Progress, guard: G) -> Replies {
    let state = Some((reader, guard));
    let frames = stream::unfold(state, |state| async move {
        let (mut reader, guard) = state?;
        match to_reply(wire::read(&mut reader).await).transpose()? {
            Ok(frame) => Some((Ok(frame), Some((reader, guard)))),
            Err(error) => Some((Err(error), None)),
        }
    });
    progress.insert_into(frames.boxed())
}

fn to_reply(read: io::Result<Option<(u8, PeerFrame)>>) -> Result<Option<PeerFrame>, PeerError> {
    match read {
        Ok(Some((TAG_FRAME, frame))) => Ok(Some(frame)),
        Ok(Some((_, reason))) => Err(PeerError::Rejected(String::from_utf8_lossy(&reason.head).into_owned())),
        Ok(None) => Ok(None),
        Err(error) => Err(PeerError::Network(error.to_string())),
    }
}

/// The calls, indexed by their tag.
const CALLS: [Call; 5] = [Call::Heartbeat, Call::Vote, Call::PreVote, Call::TransferLeader, Call::ReadIndex];

fn tag(call: Call) -> u8 {
    match call {
        Call::Heartbeat => 0,
        Call::Vote => 1,
        Call::PreVote => 2,
        Call::TransferLeader => 3,
        Call::ReadIndex => 4,
    }
}

/// Returns the call with the given tag.
pub(super) fn call_for_tag(tag: u8) -> Option<Call> {
    CALLS.get(usize::from(tag)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next_one() {
        const SILENT: u16 = 1;
        const CLOSED: u16 = 2;
        const OPEN: u16 = 3;
        let clock = Clock::real();
        let addresses = |ports: &[u16]| ports.iter().map(|port| SocketAddr::from(([192, 0, 2, 1], *port))).collect();
        let connect = |address: SocketAddr| async move {
            match address.port() {
                SILENT => std::future::pending().await,
                CLOSED => Err(io::Error::from(io::ErrorKind::ConnectionRefused)),
                port => Ok(port),
            }
        };
        assert_eq!(connect_to_any(addresses(&[SILENT, CLOSED, OPEN]), &clock, connect).await.unwrap(), OPEN);
        let error = connect_to_any(addresses(&[CLOSED, CLOSED]), &clock, connect).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn each_call_has_its_tag() {
        for call in CALLS {
            assert_eq!(call_for_tag(tag(call)), Some(call));
        }
        assert_eq!(call_for_tag(5), None);
    }
}
