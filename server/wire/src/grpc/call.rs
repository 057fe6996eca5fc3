//! An admitted call of the API, as its method's handler sees it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use kubemq_node::session::Session;
use kubemq_proto::framed::Framed;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};

use super::calls::Calls;
use super::framed;
use super::incoming::{MessageReader, Requests, malformed};
use super::queues::response_limit;

/// The response to a call, or the status with which it fails.
pub(super) type Reply = Result<Response<Body>, Status>;

pub(super) struct Call {
    pub(super) connection: Arc<Calls>,
    pub(super) session: Session,
    pub(super) headers: HeaderMap,
    pub(super) reader: MessageReader,
}

impl Call {
    /// Tells the session the largest response that the client accepts.
    pub(super) fn limit_responses(&mut self) {
        self.session.caller.response_limit = response_limit(&self.headers, &self.connection.info.seen);
    }

    /// Tells the session how long the client waits for the result of a send, given the timeouts by user agent.
    pub(super) fn set_send_timeout(&mut self, timeouts: &[(&str, Duration)]) {
        let agent = header(&self.headers, "user-agent");
        let known = timeouts.iter().find(|(library, _)| agent.contains(library));

        self.session.caller.send_timeout = known.map(|(_, timeout)| *timeout);
    }

    /// Reads the request of a call that has only one.
    pub(super) async fn request<T: Message + Default>(&mut self) -> Result<T, Status> {
        // They may be slices of the connection's buffer, which a call that waits would keep alive.
        self.headers.clear();
        self.reader.only_message().await
    }

    /// Returns the response of a unary call.
    pub(super) fn respond(&self, message: &impl Message) -> Response<Body> {
        framed::respond(stream::iter([Framed::of(message)]).map(Ok), self.connection.max_message_bytes)
    }
}

/// Decodes the requests of a stream.
pub(super) fn decoded<T: Message + Default + 'static>(messages: Requests<Bytes>) -> Requests<T> {
    Box::pin(messages.map(|message| T::decode(message?).map_err(malformed)))
}

/// Returns a header's value, or an empty text if it is missing or not ASCII.
pub(super) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
