//! Pings a silent client, and ends its connection if it stays silent.
//!
//! The HTTP/2 library's own keepalive allows no exceptions. But a worker whose job blocks its event loop acknowledges no
//! pings, and must keep that job for its `processingTimeout`. If its machine dies meanwhile, TCP keepalive or
//! [`dead_clients`](super::dead_clients) detects that.

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_replica::connection::Connection;
use kubemq_runtime::{Clock, Instant};

/// The timer of one connection. It requests pings from the [`Connection`], and the byte stream writes them.
pub(super) struct Keepalive {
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

impl Keepalive {
    /// Pings the client after a silence of `interval`, and gives it `timeout` to respond.
    pub(super) fn new(connection: Connection, clock: Clock, interval: Duration, timeout: Duration) -> Self {
        let last_read_at = clock.now();
        let next_check = Some(clock.sleep(interval));
        Self { connection, clock, interval, timeout, last_read_at, deadline: None, next_check }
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

    /// Notes that the client is not silent.
    pub(super) fn record_read(&mut self) {
        self.last_read_at = self.clock.now();
        self.deadline = None;
    }

    /// Requests the pings that are due. Once the client has timed out, marks its connection as lost and returns the error.
    pub(super) fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        while let Some(next_check) = &mut self.next_check {
            ready!(next_check.poll_unpin(cx));
            self.next_check = self.check().map(|at| self.clock.sleep_until(at));
        }

        self.connection.mark_lost();
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, "the client did not acknowledge a keepalive ping"))
    }
}
