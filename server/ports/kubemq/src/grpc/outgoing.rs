//! The body of a call's response: its encoded messages, which reach the connection without another copy, and then the
//! status.
//!
//! A stream's driver produces the messages ([`Outgoing`]), and [`respond`] turns them into a body. Messages from a queue
//! keep their memory reserved until they are written ([`UnwrittenResponses`]).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use kubemq_access::CallGuard;
use kubemq_gateway::Error;
use kubemq_gateway::stream::{Ended, Stop};
use kubemq_proto::framed::{Framed, FramedWriter, PREFIX_BYTES};
use kubemq_proto::strings::Rejection;
use kubemq_replica::response_budget::{MemoryReservation, Transfer};
use kubemq_runtime::sync::{mpsc, oneshot};
use parking_lot::Mutex;
use prost::Message;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use super::calls::Calls;
use super::incoming::Requests;
use crate::api::ClientProfile;
use crate::api::sizes::DeferredAck;

/// Messages that are ready are encoded together until they reach this size.
const CHUNK_BYTES: usize = 32 * 1024;
/// The chunk size for a response whose transfer is tracked.
const TRACKED_CHUNK_BYTES: usize = 64 * 1024;

/// The responses that a stream's driver produces. The driver runs separately, so that reading and writing overlap.
///
/// Dropping this tells the driver that the client is gone. The call counts as in progress until then, so that a node
/// that is shutting down also waits for the last responses to be sent.
pub(super) struct Outgoing<T> {
    responses: mpsc::Receiver<T>,
    driver: Option<oneshot::Receiver<Result<Ended, Status>>>,
    stop: Stop,
    _call_guard: CallGuard,
}

impl<T: Send + 'static> Outgoing<T> {
    /// Spawns the driver with a response channel of the given capacity. `stop` is the signal that ends it.
    pub(super) fn start<F, D>(connection: &Calls, name: &'static str, capacity: usize, stop: Stop, drive: D) -> Self
    where
        F: Future<Output = Result<Ended, Status>> + Send + 'static,
        D: FnOnce(mpsc::Sender<T>) -> F,
    {
        let (sender, responses) = mpsc::channel(capacity);
        // The driver and the response stream can each outlive the other, so each counts as a call in progress.
        let calls = &connection.admission.calls;
        let call_guard = calls.enter();

        let (report_end, driver) = oneshot::channel();
        let driving = drive(sender).map(move |ended| {
            report_end.send(ended).ok();
            drop(call_guard);
        });
        connection.group.spawn(name, driving.boxed());

        Self { responses, driver: Some(driver), stop, _call_guard: calls.enter() }
    }
}

impl<T> Stream for Outgoing<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(response) = ready!(self.responses.poll_recv(cx)) {
            return Poll::Ready(Some(Ok(response)));
        }
        let Some(driver) = &mut self.driver else { return Poll::Ready(None) };
        let ended = ready!(Pin::new(driver).poll(cx));
        self.driver = None;
        Poll::Ready(match ended {
            Ok(Ok(Ended::Finished | Ended::Disconnected)) => None,
            Ok(Ok(Ended::Stopped)) => Some(Err(stopped_status(&self.stop))),
            Ok(Ok(Ended::Expired)) => Some(Err(Rejection::from(Error::CredentialsExpired).into())),
            Ok(Err(status)) => Some(Err(with_expected_code(status))),
            Err(_) => Some(Err(Rejection::Crashed.into())),
        })
    }
}

/// Returns the final status of a stream that `stop` has ended.
pub(super) fn stopped_status(stop: &Stop) -> Status {
    match stop.outage() {
        Some(outage) => Rejection::StreamClosedForOutage(outage.to_string()).into(),
        None => Rejection::StreamClosedForShutdown.into(),
    }
}

