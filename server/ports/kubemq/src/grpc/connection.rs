//! A gRPC connection: its setup, and the byte stream that tells its calls when the connection is lost and which data has
//! reached the client. The stream fails once the client has timed out or the node has disconnected it.
//!
//! To a stream's handler, a stream that the client closed looks the same as one whose client disappeared. The
//! difference is visible here, at the byte level: a client closes a stream cleanly while its connection is alive, or
//! sends a GOAWAY frame. Some clients close their streams and then the connection at once, without a GOAWAY. The end of
//! a connection is therefore reported after a short delay, so that the streams that were closed before it can finish
//! first.
//!
//! To learn what has reached the client, we insert our own pings between the HTTP/2 library's frames. A ping is
//! [joined](super::joined_io) with the data that it follows, so that even a client that disconnects immediately has read
//! it. The library ignores the acks of these pings.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_access::{Admission, Connections, OpenConnection, PortKind};
use kubemq_gateway::sockets::OpenSocket;
use kubemq_listener::http::{self, GrpcSocket, Handler, OpenGrpc};
use kubemq_listener::socket_of;
use kubemq_replica::connection::{Connection, Pinger};
use kubemq_runtime::Clock;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::body::Body;

use super::acceptance::AcceptanceTracker;
use super::calls::Calls;
use super::dead_clients::{DeadClientDetector, Endpoints};
use super::frames::{self, ClientFrame, Scanner};
use super::joined_io::JoinedIo;
use super::keepalive::Keepalive;
use super::window_probes::{PROBE_ACK, WindowProbes};
use super::{GrpcOptions, GrpcPort, standard_services};
use crate::api::sizes::{ObservedSizes, SizeRejections};

/// How long reporting the end of a connection is delayed.
const CLOSE_DELAY: Duration = Duration::from_millis(20);

/// TCP keepalive settings. A dead client machine is detected after eleven seconds, even with data in flight (see
/// [`DeadClientDetector`]). Until then, its client ids stay in use. A stalled process is not detected this way, because
/// its kernel still responds; see [`Keepalive`].
const TCP_KEEPALIVE: KeepaliveSettings =
    KeepaliveSettings { idle_time: Duration::from_secs(5), interval: Duration::from_secs(2), max_probes: 3 };

struct KeepaliveSettings {
    idle_time: Duration,
    interval: Duration,
    max_probes: u32,
}

/// Returns the function that sets up each connection.
pub(super) fn opener(admission: Arc<Admission>, port: GrpcPort, kind: PortKind) -> OpenGrpc {
    let routes = standard_services::routes(Arc::clone(&admission)).prepare();
    let KeepaliveSettings { idle_time, interval, max_probes } = TCP_KEEPALIVE;
    let keepalive = TcpKeepalive::new().with_time(idle_time).with_interval(interval).with_retries(max_probes);
    let dead_client_detector = DeadClientDetector::new(admission.runtime.clone(), idle_time + interval * max_probes);
    let size_rejections = SizeRejections::default();

    Arc::new(move |GrpcSocket { stream, opening, sent }, peer, group| {
        let socket = socket_of(&stream);
        SockRef::from(socket).set_tcp_keepalive(&keepalive).ok();
        let endpoints = socket.local_addr().ok().zip(socket.peer_addr().ok());

        let io = JoinedIo::new(stream, &opening, sent, group);
        let clock = admission.runtime.clock.clone();
        let mut stream = MonitoredConnection::new(io, clock, port.connections(), &port.options);
        stream.dead_client_detector = endpoints.map(|endpoints| (dead_client_detector.clone(), endpoints));

        let mut info = admission.security.connection_info(kind, &peer);
        info.connection = stream.connection.clone();
        info.socket = Some(stream.socket.socket());
        let accepted_sizes = stream.acceptance.accepted_sizes().clone();
        let sizes = ObservedSizes::new(stream.connection.clone(), accepted_sizes, size_rejections.clone());

        let calls = Calls::new(Arc::clone(&admission), routes.clone(), &port, info, sizes, group.clone());
        let handler: Handler = Box::new(move |request: http::Request| {
            Arc::clone(&calls)
                .handle(request.map(Body::new))
                .map(|response| response.map(axum::body::Body::new))
                .boxed()
        });
        (Box::new(stream), handler)
    })
}

