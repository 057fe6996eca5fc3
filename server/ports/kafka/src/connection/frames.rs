//! Splits a byte stream into frames, each of which starts with its length.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_listener::ingest::{IngestBudget, MAX_UNRESERVED_BYTES, Reservation};
use kubemq_runtime::Clock;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::end::End;
use crate::shared::IDLE_TIMEOUT;

const LENGTH_BYTES: usize = 4;
/// The size of the buffer into which small frames and the starts of large ones are read.
const BUFFER_BYTES: usize = 8 * 1024;
/// How much a large frame's buffer grows when it is full.
const GROWTH_FACTOR: usize = 4;
/// The first bytes of a TLS handshake.
const TLS_RECORD: [u8; 2] = [0x16, 0x03];

/// A request, with the memory that it has reserved.
pub(super) struct RequestFrame {
    pub(super) bytes: Bytes,
    pub(super) memory: Reservation,
}

/// The reading half of a connection.
pub(super) struct Frames<R> {
    input: R,
    buffer: BytesMut,
    budget: IngestBudget,
    clock: Clock,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(super) fn new(input: R, budget: IngestBudget, clock: Clock) -> Self {
        Self { input, buffer: BytesMut::new(), budget, clock }
    }

    /// Reads the next frame. Memory is reserved as its bytes arrive.
    pub(super) async fn next(&mut self, max_bytes: usize) -> Result<RequestFrame, End> {
        while self.buffer.len() < LENGTH_BYTES {
            let clock = self.clock.clone();
            clock.timeout(IDLE_TIMEOUT, self.fill()).await.map_err(|_| End::Closed)??;
        }
        if self.buffer.starts_with(&TLS_RECORD) {
            return Err(End::UnexpectedTls);
        }
        let size = self.buffer.get_u32() as usize;
        if size > max_bytes {
            return Err(End::TooLarge { size, max_bytes });
        }
        let mut memory = self.budget.reservation();
        let start = self.buffer.split_to(size.min(self.buffer.len()));
        memory.add(start.len()).await;
        if start.len() == size {
            return Ok(RequestFrame { bytes: start.freeze(), memory });
        }
        let mut bytes = Vec::with_capacity(size.min(MAX_UNRESERVED_BYTES));
        bytes.extend_from_slice(&start);
        while bytes.len() < size {
            let missing = size - bytes.len();
            if bytes.len() == bytes.capacity() {
                bytes.reserve_exact(missing.min((GROWTH_FACTOR - 1) * bytes.len()));
            }
            let mut target = (&mut bytes).limit(missing);
            let reading = self.clock.timeout(IDLE_TIMEOUT, self.input.read_buf(&mut target));
            match memory.unless_stalled(reading).await.ok_or(End::Stalled)? {
                Ok(Ok(count)) if count > 0 => memory.add(count).await,
                _ => return Err(End::Closed),
            }
        }
        Ok(RequestFrame { bytes: bytes.into(), memory })
    }

    /// Completes when the client has closed the connection without sending another request. Cancel safe.
    pub(super) async fn closed(&mut self) {
        if !self.buffer.is_empty() || self.fill().await.is_ok() {
            std::future::pending().await
        }
    }

    /// Completes when the client has closed the connection, also behind a few unread requests. Cancel safe.
    pub(super) async fn abandoned(&mut self) {
        while self.buffer.len() < MAX_UNRESERVED_BYTES {
            if self.fill().await.is_err() {
                return;
            }
        }
        std::future::pending().await
    }

    async fn fill(&mut self) -> Result<(), End> {
        if self.buffer.capacity() - self.buffer.len() < BUFFER_BYTES / 2 {
            self.buffer.reserve(BUFFER_BYTES);
        }
        if self.input.read_buf(&mut self.buffer).await? == 0 { Err(End::Closed) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    fn framed(bytes: &[u8]) -> Vec<u8> {
        [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
    }

    #[tokio::test]
    async fn frames_are_found_however_the_stream_is_split() {
        let sent = [vec![1; 3], Vec::new(), vec![2; 300_000], vec![3; BUFFER_BYTES], vec![4; 1]];
        let stream = sent.iter().flat_map(|frame| framed(frame)).collect::<Vec<u8>>();
        for chunk_bytes in [7, 5000, stream.len()] {
            let (mut client, server) = tokio::io::duplex(chunk_bytes);
            let mut frames = Frames::new(server, IngestBudget::default(), Clock::real());
            let reading = async {
                for expected in &sent {
                    assert_eq!(frames.next(300_000).await.unwrap().bytes, expected);
                }
            };
            tokio::join!(client.write_all(&stream), reading).0.unwrap();
        }
    }

    #[tokio::test]
    async fn memory_follows_the_bytes_that_arrived_and_not_the_stated_length() {
        let budget = IngestBudget::default();
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let mut frames = Frames::new(server, budget.clone(), Clock::real());
        client.write_all(&framed(&vec![0; 1 << 20])[..100_004]).await.unwrap();
        let mut reading = Box::pin(frames.next(1 << 20));
        assert!((&mut reading).now_or_never().is_none());
        assert_eq!(budget.used(), 100_000);
        drop(reading);
        assert_eq!(budget.used(), 0);
    }
}
