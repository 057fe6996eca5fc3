//! The bytes that a client sends, as frames.

use bytes::BytesMut;
use tokio::io::{AsyncReadExt as _, ReadHalf};

use super::Transport;
use super::handshake::MAX_FRAME_BYTES;
use crate::exception::Exception;
use crate::protocol::{self, Frame, Method};

/// The space for one read, which grows while the client fills it.
const MIN_READ_BYTES: usize = 4 << 10;
const MAX_READ_BYTES: usize = 256 << 10;

/// Why a connection is read no further.
#[derive(Debug)]
pub(super) enum End {
    /// The client has sent `connection.close`.
    Closed,
    /// The client is gone.
    Lost,
    /// The broker closes the connection.
    Failed(Exception),
}

impl From<Exception> for End {
    fn from(error: Exception) -> Self {
        Self::Failed(error)
    }
}

/// The reading half of a connection.
pub(super) struct Input {
    socket: ReadHalf<Box<dyn Transport>>,
    buffer: BytesMut,
    read_bytes: usize,
}

impl Input {
    pub(super) fn new(socket: ReadHalf<Box<dyn Transport>>) -> Self {
        Self { socket, buffer: BytesMut::new(), read_bytes: MIN_READ_BYTES }
    }

    /// Reads more bytes. Cancel safe.
    pub(super) async fn fill(&mut self) -> Result<(), End> {
        if self.buffer.capacity() - self.buffer.len() < self.read_bytes / 2 {
            self.buffer.reserve(self.read_bytes);
        }

        let count = self.socket.read_buf(&mut self.buffer).await.map_err(|_| End::Lost)?;
        if count >= self.read_bytes / 2 {
            self.read_bytes = (2 * self.read_bytes).min(MAX_READ_BYTES);
        } else if count < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(MIN_READ_BYTES);
        }
        if count == 0 { Err(End::Lost) } else { Ok(()) }
    }

    /// Reads the protocol header, and returns whether it is ours.
    pub(super) async fn read_header(&mut self) -> Result<bool, End> {
        while self.buffer.len() < protocol::HEADER.len() {
            self.fill().await?;
        }

        Ok(self.buffer.split_to(protocol::HEADER.len())[..] == protocol::HEADER)
    }

    /// Returns the next frame that has arrived, with its channel and its size.
    pub(super) fn take(&mut self, max_frame_bytes: usize) -> Result<Option<(u16, Frame, usize)>, Exception> {
        let before = self.buffer.len();
        let frame = protocol::take_frame(&mut self.buffer, max_frame_bytes)?;

        Ok(frame.map(|(channel, frame)| (channel, frame, before - self.buffer.len())))
    }

    pub(super) async fn next(&mut self, max_frame_bytes: usize) -> Result<(u16, Frame), End> {
        loop {
            match self.take(max_frame_bytes)? {
                Some((channel, frame, _)) => return Ok((channel, frame)),
                None => self.fill().await?,
            }
        }
    }

    /// Reads until the client has answered a close. Closing a socket with unread bytes would reset it, and the client
    /// could miss the reason.
    pub(super) async fn wait_for_close_ok(&mut self) {
        loop {
            match self.next(MAX_FRAME_BYTES).await {
                Ok((0, Frame::Method(Method::ConnectionCloseOk(_) | Method::ConnectionClose(_)))) => return,
                Ok(_) => {}
                Err(_) => return self.discard_all().await,
            }
        }
    }

    /// Reads until the client is gone. Cancel safe.
    pub(super) async fn discard_all(&mut self) {
        loop {
            self.buffer.clear();
            if self.fill().await.is_err() {
                return;
            }
        }
    }
}
