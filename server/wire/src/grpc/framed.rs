//! The body of a stream whose driver encodes its responses itself. They reach the connection without another copy.
//!
//! The handler gives tonic an empty stream, and the real body in an extension of the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use http_body::Frame;
use kubemq_proto::framed::Framed;
use parking_lot::Mutex;
use tonic::body::Body;
use tonic::codegen::http::HeaderMap;
use tonic::{Response, Status};

/// What tonic gets in place of responses of the type `T`.
pub(super) type Placeholder<T> = stream::Empty<Result<T, Status>>;

type Responses = BoxStream<'static, Result<Framed, Status>>;

/// The encoded responses of a call, as an extension of its response.
#[derive(Clone)]
pub(super) struct FramedResponses(Arc<Mutex<Option<Responses>>>);

/// Makes a response send its stream as it is.
pub(super) fn respond<S, T>(response: Response<S>) -> Response<Placeholder<T>>
where
    S: Stream<Item = Result<Framed, Status>> + Send + 'static,
{
    let (metadata, responses, mut extensions) = response.into_parts();
    extensions.insert(FramedResponses(Arc::new(Mutex::new(Some(responses.boxed())))));
    Response::from_parts(metadata, stream::empty(), extensions)
}

impl FramedResponses {
    /// Returns the body, which ends with an error at a response above `max_message_bytes`.
    pub(super) fn into_body(self, max_message_bytes: usize) -> Body {
        let max_message_bytes = max_message_bytes.min(u32::MAX as usize);
        Body::new(FramedBody { responses: self.0.lock().take(), max_message_bytes })
    }
}

struct FramedBody {
    /// `None` after the trailers.
    responses: Option<Responses>,
    max_message_bytes: usize,
}

impl http_body::Body for FramedBody {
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
    async fn responses_are_followed_by_the_status_of_their_stream() {
        let response = |length| Ok(Framed::of(&PingResult { host: "h".repeat(length), ..PingResult::default() }));
        let rows = [
            (vec![response(8), response(1)], 23, Code::Ok),
            (vec![response(8), Err(Status::unavailable("stopped")), response(1)], 15, Code::Unavailable),
            (vec![response(8), response(9), response(1)], 15, Code::OutOfRange),
        ];
        for (responses, bytes, code) in rows {
            let mut response = respond::<_, PingResult>(Response::new(stream::iter(responses)));
            let body = response.extensions_mut().remove::<FramedResponses>().unwrap().into_body(10);
            let sent = body.collect().await.unwrap();
            assert_eq!(Status::from_header_map(sent.trailers().unwrap()).unwrap().code(), code);
            assert_eq!(sent.to_bytes().len(), bytes);
        }
    }
}