/// Wraps a connection's byte stream.
struct MonitoredConnection<T> {
    io: T,
    clock: Clock,
    connection: Connection,
    _counted: OpenConnection,
    scanner: Scanner,
    acceptance: AcceptanceTracker,
    received_goaway: bool,
    ping: Ping,
    pinger: Pinger,
    probes: WindowProbes,
    dead_client_detector: Option<(DeadClientDetector, Endpoints)>,
    /// Runs while a ping is unacknowledged, and resolves to whether the client is dead.
    dead_client_check: Option<BoxFuture<'static, bool>>,
    is_client_dead: bool,
    close_state: CloseState,
    keepalive: Keepalive,
    socket: OpenSocket,
}

/// The latest ping or ack that we insert, and how many of its bytes remain to be written.
#[derive(Default)]
struct Ping {
    frame: [u8; frames::HEAD_BYTES],
    remaining: usize,
}

impl Ping {
    fn rest(&self) -> &[u8] {
        &self.frame[self.frame.len() - self.remaining..]
    }
}

/// The progress of closing a connection.
enum CloseState {
    Open,
    /// The connection has ended. The future resolves when that may be reported.
    Delayed(BoxFuture<'static, ()>),
    Reported,
}

impl<T> MonitoredConnection<T> {
    /// Wraps a byte stream and counts it as an open connection until it is dropped.
    fn new(io: T, clock: Clock, connections: &Connections, options: &GrpcOptions) -> Self {
        let connection = Connection::over_network(clock.clone());
        let keepalive =
            Keepalive::new(connection.clone(), clock.clone(), options.keepalive_interval, options.keepalive_timeout);

        Self {
            io,
            clock,
            acceptance: AcceptanceTracker::new(),
            connection,
            _counted: connections.track(),
            scanner: Scanner::default(),
            received_goaway: false,
            ping: Ping::default(),
            pinger: Pinger::default(),
            probes: WindowProbes::default(),
            dead_client_detector: None,
            dead_client_check: None,
            is_client_dead: false,
            close_state: CloseState::Open,
            keepalive,
            socket: OpenSocket::default(),
        }
    }

    /// Polls a read or a write, unless the node has disconnected the client. One that must wait fails once the client has
    /// timed out. This applies to writes too, because the library may stop reading while it cannot write.
    fn poll_while_alive<R>(
        &mut self,
        cx: &mut Context<'_>,
        operation: impl FnOnce(&mut Self, &mut Context<'_>) -> Poll<io::Result<R>>,
    ) -> Poll<io::Result<R>> {
        self.socket.check_connected(cx)?;

        let polled = operation(self, cx);
        if polled.is_ready() { polled } else { self.keepalive.poll_timeout(cx).map(Err) }
    }

    /// Returns whether the client is known to be dead.
    fn is_client_dead(&mut self, cx: &mut Context<'_>) -> bool {
        if let Some(dead_client_check) = &mut self.dead_client_check
            && let Poll::Ready(is_client_dead) = dead_client_check.as_mut().poll(cx)
        {
            (self.dead_client_check, self.is_client_dead) = (None, is_client_dead);
        }
        self.is_client_dead
    }

    /// If the connection has ended, waits for the delay and then reports the end.
    fn poll_close_delay(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let CloseState::Delayed(delay) = &mut self.close_state {
            ready!(delay.as_mut().poll(cx));
            self.close_state = CloseState::Reported;
            self.mark_lost();
        }
        Poll::Ready(())
    }

    fn scan(&mut self, read: &[u8]) {
        let Self { scanner, acceptance, connection, received_goaway, .. } = self;
        acceptance.scan_received(read);
        scanner.scan(read, |event| match event {
            ClientFrame::Reset => connection.record_reset(),
            ClientFrame::GoAway => *received_goaway = true,
            ClientFrame::PingAck(number) => connection.record_ping_ack(number),
        });
    }

    /// Prepares a ping if one should follow what was written.
    fn prepare_ping(&mut self, cx: &mut Context<'_>) {
        if let Poll::Ready(number) = self.pinger.poll(&self.connection, cx) {
            self.acceptance.record_ping(number);
            let frame = frames::ping(number);
            self.ping = Ping { frame, remaining: frame.len() };
            if let (None, Some((dead_client_detector, endpoints))) =
                (&self.dead_client_check, &self.dead_client_detector)
            {
                let mut dead_client_check: BoxFuture<'static, bool> =
                    Box::pin(dead_client_detector.watch(self.connection.clone(), *endpoints));
                // Polling it once registers the waker of the task that reads the connection.
                self.dead_client_check = dead_client_check.as_mut().poll(cx).is_pending().then_some(dead_client_check);
            }
        }
    }

    fn mark_lost(&self) {
        if !self.received_goaway {
            self.connection.record_unread_bytes(self.acceptance.unread_bytes());
            self.connection.mark_lost();
        }
    }

    /// Handles EOF or an error. Returns whether reporting it must be delayed.
    fn delay_close(&mut self, cx: &mut Context<'_>) -> bool {
        if !matches!(self.close_state, CloseState::Open) {
            return false;
        }
        let clock = self.clock.clone();
        self.close_state = CloseState::Delayed(Box::pin(async move { clock.sleep(CLOSE_DELAY).await }));
        self.poll_close_delay(cx).is_pending()
    }
}

impl<T> Drop for MonitoredConnection<T> {
    fn drop(&mut self) {
        // The server dropped the connection, for example after a ping timeout. Streams that are still open have lost
        // it.
        self.mark_lost();
    }
}

impl<T: AsyncRead + Unpin> MonitoredConnection<T> {
    fn poll_receive(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_close_delay(cx));
        self.connection.register_writer(cx.waker());
        // The library reads only after it has processed every complete frame.
        self.connection.mark_resets_applied();

