//! The body of a response: encoded messages, which reach the connection without another copy, and then the status.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http_body::Frame;
use kubemq_proto::framed::{Framed, FramedWriter, PREFIX_BYTES};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::CONTENT_TYPE;
use tonic::codegen::http::{HeaderMap, Response};
use tonic::metadata::GRPC_CONTENT_TYPE;

/// Messages that are ready are encoded together until they reach this size.
const CHUNK_BYTES: usize = 32 * 1024;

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

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use kubemq_proto::kubemq::PingResult;
    use tonic::Code;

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
