//! A byte stream that fails once the node has disconnected its client.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use kubemq_gateway::sockets::OpenSocket;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::auth::ConnectionInfo;

/// Wraps the byte stream of a connection. Failing there ends any protocol on top, and a client that does not read.
pub struct Disconnectable<T> {
    io: T,
    socket: OpenSocket,
}

impl<T: Unpin> Disconnectable<T> {
    /// Wraps a new connection, and adds its socket to what its calls know.
    pub fn new(io: T, info: &mut ConnectionInfo) -> Self {
        let socket = OpenSocket::default();
        info.socket = Some(socket.socket());

        Self { io, socket }
    }

    fn connected(&mut self, cx: &Context<'_>) -> io::Result<Pin<&mut T>> {
        if self.socket.poll_disconnected(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        Ok(Pin::new(&mut self.io))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Disconnectable<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.connected(cx)?.poll_read(cx, buf)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Disconnectable<T> {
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
        self.connected(cx)?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.connected(cx)?.poll_shutdown(cx)
    }
}
