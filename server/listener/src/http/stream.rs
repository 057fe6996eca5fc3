//! The byte stream of an HTTP connection that is not gRPC.
//!
//! Closing a socket with unread input resets the connection, and a client that is still sending then never reads the
//! response that rejected its request. So after such a response, the input is discarded until the client closes too.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_runtime::{Clock, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::closing::SentBytes;
use crate::Stream;

/// How long the rest of a rejected request is discarded, in total and without new input.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection whose first bytes have been read already, and are read again.
pub struct HttpStream {
    stream: Stream,
    opening: Bytes,
    sent: SentBytes,
    /// Whether the client may still be sending when the connection is shut down.
    lingers: Arc<AtomicBool>,
    clock: Clock,
    /// Set once the output is shut down.
    linger_until: Option<Instant>,
    linger_timer: Option<BoxFuture<'static, ()>>,
}

impl HttpStream {
    pub(super) fn new(stream: Stream, opening: Bytes, sent: SentBytes, lingers: Arc<AtomicBool>, clock: Clock) -> Self {
        Self { stream, opening, sent, lingers, clock, linger_until: None, linger_timer: None }
    }

    /// Discards the input until it ends, pauses or has gone on for too long.
    fn poll_linger(&mut self, cx: &mut Context<'_>, until: Instant) -> Poll<()> {
        let mut discarded = [0; 16 * 1024];
        while self.clock.now() < until {
            let mut discarded = ReadBuf::new(&mut discarded);
            match Pin::new(&mut self.stream).poll_read(cx, &mut discarded) {
                Poll::Ready(Ok(())) if !discarded.filled().is_empty() => self.linger_timer = None,
                Poll::Ready(_) => break,
                Poll::Pending => {
                    let timer = self.linger_timer.get_or_insert_with(|| self.clock.sleep(LINGER_IDLE_TIMEOUT));
                    return timer.as_mut().poll(cx);
                }
            }
        }
        Poll::Ready(())
    }
}

impl AsyncRead for HttpStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.opening.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buf);
        }
        let length = self.opening.len().min(buf.remaining());
        buf.put_slice(&self.opening.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HttpStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.sent.add(written);
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?;
        self.sent.add(written);
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.linger_until.is_none() {
            ready!(Pin::new(&mut self.stream).poll_shutdown(cx))?;
            self.linger_until = self.lingers.load(Ordering::Relaxed).then(|| self.clock.now() + LINGER_TIMEOUT);
        }
        match self.linger_until {
            Some(until) => self.poll_linger(cx, until).map(Ok),
            None => Poll::Ready(Ok(())),
        }
    }
}
