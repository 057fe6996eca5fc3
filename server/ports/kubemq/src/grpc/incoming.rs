//! Reads the messages of a call's request body.
//!
//! Tonic would allocate each message from its declared length, decompress it without a budget, decode any number of
//! elements, and keep its largest buffer for the lifetime of a stream. So messages are assembled here, within the
//! node's [ingest budget](kubemq_listener::ingest).

use std::io::Read as _;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use flate2::bufread::GzDecoder;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use kubemq_gateway::Error;
use kubemq_listener::ingest::{IngestBudget, MAX_UNRESERVED_BYTES, Reservation};
use kubemq_proto::framed::PREFIX_BYTES;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::sync::{OwnedSemaphorePermit, Semaphore};
use kubemq_runtime::{Clock, Instant};
use tonic::body::Body;
use tonic::{Code, Status};

use super::elements::{MAX_UNSCANNED_BYTES, RepeatedFields, protobuf_memory};

/// How long a client may pause within a message, or before the message of a unary call.
pub const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of a message is decompressed at a time.
const DECOMPRESS_BYTES: usize = 64 * 1024;

/// Makes the large messages of one connection take turns, by their declared lengths.
///
/// Otherwise a client with many concurrent uploads would fill the budget with partial messages. Their unread bytes
/// would use up the connection's flow-control window, and none could finish. A false length delays only its sender.
#[derive(Clone)]
pub(super) struct UploadTurns {
    kibibytes: Arc<Semaphore>,
    total: u32,
}

impl UploadTurns {
    pub(super) fn new(budget: &IngestBudget) -> Self {
        let total = u32::try_from(budget.total().div_ceil(1024)).unwrap_or(u32::MAX);
        Self { kibibytes: Arc::new(Semaphore::new(total as usize)), total }
    }

    async fn wait(self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let kibibytes = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        self.kibibytes.acquire_many_owned(kibibytes.min(self.total)).await.ok()
    }
}

/// What a call may send.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) max_message_bytes: usize,
    pub(super) fields: RepeatedFields,
    /// Whether the client may pause between messages.
    pub(super) is_stream: bool,
    /// Whether the client announced compression.
    pub(super) is_gzip: bool,
}

/// Reads the messages of one call.
pub(super) struct MessageReader {
    pub(super) body: Body,
    /// The bytes that have arrived and are not part of a message yet.
    pub(super) chunk: Bytes,
    pub(super) rules: Rules,
    /// The memory of the message that is arriving.
    pub(super) reservation: Reservation,
    /// The memory of the previous message. Unless the call keeps it, it is released when the next one is read.
    pub(super) previous: Option<Reservation>,
    pub(super) keeps_memory: bool,
    pub(super) turns: UploadTurns,
    pub(super) clock: Clock,
    /// When the caller's credentials expire. Reading fails from then on.
    pub(super) expires_at: Option<Instant>,
}

impl MessageReader {
    /// Returns the message of a call that has only one, once the client has ended its request.
    pub(super) async fn only_message<T: prost::Message + Default>(&mut self) -> Result<T, Status> {
        let Some(expires_at) = self.expires_at else { return self.read_to_end().await };

        let clock = self.clock.clone();
        match clock.timeout_at(expires_at, self.read_to_end()).await {
            Ok(message) if clock.now() < expires_at => message,
            _ => Err(Rejection::from(Error::CredentialsExpired).into()),
        }
    }

    /// Returns the first message, and discards any others.
    async fn read_to_end<T: prost::Message + Default>(&mut self) -> Result<T, Status> {
        let mut first = None;
        while let Some(message) = end_if_canceled(self.next().await)? {
            first.get_or_insert(T::decode(message).map_err(malformed)?);
        }

        // Even an empty slice may keep the connection's buffer alive.
        self.chunk = Bytes::new();
        first.ok_or_else(|| Status::internal("Missing request message."))
    }

    /// Returns a request body from which one of tonic's services decodes the messages.
    pub(super) fn into_body(self) -> Body {
        let frames = self.messages().map_ok(|message| {
            let length = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
            let prefix = Bytes::from([&[0][..], &length].concat());
            stream::iter([prefix, message].map(|bytes| Ok::<_, Status>(Frame::data(bytes))))
        });
        Body::new(StreamBody::new(frames.try_flatten()))
    }