/// Returns a response with these messages. It ends with an error at one above `max_message_bytes`.
pub(super) fn respond<S>(responses: S, max_message_bytes: usize) -> Response<Body>
where
    S: Stream<Item = Result<Framed, Status>> + Send + Unpin + 'static,
{
    let max_message_bytes = max_message_bytes.min(u32::MAX as usize);
    let mut response = Response::new(Body::new(FramedBody { responses: Some(responses), max_message_bytes }));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// Encodes a stream. Each chunk has all messages that were taken from it since the previous one.
pub(super) fn encoded<S, T>(mut messages: S) -> impl Stream<Item = Result<Framed, Status>> + Unpin
where
    S: Stream<Item = Result<T, Status>> + Unpin,
    T: Message,
{
    let mut has_ended = false;
    let mut error = None;

    stream::poll_fn(move |cx| {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while !has_ended && bytes < CHUNK_BYTES {
            match messages.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(message))) => {
                    bytes += PREFIX_BYTES + message.encoded_len();
                    chunk.push(message);
                }
                Poll::Ready(end) => {
                    has_ended = true;
                    error = end.and_then(Result::err);
                }
                Poll::Pending => break,
            }
        }

        if chunk.is_empty() {
            return if has_ended { Poll::Ready(error.take().map(Err)) } else { Poll::Pending };
        }
        let mut writer = FramedWriter::with_capacity(bytes);
        chunk.iter().for_each(|message| writer.message(|out| message.encode_raw(out)));
        Poll::Ready(Some(Ok(writer.finish())))
    })
}

struct FramedBody<S> {
    /// `None` after the trailers.
    responses: Option<S>,
    max_message_bytes: usize,
}

impl<S: Stream<Item = Result<Framed, Status>> + Unpin> http_body::Body for FramedBody<S> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let limit = self.max_message_bytes;
        let Some(responses) = &mut self.responses else { return Poll::Ready(None) };
        let status = match ready!(responses.poll_next_unpin(cx)) {
            Some(Ok(framed)) if framed.largest() <= limit => {
                return Poll::Ready(Some(Ok(Frame::data(framed.into_bytes()))));
            }
            Some(Ok(framed)) => Status::out_of_range(format!(
                "Error, encoded message length too large: found {} bytes, the limit is: {limit} bytes",
                framed.largest()
            )),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        self.responses = None;
        let mut trailers = HeaderMap::new();
        Poll::Ready(Some(status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.responses.is_none()
    }
}

/// The memory reservation of responses that have not been written yet. It has to travel with the response's bytes,
/// because the transport polls for the next response while it still holds the previous one.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnwrittenResponses(Arc<Mutex<MemoryReservation>>);

/// Encoded responses, with the memory reservation that they hold until they are written.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: MemoryReservation,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl UnwrittenResponses {
    pub(crate) fn add(&self, reservation: MemoryReservation) {
        self.0.lock().add(reservation);
    }

    /// Makes the bytes of a response hold these reservations until they are written to the connection.
    pub(super) fn hold_in(self, response: Response<Body>) -> Response<Body> {
        response.map(|body| Body::new(SendingBody { body, unwritten: self, rest: Bytes::new(), transfers: Vec::new() }))
    }

    /// Takes over the reservation of each response that passes.
    pub(super) fn collect_from<T>(
        self,
        responses: Outgoing<(T, MemoryReservation)>,
    ) -> impl Stream<Item = Result<T, Status>> + Unpin {
        responses.map_ok(move |(response, reservation)| {
            self.add(reservation);
            response
        })
    }

    /// Attaches the reservations of all responses so far to their encoded bytes, until those are dropped.
    pub(crate) fn attach_to(&self, bytes: Bytes) -> Bytes {
        let reservation = std::mem::take(&mut *self.0.lock());
        if reservation.is_empty() {
            bytes
        } else {
            Bytes::from_owner(ReservedBytes { bytes, _reservation: reservation })
        }
    }
}

/// A body of responses that carry messages. They hold their memory reservation until they are written to the
/// connection.
///
/// A response whose transfer is tracked is sent in chunks. The transport polls for the last chunk only when nearly all
/// others are written, which never happens if the client stops reading.
struct SendingBody {
    body: Body,
    unwritten: UnwrittenResponses,
    /// The unsent part of a tracked response.
    rest: Bytes,
    transfers: Vec<Transfer>,
}

