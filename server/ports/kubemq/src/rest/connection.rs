//! The byte stream of a REST connection. It stays in use if the connection is upgraded to a WebSocket.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kubemq_gateway::sockets::OpenSocket;
use kubemq_listener::http::HttpStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::flushes::FlushCounter;

/// Counts its flushes, and fails once the node has disconnected its client.
pub(super) struct RestConnection {
    pub(super) io: HttpStream,
    pub(super) socket: OpenSocket,
    pub(super) flushes: FlushCounter,
}

impl RestConnection {
    fn connected(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut HttpStream>> {
        self.socket.check_connected(cx)?;
        Ok(Pin::new(&mut self.io))
    }
}

impl AsyncRead for RestConnection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.connected(cx)?.poll_read(cx, buf)
    }
}

impl AsyncWrite for RestConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.connected(cx)?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.connected(cx)?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.connected(cx)?.poll_flush(cx))?;
        self.flushes.add();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connected(cx)?.poll_shutdown(cx)
    }
}