    /// Returns the complete, uncompressed messages.
    pub(super) fn messages(self) -> Requests<Bytes> {
        let clock = self.clock.clone();
        let expires_at = self.expires_at;
        let reads = stream::try_unfold(Box::new(self), async |mut reader| {
            let message = end_if_canceled(reader.next().await)?;
            Ok::<_, Status>(message.map(|message| ((message, reader.take_small_messages()), reader)))
        });

        let mut reads = reads.boxed();
        // One read also yields the small messages that arrived with it. They come before the next read.
        let mut following = SmallMessages::default();
        let mut messages = stream::poll_fn(move |cx| match following.next() {
            Some(message) => Poll::Ready(Some(Ok(message))),
            None => reads.poll_next_unpin(cx).map_ok(|(message, small)| {
                following = small;
                message
            }),
        });

        let Some(expires_at) = expires_at else { return messages.boxed() };
        let mut timer = None;
        let mut has_expired = false;
        Box::pin(stream::poll_fn(move |cx| {
            if has_expired {
                return Poll::Ready(None);
            }
            if clock.now() < expires_at {
                let next = messages.poll_next_unpin(cx);
                // The timer is created only once the stream has to wait.
                let start = || clock.sleep_until(expires_at);
                if next.is_ready() || timer.get_or_insert_with(start).as_mut().poll(cx).is_pending() {
                    return next;
                }
            }

            has_expired = true;
            Poll::Ready(Some(Err(Rejection::from(Error::CredentialsExpired).into())))
        }))
    }

    /// Takes the small messages that arrived together with the previous one, so that each costs no call of `next`.
    fn take_small_messages(&mut self) -> SmallMessages {
        // Only `next` releases the memory of the previous message.
        if self.chunk.is_empty() || self.previous.is_some() {
            return SmallMessages::default();
        }
        SmallMessages::split_from(&mut self.chunk, self.rules.max_message_bytes)
    }

    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.keeps_memory {
            self.previous = None;
        }
        if self.chunk.is_empty() && !self.fill(self.rules.is_stream).await? {
            return Ok(None);
        }

        let mut prefix = [0; PREFIX_BYTES];
        prefix.copy_from_slice(&self.read(PREFIX_BYTES).await?);
        let [flag, length @ ..] = prefix;
        let length = u32::from_be_bytes(length) as usize;

        let limit = self.rules.max_message_bytes;
        if flag > 1 || (flag == 1 && !self.rules.is_gzip) {
            return Err(Status::internal(format!("protocol error: the compression flag {flag} is not expected")));
        }
        if length > limit {
            let text =
                format!("Error, decoded message length too large: found {length} bytes, the limit is: {limit} bytes");
            return Err(Status::out_of_range(text));
        }

        let mut message = self.read(length).await?;
        if flag == 1 {
            message = Box::pin(self.decompress(&message)).await?;
        }

