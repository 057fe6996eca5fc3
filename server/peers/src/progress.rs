//! Counts the bytes that move over a connection, so that a stream can tell its reader that it is slow and not stalled.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{StreamExt as _, stream};
use kubemq_raft::network::{PROGRESS_BYTES, PeerFrame, Replies};
use kubemq_runtime::sync::Notify;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that reports its progress.
pub(super) struct Metered<S> {
    stream: S,
    /// The bytes that were read or written since the last report.
    bytes: usize,
    progress: Progress,
}

/// The reports of one connection.
#[derive(Clone, Default)]
pub(super) struct Progress(Arc<Notify>);

impl<S> Metered<S> {
    pub(super) fn new(stream: S, progress: Progress) -> Self {
        Self { stream, bytes: 0, progress }
    }

    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= PROGRESS_BYTES {
            self.bytes = 0;
            self.progress.0.notify_one();
        }
    }
}

impl Progress {
    /// Inserts a [`PeerFrame::progress`] into `frames` for each report that comes while the next frame is not ready.
    pub(super) fn insert_into(self, frames: Replies) -> Replies {
        let merged = stream::unfold((frames, self), |(mut frames, progress)| async move {
            let next = tokio::select! {
                biased;
                frame = frames.next() => frame?,
                () = progress.0.notified() => Ok(PeerFrame::progress()),
            };
            Some((next, (frames, progress)))
        });
        merged.boxed()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.count(buffer.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn bytes_in_either_direction_are_progress_and_silence_is_not() {
        let (near, mut far) = tokio::io::duplex(2 * PROGRESS_BYTES);
        let progress = Progress::default();
        let mut near = Metered::new(near, progress.clone());
        let mut frames = progress.insert_into(stream::pending().boxed());
        let mut has_progress = || frames.next().now_or_never() == Some(Some(Ok(PeerFrame::progress())));
        let mut bytes = vec![0; PROGRESS_BYTES];
        assert!(!has_progress());
        near.write_all(&bytes).await.unwrap();
        assert!(has_progress() && !has_progress());
        far.write_all(&bytes).await.unwrap();
        near.read_exact(&mut bytes).await.unwrap();
        assert!(has_progress() && !has_progress());
    }
}
