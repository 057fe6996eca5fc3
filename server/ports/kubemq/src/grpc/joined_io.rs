//! Joins a connection's small reads and writes into fewer system calls.
//!
//! The HTTP/2 library reads 8 KiB at a time, and flushes after nearly every frame. Here a write only fills a buffer, which
//! acts as an extension of the socket's. Another member of the connection's group sends it, after the members that are
//! ready have run. There is no timer, so a lone response is not delayed. An idle connection holds no buffer.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf as _, BytesMut};
use kubemq_listener::http::SentBytes;
use kubemq_runtime::group::GroupHandle;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The max size of each direction's buffer.
pub const BUFFER_BYTES: usize = 128 * 1024;
/// From this size on, a copy costs more than the system call that it saves.
const MIN_DIRECT_BYTES: usize = 32 * 1024;
/// Output above this size gets a whole buffer at once, because growing it in steps would copy it repeatedly.
const MAX_GROWING_BYTES: usize = 8 * 1024;

/// Wraps a byte stream. Flushing it does nothing, because all output is sent without that.
pub(super) struct JoinedIo<T: AsyncWrite + Unpin> {
    shared: Arc<Mutex<Shared<T>>>,
    input: BytesMut,
    /// Whether the last read got all that it asked for, so that more is probably waiting.
    has_more_input: bool,
}

/// What the wrapper shares with its sender.
struct Shared<T> {
    /// `None` once the wrapper is dropped.
    io: Option<T>,
    output: BytesMut,
    sent: SentBytes,
    /// Why sending failed. Every later write fails too.
    error: Option<io::ErrorKind>,
    sender: Option<Waker>,
    /// Set while a write waits for the socket. A socket wakes only one writer, so the sender must leave it alone.
    is_write_blocked: bool,
}

impl<T: AsyncWrite + Unpin + Send + 'static> JoinedIo<T> {
    /// The input starts with `opening`, which was read from `io` earlier. What `io` accepts is added to `sent`.
    pub(super) fn new(io: T, opening: &[u8], sent: SentBytes, group: &GroupHandle) -> Self {
        let shared =
            Shared { io: Some(io), output: BytesMut::new(), sent, error: None, sender: None, is_write_blocked: false };
        let shared = Arc::new(Mutex::new(shared));

        let sender = Arc::clone(&shared);
        group.spawn("grpc-output", Box::pin(poll_fn(move |cx| sender.lock().poll_sender(cx))));
        Self { shared, input: BytesMut::from(opening), has_more_input: false }
    }
}

fn pinned<T: Unpin>(io: &mut Option<T>) -> io::Result<Pin<&mut T>> {
    io.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
}

impl<T: AsyncWrite + Unpin> Shared<T> {
    /// Sends the output whenever it is woken, until that fails or the wrapper is dropped.
    fn poll_sender(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        // The waker of a group's member never changes.
        self.sender.get_or_insert_with(|| cx.waker().clone());

        if !self.is_write_blocked
            && let Poll::Ready(Err(error)) = self.poll_send(cx)
        {
            self.error = Some(error.kind());
            return Poll::Ready(());
        }
        Poll::Pending
    }

    fn wake_sender(&self) {
        if let Some(sender) = &self.sender {
            sender.wake_by_ref();
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut io = pinned(&mut self.io)?;
        while !self.output.is_empty() {
            let written = ready!(io.as_mut().poll_write(cx, &self.output))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }

            self.output.advance(written);
            self.sent.add(written);
        }

        self.output = BytesMut::new();
        io.poll_flush(cx)
    }

    fn poll_write(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if let Some(error) = self.error {
            return Poll::Ready(Err(error.into()));
        }

        let bytes: usize = bufs.iter().map(|buf| buf.len()).sum();
        if bytes >= MIN_DIRECT_BYTES {
            ready!(self.poll_send(cx))?;
            let written = ready!(pinned(&mut self.io)?.poll_write_vectored(cx, bufs))?;
            self.sent.add(written);
            return Poll::Ready(Ok(written));
        }
        if self.output.len() + bytes > BUFFER_BYTES {
            ready!(self.poll_send(cx))?;
        }

        let used = self.output.len();
        if used + bytes > self.output.capacity() {
            self.output.reserve(if used + bytes > MAX_GROWING_BYTES { BUFFER_BYTES - used } else { bytes });
        }
        bufs.iter().for_each(|buf| self.output.extend_from_slice(buf));
        Poll::Ready(Ok(bytes))
    }
}