        // Decoded, many small elements take far more memory than their bytes on the wire.
        let elements = protobuf_memory(&message, self.rules.fields);
        self.reservation.add(elements.map_err(|error| Status::out_of_range(error.to_string()))?).await;
        if !self.reservation.is_empty() {
            self.previous = Some(self.reservation.take());
        }
        Ok(Some(message))
    }

    /// Reads exactly this many bytes. Bytes that have all arrived already are not copied and reserve nothing: the
    /// connection's flow-control window bounds them.
    async fn read(&mut self, length: usize) -> Result<Bytes, Status> {
        if self.chunk.len() >= length { Ok(self.chunk.split_to(length)) } else { Box::pin(self.assemble(length)).await }
    }

    async fn assemble(&mut self, length: usize) -> Result<Bytes, Status> {
        let _turn = if length > MAX_UNRESERVED_BYTES { self.turns.clone().wait(length).await } else { None };
        let mut buffer = Vec::new();
        while buffer.len() < length {
            if self.chunk.is_empty() && !self.fill(false).await? {
                return Err(Status::internal("Unexpected EOF decoding stream."));
            }
            let piece = self.chunk.split_to(self.chunk.len().min(length - buffer.len()));
            self.reservation.append(&mut buffer, &piece, length).await;
            // Growing in steps fragments the heap. Only one request at a time is trusted with its declared length.
            if buffer.capacity() < length && self.reservation.has_overdraft() {
                buffer.reserve_exact(length - buffer.len());
            }
        }
        Ok(buffer.into())
    }

    /// Waits for more bytes. Returns whether there are any.
    async fn fill(&mut self, may_idle: bool) -> Result<bool, Status> {
        let deadline = (!may_idle).then(|| self.clock.now() + READ_TIMEOUT);
        while self.chunk.is_empty() {
            let frame = match deadline {
                None => self.body.frame().await,
                Some(deadline) => {
                    let frame = self.reservation.unless_stalled(self.body.frame());
                    let frame = self.clock.timeout_at(deadline, frame).await;
                    let timed_out = |_| Status::deadline_exceeded("timed out waiting for the rest of the request");
                    frame.map_err(timed_out)?.ok_or(Rejection::UploadStalled)?
                }
            };

            let Some(frame) = frame else { return Ok(false) };
            // Trailers carry no data, and are skipped.
            self.chunk = frame?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    async fn decompress(&mut self, compressed: &[u8]) -> Result<Bytes, Status> {
        let mut decoder = GzDecoder::new(compressed);
        let limit = self.rules.max_message_bytes;
        let mut message = Vec::new();
        let mut piece = vec![0; DECOMPRESS_BYTES];
        loop {
            let read =
                decoder.read(&mut piece).map_err(|error| Status::internal(format!("Error decompressing: {error}")))?;
            if read == 0 {
                return Ok(message.into());
            }
            if message.len() + read > limit {
                return Err(Status::out_of_range(format!("the decompressed message is larger than {limit} bytes")));
            }
            self.reservation.append(&mut message, &piece[..read], limit).await;
        }
    }
}

/// The requests of a stream.
pub(super) type Requests<T> = BoxStream<'static, Result<T, Status>>;

/// To a handler, a canceled call looks like one that the client has closed.
fn end_if_canceled(read: Result<Option<Bytes>, Status>) -> Result<Option<Bytes>, Status> {
    read.or_else(|status| if status.code() == Code::Cancelled { Ok(None) } else { Err(status) })
}

/// Returns the status for a request that does not decode.
pub(super) fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Complete, uncompressed messages with their prefixes.
#[derive(Default)]
struct SmallMessages(Bytes);

impl SmallMessages {
    /// Takes the messages at the start of `chunk` that need no check but that of their size, and no reservation.
    fn split_from(chunk: &mut Bytes, max_message_bytes: usize) -> Self {
        let mut rest = &chunk[..];
        while let Some((&[0, length @ ..], after_prefix)) = rest.split_first_chunk::<PREFIX_BYTES>()
            && let length = u32::from_be_bytes(length) as usize
            && length <= max_message_bytes.min(MAX_UNSCANNED_BYTES)
            && let Some(after_message) = after_prefix.get(length..)
        {
            rest = after_message;
        }
        let bytes = chunk.len() - rest.len();
        Self(chunk.split_to(bytes))
    }

    fn next(&mut self) -> Option<Bytes> {
        let &[_, length @ ..] = self.0.first_chunk::<PREFIX_BYTES>()?;
        self.0.advance(PREFIX_BYTES);
        Some(self.0.split_to(u32::from_be_bytes(length) as usize))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use futures_util::FutureExt as _;
    use kubemq_runtime::sync::mpsc;

    use super::*;

    const LARGE: usize = 100 * 1024;

    fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
        [&[flag][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    /// Returns a stream's messages, and a function that sends bytes to it.
    fn call(budget: &IngestBudget, expires_in: Option<Duration>) -> (Requests<Bytes>, impl Fn(&[u8]) + use<>) {
        let (sender, mut received) = mpsc::channel::<Vec<u8>>(64);
        let frames = stream::poll_fn(move |cx| received.poll_recv(cx));
        let clock = Clock::real();
        let expires_at = expires_in.map(|time| clock.now() + time);
        let reader = MessageReader {
            body: Body::new(StreamBody::new(frames.map(|bytes| Ok::<_, Status>(Frame::data(Bytes::from(bytes)))))),
            chunk: Bytes::new(),
            rules: Rules {
                max_message_bytes: 4 * LARGE,
                fields: RepeatedFields::default(),
                is_stream: true,
                is_gzip: true,
            },
            reservation: budget.reservation(),
            previous: None,
            keeps_memory: false,
            turns: UploadTurns::new(budget),
            clock,
            expires_at,
        };
        (reader.messages(), move |bytes: &[u8]| sender.try_send(bytes.to_vec()).unwrap())
    }

    fn next_length(messages: &mut Requests<Bytes>) -> Option<Result<usize, Code>> {
        Some(messages.next().now_or_never()??.map(|message| message.len()).map_err(|status| status.code()))
    }

    #[tokio::test]
    async fn memory_is_reserved_as_bytes_arrive_and_released_with_the_next_read() {
        let budget = IngestBudget::new(8 * LARGE);
        let (mut messages, send) = call(&budget, None);
        let bytes = [framed(0, &[7; 3 * LARGE]), framed(0, b"")].concat();
        send(&bytes[..PREFIX_BYTES + 10]);
        assert_eq!((next_length(&mut messages), budget.used()), (None, 0), "a declared length reserves nothing");
        send(&bytes[PREFIX_BYTES + 10..PREFIX_BYTES + LARGE]);
        assert_eq!((next_length(&mut messages), budget.used()), (None, LARGE));
        send(&bytes[PREFIX_BYTES + LARGE..]);
        assert_eq!((next_length(&mut messages), budget.used()), (Some(Ok(3 * LARGE)), 3 * LARGE));
        assert_eq!((next_length(&mut messages), budget.used()), (Some(Ok(0)), 0));
    }

    #[tokio::test]
    async fn messages_are_the_same_however_their_bytes_arrive() {
        let sizes = [0, 1, 1000, MAX_UNSCANNED_BYTES, MAX_UNSCANNED_BYTES + 1];
        for seed in 0..300 {
            let random = kubemq_runtime::Random::from_seed(seed);
            let sent: Vec<_> = (0..20).map(|number| vec![number; sizes[random.below(5) as usize]]).collect();
            let mut bytes: Vec<u8> = sent.iter().flat_map(|message| framed(0, message)).collect();
            bytes.extend(framed(2, b"unknown flag"));
            let mut cuts: Vec<_> = (0..random.below(40)).map(|_| random.below(bytes.len() as u64) as usize).collect();
            cuts.extend([0, bytes.len()]);
            cuts.sort_unstable();
            let (messages, send) = call(&IngestBudget::default(), None);
            cuts.windows(2).for_each(|cut| send(&bytes[cut[0]..cut[1]]));
            let mut received: Vec<_> = messages.collect().await;
            assert_eq!(received.pop().unwrap().unwrap_err().code(), Code::Internal);
            assert!(received.into_iter().map(Result::unwrap).eq(sent), "seed {seed}");
        }
    }

    #[test]
    fn a_small_message_above_the_limit_is_left_for_the_check() {
        let mut chunk = Bytes::from([framed(0, &[1; 10]), framed(0, &[2; 11]), framed(0, &[3])].concat());
        let mut small = SmallMessages::split_from(&mut chunk, 10);
        assert_eq!((small.next(), small.next()), (Some(vec![1; 10].into()), None));
        assert!(chunk.starts_with(&framed(0, &[2; 11])));
    }

    #[tokio::test]
    async fn decompressed_bytes_count_against_the_budget_and_the_limit() {
        let budget = IngestBudget::new(8 * LARGE);
        let (mut messages, send) = call(&budget, None);
        for length in [4 * LARGE, 4 * LARGE + 1] {
            let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            encoder.write_all(&vec![0; length]).unwrap();
            send(&framed(1, &encoder.finish().unwrap()));
        }
        assert_eq!((next_length(&mut messages), budget.used()), (Some(Ok(4 * LARGE)), 4 * LARGE));
        assert_eq!((next_length(&mut messages), budget.used()), (Some(Err(Code::OutOfRange)), 0));
    }

    #[tokio::test]
    async fn busy_stream_ends_when_its_credentials_have_expired() {
        let (mut messages, send) = call(&IngestBudget::default(), Some(Duration::ZERO));
        send(&framed(0, b"ready"));
        assert_eq!(next_length(&mut messages), Some(Err(Code::Unauthenticated)));
    }
}