        let capacity = buf.remaining();
        let before = buf.filled().len();
        let result = match Pin::new(&mut self.io).poll_read(cx, buf) {
            Poll::Ready(result) => result,
            Poll::Pending if self.is_client_dead(cx) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => return Poll::Pending,
        };
        let read = &buf.filled()[before..];
        self.scan(read);
        let is_end = result.is_err() || (capacity > 0 && read.is_empty());
        if is_end && self.delay_close(cx) {
            return Poll::Pending;
        }

        self.keepalive.record_read();
        Poll::Ready(result)
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for MonitoredConnection<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_while_alive(cx, |this, cx| this.poll_receive(cx, buf))
    }
}

impl<T: AsyncWrite + Unpin> MonitoredConnection<T> {
    /// Writes the rest of the ping. A broken connection is detected by the next read or write.
    fn poll_ping(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.ping.remaining > 0 {
            let written = ready!(Pin::new(&mut self.io).poll_write(cx, self.ping.rest()));
            self.ping.remaining =
                written.map_or(0, |written| if written == 0 { 0 } else { self.ping.remaining - written });
        }
        Poll::Ready(())
    }

    fn poll_send(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        ready!(self.poll_close_delay(cx));
        ready!(self.poll_ping(cx));

        if self.acceptance.is_between_sent_frames()
            && bufs.first().is_some_and(|frames| self.probes.holds_back(frames, &self.clock))
        {
            return Poll::Ready(Ok(PROBE_ACK.len()));
        }

        let result = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, bufs));
        let mut written = *result.as_ref().unwrap_or(&0);
        self.probes.record_sent(written);
        for buf in bufs {
            let bytes = &buf[..written.min(buf.len())];
            self.acceptance.scan_sent(bytes);
            written -= bytes.len();
        }

