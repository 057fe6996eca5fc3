//! Reads a WebSocket's frames within the [ingest budget](kubemq_listener::ingest).
//!
//! The WebSocket library allocates each frame from its declared length, and keeps its largest buffer for the lifetime
//! of the connection. This adapter sits between it and the connection. It splits large frames into small fragments, and
//! reserves memory for each before it passes it on.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use kubemq_listener::ingest::Reservation;
use tokio::io::{AsyncBufRead as _, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

/// The max size of a fragment. It is a multiple of four, so every fragment can keep its frame's mask.
pub(super) const FRAGMENT_BYTES: usize = 32 * 1024;
const MAX_HEADER_BYTES: usize = 14;

/// A WebSocket connection whose incoming frames are small. One read never goes past the end of a frame.
pub(super) struct Fragmenting<T> {
    io: BufReader<T>,
    max_message_bytes: u64,
    /// The declared size of the current message, up to the end of its current frame.
    message_bytes: u64,
    /// The memory of the current message.
    pub(super) memory: Reservation,
    /// The bytes of the client's next header that have arrived.
    header_in: Vec<u8>,
    /// The header for the rest of the client's current frame, and the length of that rest.
    frame: Option<(FrameHeader, u64)>,
    /// The header and the length of the current fragment, as far as they have not been passed on.
    header_out: Vec<u8>,
    fragment_left: usize,
}

impl<T: AsyncRead + Unpin> Fragmenting<T> {
    pub(super) fn new(io: T, max_message_bytes: usize, memory: Reservation) -> Self {
        Self {
            io: BufReader::new(io),
            max_message_bytes: max_message_bytes as u64,
            message_bytes: 0,
            memory,
            header_in: Vec::new(),
            frame: None,
            header_out: Vec::new(),
            fragment_left: 0,
        }
    }

    /// Returns whether reading failed because the client began a message that exceeds the limit.
    pub(super) fn is_too_large(&self) -> bool {
        self.message_bytes > self.max_message_bytes
    }

    /// Waits until input is buffered, and returns whether there is any.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        match Pin::new(&mut self.io).poll_fill_buf(cx) {
            Poll::Ready(input) => Poll::Ready(input.map(|input| !input.is_empty())),
            Poll::Pending => self.memory.poll_stalled(cx).map(|()| Err(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Moves buffered input into the client's next header, and starts its frame once it is complete.
    fn read_header(&mut self) -> io::Result<()> {
        let before = self.header_in.len();
        let input = self.io.buffer();
        self.header_in.extend_from_slice(&input[..input.len().min(MAX_HEADER_BYTES - before)]);
        let mut cursor = Cursor::new(&self.header_in);
        let Some((header, length)) = FrameHeader::parse(&mut cursor).map_err(io::Error::other)? else {
            Pin::new(&mut self.io).consume(self.header_in.len() - before);
            return Ok(());
        };
        let header_bytes = usize::try_from(cursor.position()).map_err(io::Error::other)?;
        Pin::new(&mut self.io).consume(header_bytes - before);
        self.header_in.clear();
        match header.opcode {
            OpCode::Data(Data::Continue) => self.message_bytes = self.message_bytes.saturating_add(length),
            OpCode::Data(_) => self.message_bytes = length,
            // The library rejects a control frame that is split.
            OpCode::Control(_) => {}
        }
        self.frame = Some((header, length));
        if self.is_too_large() { Err(io::ErrorKind::InvalidData.into()) } else { Ok(()) }
    }

    /// Starts the next fragment of the current frame, once there is memory for it.
    fn poll_fragment(&mut self, cx: &mut Context<'_>, header: FrameHeader, left: u64) -> Poll<io::Result<()>> {
        let length = usize::try_from(left).map_or(FRAGMENT_BYTES, |left| left.min(FRAGMENT_BYTES));
        if matches!(header.opcode, OpCode::Data(_)) {
            ready!(self.memory.poll_add(cx, length));
        }
        let left = left - length as u64;
        let fragment = FrameHeader { is_final: header.is_final && left == 0, ..header };
        fragment.format(length as u64, &mut self.header_out).map_err(io::Error::other)?;
        self.fragment_left = length;
        self.frame = (left > 0).then_some((FrameHeader { opcode: OpCode::Data(Data::Continue), ..header }, left));
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Fragmenting<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.header_out.is_empty() && this.fragment_left == 0 {
            match this.frame.clone() {
                Some((header, left)) => ready!(this.poll_fragment(cx, header, left))?,
                None if ready!(this.poll_input(cx))? => this.read_header()?,
                None => return Poll::Ready(Ok(())),
            }
        }
        if this.header_out.is_empty() {
            ready!(this.poll_input(cx))?;
        }
        let length = this.header_out.len().min(buf.remaining());
        buf.put_slice(this.header_out.drain(..length).as_slice());
        let input = this.io.buffer();
        let length = input.len().min(this.fragment_left).min(buf.remaining());
        buf.put_slice(&input[..length]);
        this.fragment_left -= length;
        Pin::new(&mut this.io).consume(length);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Fragmenting<T> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{SinkExt as _, StreamExt as _};
    use kubemq_listener::ingest::{IngestBudget, MAX_UNRESERVED_BYTES};
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

    use super::*;

    #[tokio::test]
    async fn messages_arrive_unchanged_in_small_frames_with_their_memory() {
        const LIMIT: usize = 4 * FRAGMENT_BYTES + 3;
        let text = |length: usize| Message::text("é123456".repeat(length / 8) + &"x".repeat(length % 8));
        let sent = [text(0), text(125), Message::Ping("p".into()), text(FRAGMENT_BYTES), text(LIMIT), text(126)];
        // A pipe of five bytes splits the headers too.
        for pipe_bytes in [5, 1 << 20] {
            let budget = IngestBudget::default();
            let (client, server) = tokio::io::duplex(pipe_bytes);
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            let config = WebSocketConfig::default().max_frame_size(Some(FRAGMENT_BYTES)).read_buffer_size(1024);
            let server = Fragmenting::new(server, LIMIT, budget.reservation());
            let mut server = WebSocketStream::from_raw_socket(server, Role::Server, Some(config)).await;
            let sending = async {
                for message in sent.iter().cloned().chain([text(LIMIT + 1)]) {
                    client.send(message).await.ok();
                }
            };
            let sent = &sent;
            let budget = &budget;
            let receiving = async move {
                for message in sent {
                    assert_eq!(&server.next().await.unwrap().unwrap(), message);
                    let _memory = server.get_mut().memory.take();
                    assert_eq!(budget.used(), if message.len() > MAX_UNRESERVED_BYTES { LIMIT } else { 0 });
                }
                assert!(server.next().await.unwrap().is_err() && server.get_ref().is_too_large());
            };
            tokio::join!(sending, receiving);
        }
    }
}
