//! Puts [`repair`] between the socket and the client library.

use std::io::{self, IoSlice, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use async_rs::traits::Reactor;
use async_rs::util::RuntimeParts;
use async_rs::{Runtime, Tokio};
use futures_io::{AsyncRead, AsyncWrite};
use futures_util::Stream;

use super::repair::{self, FRAME_HEADER_BYTES};

/// How many bytes are read from the socket at once.
const READ_BYTES: usize = 64 << 10;

/// Anything longer is not a frame that a server sends. RabbitMQ's default limit is 128 KiB.
const MAX_FRAME_BYTES: usize = 128 << 20;

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// A connection whose incoming frames are repaired.
pub(super) struct RepairedStream {
    socket: Box<dyn Socket>,
    chunk: Box<[u8]>,
    /// The start of a frame that has not arrived completely.
    partial: Vec<u8>,
    /// Repaired frames, of which the first `consumed` bytes were already returned.
    output: Vec<u8>,
    consumed: usize,
}

impl RepairedStream {
    pub(super) fn new(socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        let chunk = vec![0; READ_BYTES].into();
        Self { socket: Box::new(socket), chunk, partial: Vec::new(), output: Vec::new(), consumed: 0 }
    }

    /// Moves the complete frames from `partial` to `output`.
    fn repair_frames(&mut self) -> io::Result<()> {
        let mut start = 0;
        while let Some(&[_, _, _, a, b, c, d]) = self.partial[start..].first_chunk::<FRAME_HEADER_BYTES>() {
            let payload = u32::from_be_bytes([a, b, c, d]) as usize;
            if payload > MAX_FRAME_BYTES {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "the server does not speak AMQP 0-9-1"));
            }
            let end = start + FRAME_HEADER_BYTES + payload + 1;
            let Some(frame) = self.partial.get_mut(start..end) else { break };
            repair::frame(frame, &mut self.output);
            start = end;
        }
        self.partial.drain(..start);
        Ok(())
    }
}

impl AsyncRead for RepairedStream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        while this.consumed == this.output.len() {
            this.output.clear();
            this.consumed = 0;
            let length = ready!(Pin::new(&mut this.socket).poll_read(context, &mut this.chunk))?;
            if length == 0 {
                return Poll::Ready(Ok(0));
            }
            this.partial.extend_from_slice(&this.chunk[..length]);
            this.repair_frames()?;
        }
        let length = buffer.len().min(this.output.len() - this.consumed);
        buffer[..length].copy_from_slice(&this.output[this.consumed..][..length]);
        this.consumed += length;
        Poll::Ready(Ok(length))
    }
}

impl AsyncWrite for RepairedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, slices)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_close(context)
    }
}

/// Tokio's reactor with [`RepairedStream`] as its socket type. The library takes that type from its reactor.
#[derive(Clone, Debug)]
pub(super) struct RepairingReactor(Tokio);

/// Returns the runtime on which the library runs a connection.
pub(super) fn runtime() -> Runtime<RuntimeParts<Tokio, RepairingReactor>> {
    Runtime::new(RuntimeParts::new(Tokio::current(), RepairingReactor(Tokio::current())))
}

impl Reactor for RepairingReactor {
    type TcpStream = RepairedStream;
    type Sleep = <Tokio as Reactor>::Sleep;

    fn register<H: Read + Write + AsFd + AsRawFd + Send + 'static>(
        &self,
        socket: H,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static> {
        self.0.register(socket)
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        self.0.sleep(duration)
    }

    fn interval(&self, period: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(period)
    }

    fn tcp_connect_addr(
        &self,
        address: SocketAddr,
    ) -> impl Future<Output = io::Result<RepairedStream>> + Send + 'static {
        let connecting = self.0.tcp_connect_addr(address);
        async move { connecting.await.map(RepairedStream::new) }
    }
}