impl http_body::Body for SendingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { body, unwritten, rest, transfers } = &mut *self;
        if !rest.is_empty() {
            let chunk = rest.split_to(rest.len().min(TRACKED_CHUNK_BYTES));
            if rest.is_empty() {
                transfers.drain(..).for_each(Transfer::complete);
            }
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }

        let frame = ready!(Pin::new(body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| {
            frame.map(|frame| {
                frame.map_data(|bytes| {
                    *transfers = unwritten.0.lock().transfers();
                    let mut bytes = unwritten.attach_to(bytes);
                    if !transfers.is_empty() {
                        *rest = bytes.split_off(bytes.len().min(TRACKED_CHUNK_BYTES));
                    }
                    bytes
                })
            })
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }
}

/// Wraps a stream's requests to record when the client aborts the stream because a response was too large. Client
/// libraries signal that in the reset code.
pub(crate) fn detect_size_rejection<T>(
    requests: Requests<T>,
    client: &ClientProfile,
) -> impl Stream<Item = Result<T, Status>> + Send + Unpin + use<T>
where
    T: Send + 'static,
{
    let response_limit = client.response_limit.clone();
    requests.inspect_err(move |status| {
        if status.code() == Code::ResourceExhausted {
            response_limit.record_size_reset();
        }
    })
}

/// Wraps the body of a unary response so that its trailers wait for the deferred ack.
pub(super) fn with_deferred_ack(body: Body, deferred_ack: DeferredAck) -> Body {
    let deferred_ack = Box::pin(async move {
        deferred_ack.resolve().await;
    });
    Body::new(DeferredAckBody { body, trailers: None, deferred_ack })
}

/// A response with a deferred ack. A client that rejects the response does so before the trailers arrive, which drops
/// this value and with it the ack.
struct DeferredAckBody {
    body: Body,
    trailers: Option<Frame<Bytes>>,
    deferred_ack: BoxFuture<'static, ()>,
}

impl http_body::Body for DeferredAckBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.trailers.is_none() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_trailers() => self.trailers = Some(frame),
                other => return Poll::Ready(other),
            }
        }
        ready!(self.deferred_ack.as_mut().poll(cx));
        self.deferred_ack = Box::pin(std::future::pending());
        Poll::Ready(self.trailers.take().map(Ok))
    }
}

fn with_expected_code(status: Status) -> Status {
    match status.code() {
        // The status for an oversized request. It differs at first, because a client's reset also has the other.
        Code::OutOfRange => Status::resource_exhausted(status.message()),
        _ => status,
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use kubemq_proto::kubemq::PingResult;

    use super::*;

    #[tokio::test]
    async fn ready_messages_share_a_chunk_and_come_before_an_error() {
        let message = || Ok(PingResult { host: "h".repeat(CHUNK_BYTES / 2), ..PingResult::default() });
        let messages = [message(), message(), message(), Err(Status::unavailable("stopped")), message()];

        let counts =
            encoded(stream::iter(messages)).map(|chunk| Some(chunk.ok()?.decode::<PingResult>().unwrap().len()));
        assert_eq!(counts.collect::<Vec<_>>().await, [Some(2), Some(1), None]);
    }

    #[tokio::test]
    async fn responses_are_followed_by_the_status_of_their_stream() {
        let response = |length| Ok(Framed::of(&PingResult { host: "h".repeat(length), ..PingResult::default() }));
        let rows = [
            (vec![response(8), response(1)], 23, Code::Ok),
            (vec![response(8), Err(Status::unavailable("stopped")), response(1)], 15, Code::Unavailable),
            (vec![response(8), response(9), response(1)], 15, Code::OutOfRange),
        ];
        for (responses, bytes, code) in rows {
            let body = respond(stream::iter(responses), 10).into_body();
            let sent = body.collect().await.unwrap();
            assert_eq!(Status::from_header_map(sent.trailers().unwrap()).unwrap().code(), code);
            assert_eq!(sent.to_bytes().len(), bytes);
        }
    }
}
