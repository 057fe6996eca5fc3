//! The response stream of a subscription.
//!
//! There is no task between a subscriber's queue and its connection. Whenever the connection can write, it takes all
//! pending messages and encodes them before writing.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use kubemq_gateway::events::{StoredSubscription, Subscription, WriteProgress};
use kubemq_gateway::stream::Stop;
use kubemq_proto::frame::Frame;
use kubemq_proto::strings::Rejection;
use tonic::Status;
use tonic::body::Body;

use super::outgoing::stopped_status;

/// The frames of one subscription. Dropping it ends the subscription.
pub(crate) struct Frames {
    source: FrameSource,
    signal: Stop,
    stop: Option<BoxFuture<'static, ()>>,
}

/// The source of the frames.
enum FrameSource {
    PubSub(Subscription),
    Stored(StoredSubscription),
}

impl Frames {
    /// Streams a pub/sub subscription until the stop signal is raised.
    pub(crate) fn pubsub(subscription: Subscription, stop: Stop) -> Self {
        Self::new(FrameSource::PubSub(subscription), stop)
    }

    /// Streams an events store subscription until the stop signal is raised. Also returns its write tracker.
    pub(crate) fn stored(subscription: StoredSubscription, stop: Stop) -> (Self, Option<WriteProgress>) {
        let written = subscription.write_progress();
        (Self::new(FrameSource::Stored(subscription), stop), Some(written))
    }

    fn new(source: FrameSource, stop: Stop) -> Self {
        let signal = stop.clone();
        Self { source, signal, stop: Some(Box::pin(async move { stop.raised().await })) }
    }
}

impl Stream for Frames {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        let frame = match &mut this.source {
            FrameSource::PubSub(subscription) => subscription.poll_next(cx),
            // A backlog of stored events could delay shutdown for a long time.
            FrameSource::Stored(_) if this.signal.is_raised() => Poll::Pending,
            FrameSource::Stored(subscription) => subscription.poll_next(cx),
        };
        if let Poll::Ready(frame) = frame {
            return Poll::Ready(Some(frame.map(Frame::from).map_err(|error| Rejection::from(error).into())));
        }
        let Some(stop) = &mut self.stop else { return Poll::Ready(None) };
        if stop.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        self.stop = None;
        Poll::Ready(Some(Err(stopped_status(&self.signal))))
    }
}

/// The body of an events store subscription. It reports when its events are written to the connection.
pub(super) struct WriteTrackingBody {
    body: Body,
    written: WriteProgress,
    /// The tail of the last chunk taken from the body.
    tail: Option<Bytes>,
}

/// The length of that tail. The HTTP/2 library copies a chunk this small immediately and drops it before writing, so a
/// ping in the same write is known to follow it. It drops larger chunks only after they are written.
const TAIL_BYTES: usize = 64;

impl WriteTrackingBody {
    pub(super) fn new(body: Body, written: WriteProgress) -> Self {
        Self { body, written, tail: None }
    }

    /// Wraps a chunk that ends with the last event taken, so that it reports when the library drops it. If no more
    /// events follow soon, the tail is split off and tracked instead.
    fn track(&mut self, mut bytes: Bytes) -> Bytes {
        let (events, has_more) = self.written.taken();
        let written = self.written.clone();
        let track = |bytes| Bytes::from_owner(TrackedChunk { bytes, written, events });
        if has_more || bytes.len() <= TAIL_BYTES {
            return track(bytes);
        }
        self.tail = Some(track(bytes.split_off(bytes.len() - TAIL_BYTES)));
        bytes
    }
}

impl http_body::Body for WriteTrackingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Status>>> {
        // hyper checks for a reset before each poll.
        self.written.record_poll();

        if let Some(tail) = self.tail.take() {
            return Poll::Ready(Some(Ok(http_body::Frame::data(tail))));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| frame.map(|frame| frame.map_data(|bytes| self.track(bytes)))))
    }
}

struct TrackedChunk {
    bytes: Bytes,
    written: WriteProgress,
    /// The number of events taken up to the end of this chunk.
    events: u64,
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for TrackedChunk {
    fn drop(&mut self) {
        self.written.record_written(self.events);
    }
}
