//! The frames that wait to be written to a client. Whatever has gathered leaves with one system call.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use kubemq_runtime::sync::{Notify, watch};
use parking_lot::Mutex;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};

use crate::protocol::{self, Method};
use crate::publishing::Publication;

/// Requests that have a response wait while the client has this much to read.
const MAX_UNREAD_BYTES: u64 = 32 << 20;
/// A buffer that has grown beyond this is freed once it is written.
const MAX_KEPT_BUFFER_BYTES: usize = 512 << 10;

/// The sending half of a connection. A position is the number of bytes since its start.
pub(crate) struct Output {
    pending: Mutex<Frames>,
    has_frames: Notify,
    /// The position up to which the socket has taken the frames.
    position: AtomicU64,
    /// Notified when that position advances, and when the socket breaks.
    progressed: Notify,
    is_broken: watch::Sender<bool>,
}

/// Frames that are not being written yet.
pub(crate) struct Frames {
    buffer: BytesMut,
    /// The position of the buffer's start.
    start: u64,
    max_frame_bytes: usize,
    /// Whether further frames are discarded.
    is_closed: bool,
}

impl Frames {
    pub(crate) fn method(&mut self, channel: u16, method: impl Into<Method>) {
        protocol::put_method(&mut self.buffer, channel, &method.into());
    }

    /// Adds a method, and the message that follows it.
    pub(crate) fn message(&mut self, channel: u16, method: impl Into<Method>, message: &Publication) {
        self.method(channel, method);

        let Publication { envelope, body } = message;
        protocol::put_content(&mut self.buffer, channel, &envelope.properties, body, self.max_frame_bytes);
    }

    pub(crate) fn heartbeat(&mut self) {
        protocol::put_heartbeat(&mut self.buffer);
    }

    fn end(&self) -> u64 {
        self.start + self.buffer.len() as u64
    }
}

impl Output {
    pub(crate) fn new(max_frame_bytes: usize) -> Self {
        let frames = Frames { buffer: BytesMut::new(), start: 0, max_frame_bytes, is_closed: false };

        Self {
            pending: Mutex::new(frames),
            has_frames: Notify::new(),
            position: AtomicU64::new(0),
            progressed: Notify::new(),
            is_broken: watch::channel(false).0,
        }
    }

    /// Adds frames, and returns the position after them. After a close, that is one which is never written.
    pub(crate) fn add(&self, add: impl FnOnce(&mut Frames)) -> u64 {
        let mut frames = self.pending.lock();
        if frames.is_closed {
            return u64::MAX;
        }

        add(&mut frames);
        self.has_frames.notify_one();
        frames.end()
    }

    pub(crate) fn send(&self, channel: u16, method: impl Into<Method>) {
        self.add(|frames| frames.method(channel, method));
    }

    /// Adds the connection's last method, and returns the position after it.
    pub(crate) fn close(&self, method: impl Into<Method>) -> u64 {
        self.add(|frames| {
            frames.method(0, method);
            frames.is_closed = true;
        })
    }

    /// Gives up on a client that is gone.
    pub(crate) fn abort(&self) {
        self.pending.lock().is_closed = true;
        self.is_broken.send(true);
        self.progressed.notify_waiters();
    }

    /// Returns the position after the last frame.
    pub(crate) fn end(&self) -> u64 {
        self.pending.lock().end()
    }

    /// Returns how much the socket has taken.
    pub(crate) fn position(&self) -> u64 {
        self.position.load(Ordering::Relaxed)
    }

    /// Waits until everything before a position is written. Returns false if that will not happen. Cancel safe.
    pub(crate) async fn written(&self, position: u64) -> bool {
        while self.position() < position && !*self.is_broken.borrow() {
            self.progressed.notified().await;
        }

        self.position() >= position
    }

    /// Completes when nothing more can be written. Cancel safe.
    pub(crate) async fn broken(&self) {
        self.is_broken.subscribe().wait_for(|is_broken| *is_broken).await.ok();
    }

    /// Waits while the client has too much to read. Cancel safe.
    pub(crate) async fn wait_for_room(&self) {
        let needed = self.end().saturating_sub(MAX_UNREAD_BYTES);
        if self.position() < needed {
            self.written(needed).await;
        }
    }

    /// Writes frames until the last one, or an error.
    pub(crate) async fn write_to(&self, mut socket: impl AsyncWrite + Unpin) {
        if self.write_all(&mut socket).await.is_ok() {
            socket.flush().await.ok();
        }
        self.abort();

        // Clients take the end of the stream for an error until they have answered the close.
        std::future::pending().await
    }

    async fn write_all(&self, socket: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let mut buffer = BytesMut::new();
        loop {
            self.has_frames.notified().await;
            let is_last = {
                let mut frames = self.pending.lock();
                frames.start = frames.end();
                std::mem::swap(&mut frames.buffer, &mut buffer);
                frames.is_closed
            };

            let mut rest = &buffer[..];
            while !rest.is_empty() {
                let count = socket.write(rest).await?;
                if count == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                socket.flush().await?;

                rest = &rest[count..];
                self.position.fetch_add(count as u64, Ordering::Relaxed);
                self.progressed.notify_waiters();
            }

            if is_last {
                return Ok(());
            }
            if buffer.capacity() > MAX_KEPT_BUFFER_BYTES {
                buffer = BytesMut::new();
            }
            buffer.clear();
        }
    }
}
