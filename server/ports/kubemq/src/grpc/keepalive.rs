//! Pings a silent client, and ends its connection if it stays silent.
//!
//! The HTTP/2 library's own keepalive allows no exceptions. But a worker whose job blocks its event loop acknowledges no
//! pings, and must keep that job for its `processingTimeout`. If its machine dies meanwhile, TCP keepalive or
//! [`dead_clients`](super::dead_clients) detects that.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_replica::connection::Connection;
use kubemq_runtime::{Clock, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Wraps a byte stream that writes the pings which its [`Connection`] requests.
pub(super) struct Keepalive<T> {
    io: T,
    connection: Connection,
    clock: Clock,
    interval: Duration,
    timeout: Duration,
    last_read_at: Instant,
    /// When the client must have responded, if it was pinged since the last read.
    deadline: Option<Instant>,
    /// `None` once the client has timed out.
    next_check: Option<BoxFuture<'static, ()>>,
}

impl<T> Keepalive<T> {
    /// Pings the client after a silence of `interval`, and gives it `timeout` to respond.
    pub(super) fn new(io: T, connection: Connection, clock: Clock, interval: Duration, timeout: Duration) -> Self {
        let last_read_at = clock.now();
        let next_check = Some(clock.sleep(interval));
        Self { io, connection, clock, interval, timeout, last_read_at, deadline: None, next_check }
    }

    /// Requests a ping if one is due. Returns the time of the next check, or `None` if the client has timed out.
    fn check(&mut self) -> Option<Instant> {
        let now = self.clock.now();
        let ping_at = self.last_read_at + self.interval;
        if now < ping_at {
            return Some(ping_at);
        }

        let deadline = match self.deadline {
            None => {
                self.connection.request_ping();
                now + self.timeout
            }
            Some(deadline) if now < deadline => deadline,
            Some(_) if self.connection.has_timed_job() => now + self.timeout,
            Some(_) => return None,
        };
        self.deadline = Some(deadline);

        // If the client responds, the next ping may be due before the deadline.
        Some(deadline.min(now + self.interval))
    }

    /// Fails an operation that is waiting for a client that has timed out. This applies to writes too, because the
    /// library may stop reading while it cannot write.
    fn or_time_out<R>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<R>>) -> Poll<io::Result<R>> {
        if polled.is_ready() {
            return polled;
        }

        while let Some(next_check) = &mut self.next_check {
            ready!(next_check.poll_unpin(cx));
            self.next_check = self.check().map(|at| self.clock.sleep_until(at));
        }

        self.connection.mark_lost();
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client did not acknowledge a keepalive ping")))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Keepalive<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_read(cx, buf);
        if polled.is_ready() {
            self.last_read_at = self.clock.now();
            self.deadline = None;
        }

        self.or_time_out(cx, polled)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Keepalive<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.or_time_out(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_flush(cx);
        self.or_time_out(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.io).poll_shutdown(cx);
        self.or_time_out(cx, polled)
    }
}