impl<T: AsyncWrite + Unpin> Drop for JoinedIo<T> {
    fn drop(&mut self) {
        // The library takes the output for sent, so pass on as much as the socket accepts.
        let mut shared = self.shared.lock();
        let sending = pin!(tokio::task::unconstrained(poll_fn(|cx| shared.poll_send(cx))));
        drop(sending.poll(&mut Context::from_waker(Waker::noop())));

        shared.io = None;
        shared.is_write_blocked = false;
        shared.wake_sender();
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for JoinedIo<T> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { shared, input, has_more_input } = &mut *self;
        if input.is_empty() {
            let mut shared = shared.lock();
            let mut io = pinned(&mut shared.io)?;
            if !std::mem::take(has_more_input) || buf.remaining() >= MIN_DIRECT_BYTES {
                ready!(io.poll_read(cx, buf))?;
                *has_more_input = buf.remaining() == 0;
                return Poll::Ready(Ok(()));
            }

            let mut read = BytesMut::with_capacity(BUFFER_BYTES);
            *has_more_input = ready!(pin!(io.read_buf(&mut read)).poll(cx))? == BUFFER_BYTES;
            *input = read;
        }

        let bytes = input.len().min(buf.remaining());
        buf.put_slice(&input[..bytes]);
        input.advance(bytes);
        if input.is_empty() {
            *input = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for JoinedIo<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.shared.lock();
        let written = shared.poll_write(cx, bufs);
        shared.is_write_blocked = written.is_pending();

        // A direct write needs the sender too, because TLS may keep a part of it until the next flush.
        shared.wake_sender();
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.shared.lock();
        shared.is_write_blocked = true;

        ready!(shared.poll_send(cx))?;
        pinned(&mut shared.io)?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use kubemq_runtime::group::Group;
    use kubemq_runtime::{Clock, Random};
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn writes_are_sent_together_as_soon_as_the_group_runs() {
        let (io, mut client) = duplex(64);
        let mut group = Group::new(Clock::real());
        let mut joined = JoinedIo::new(io, b"", SentBytes::default(), group.handle());
        let mut read = || client.read(&mut [0; 64]).now_or_never().map(Result::unwrap);

        for _ in 0..3 {
            joined.write_all(b"ab").await.unwrap();
            joined.flush().await.unwrap();
        }
        assert_eq!(read(), None);
        assert_eq!((&mut group).now_or_never(), None);
        assert_eq!(read(), Some(6));

        joined.write_all(b"last").await.unwrap();
        drop(joined);
        assert_eq!([read(), read()], [Some(4), Some(0)]);
        assert_eq!(group.now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn the_opening_is_read_before_later_input() {
        let (io, mut client) = duplex(64);
        let group = Group::new(Clock::real());
        let mut joined = JoinedIo::new(io, b"first ", SentBytes::default(), group.handle());
        client.write_all(b"second").await.unwrap();
        drop(client);

        let mut read = Vec::new();
        joined.read_to_end(&mut read).await.unwrap();
        assert_eq!(read, b"first second");
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_blocks_writes_and_one_that_left_fails_them() {
        let (io, client) = duplex(1);
        let group = Group::new(Clock::real());
        let mut joined = JoinedIo::new(io, b"", SentBytes::default(), group.handle());

        let accepted = (0..1000).map_while(|_| joined.write(&[0; 1024]).now_or_never()).count();
        assert_eq!(accepted, BUFFER_BYTES / 1024);

        drop(client);
        assert!(joined.write(&[0; 1024]).await.is_err());
        group.await;
        assert!(joined.write(b"").await.is_err());
    }

    #[tokio::test]
    async fn bytes_arrive_in_order_whatever_their_sizes() {
        const SIZES: [usize; 5] = [100, 9000, MIN_DIRECT_BYTES - 1, MIN_DIRECT_BYTES, BUFFER_BYTES + 1];

        let mut sent = vec![0; 4 * BUFFER_BYTES];
        Random::from_seed(0).fill(&mut sent);

        for seed in 0..40 {
            let random = Random::from_seed(seed);
            let size = move || SIZES[random.below(5) as usize];
            let (near, far) = duplex(size());
            let group = Group::new(Clock::real());
            let mut writer = JoinedIo::new(near, b"", SentBytes::default(), group.handle());
            let mut reader = JoinedIo::new(far, b"", SentBytes::default(), group.handle());

            let write = async {
                let mut rest = &sent[..];
                while !rest.is_empty() {
                    rest = &rest[writer.write(&rest[..size().min(rest.len())]).await.unwrap()..];
                }
                std::future::pending::<()>().await;
            };
            let read = async {
                let mut rest = &sent[..];
                while !rest.is_empty() {
                    let mut piece = vec![0; size()];
                    let bytes = reader.read(&mut piece).await.unwrap();
                    rest = rest.strip_prefix(&piece[..bytes]).expect("the next bytes");
                }
            };
            tokio::select! {
                biased;
                () = write => unreachable!(),
                () = group => unreachable!(),
                () = read => {}
            }
        }
    }
}