        if result.is_err() && self.delay_close(cx) { Poll::Pending } else { Poll::Ready(result) }
    }

    fn poll_flush_with_pings(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // The library flushes only between frames.
        ready!(self.poll_ping(cx));
        self.prepare_ping(cx);
        ready!(self.poll_ping(cx));

        if self.probes.take_due_ack(cx) {
            self.ping = Ping { frame: PROBE_ACK, remaining: PROBE_ACK.len() };
            ready!(self.poll_ping(cx));
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for MonitoredConnection<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().poll_while_alive(cx, |this, cx| this.poll_send(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_while_alive(cx, Self::poll_flush_with_pings)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_while_alive(cx, |this, cx| Pin::new(&mut this.io).poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::frames::tests::frames;
    use super::frames::{GOAWAY, PREFACE_BYTES};
    use super::*;

    #[tokio::test]
    async fn eof_is_reported_after_earlier_data_and_a_delay() {
        let (io, mut client) = tokio::io::duplex(64);
        let clock = Clock::real();
        let mut monitored =
            MonitoredConnection::new(io, clock.clone(), &Connections::default(), &GrpcOptions::default());
        let connection = monitored.connection.clone();
        client.write_all(b"ab").await.unwrap();
        drop(client);
        let mut read = [0; 8];
        assert_eq!(monitored.read(&mut read).await.unwrap(), 2);
        assert!(!connection.is_lost());
        let begin = clock.now();
        assert_eq!(monitored.read(&mut read).await.unwrap(), 0);
        assert!(connection.is_lost() && clock.now().since(begin) >= CLOSE_DELAY);
        assert!(monitored.write(b"x").await.is_err());
    }

    #[tokio::test]
    async fn connection_closed_with_goaway_is_not_lost() {
        let (io, mut client) = tokio::io::duplex(128);
        let mut monitored =
            MonitoredConnection::new(io, Clock::real(), &Connections::default(), &GrpcOptions::default());
        let connection = monitored.connection.clone();
        client.write_all(&frames(&[(GOAWAY, &[0; 8])])).await.unwrap();
        assert_eq!(monitored.read(&mut [0; 128]).await.unwrap(), PREFACE_BYTES + 17);
        drop(client);
        for _ in 0..2 {
            assert_eq!(monitored.read(&mut [0; 128]).await.unwrap(), 0);
        }
        assert!(monitored.write(b"x").await.is_err());
        drop(monitored);
        assert!(!connection.is_lost());
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_ack_of_a_window_probe_waits_for_data_or_for_a_second() {
        let (io, mut client) = tokio::io::duplex(1 << 20);
        let mut monitored =
            MonitoredConnection::new(io, Clock::real(), &Connections::default(), &GrpcOptions::default());
        let mut pass = async |bytes: &[u8]| {
            monitored.write_all(bytes).await.unwrap();
            monitored.flush().await.unwrap();
            let mut sent = Vec::with_capacity(1 << 20);
            client.read_buf(&mut sent).now_or_never();
            sent
        };
        let frame = |kind, payload: &[u8]| frames(&[(kind, payload)]).split_off(PREFACE_BYTES);
        let keepalive_ack = frame(frames::PING, &[0; 8]);
        let large = frame(0, &[0; 40_000]);

        for _ in 0..crate::grpc::window_probes::PROMPT_ACKS {
            assert_eq!(pass(&PROBE_ACK).await, PROBE_ACK, "a new connection measures its round trip");
        }

        assert_eq!(pass(&PROBE_ACK).await, b"");
        assert_eq!(pass(&keepalive_ack).await, keepalive_ack);
        assert_eq!(pass(&large).await, [&large[..], &PROBE_ACK].concat());

        assert_eq!(pass(&large).await, large);
        assert_eq!(pass(&PROBE_ACK).await, PROBE_ACK, "a busy connection needs its probes");

        assert_eq!(pass(&PROBE_ACK).await, b"");
        Clock::real().sleep(Duration::from_secs(2)).await;
        assert_eq!(pass(b"").await, PROBE_ACK);

        monitored.write_all(&frame(0, &PROBE_ACK)[..frames::HEADER_BYTES]).await.unwrap();
        monitored.write_all(&PROBE_ACK).await.unwrap();
        let sent = client.read(&mut [0; 64]).await.unwrap();
        assert_eq!(sent, frames::HEADER_BYTES + PROBE_ACK.len(), "a payload is no ack");
    }

    #[tokio::test]
    async fn dropped_connection_is_lost() {
        let (io, _client) = tokio::io::duplex(64);
        let connections = Connections::default();
        let monitored = MonitoredConnection::new(io, Clock::real(), &connections, &GrpcOptions::default());
        let connection = monitored.connection.clone();
        assert_eq!(connections.open(), 1);
        drop(monitored);
        assert!(connection.is_lost() && connections.open() == 0);
    }
}
