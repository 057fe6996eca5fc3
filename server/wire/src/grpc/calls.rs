//! Runs every gRPC call: [admission](crate::admission) first, then the limits of its request, the deadline, and panic
//! recovery so that a bug does not take down the connection.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use kubemq_listener::ingest::MAX_UNRESERVED_BYTES;
use kubemq_node::session::events::subscription::WriteProgress;
use kubemq_proto::strings::Rejection;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::UnwrittenResponses;
use super::framed::FramedResponses;
use super::incoming::{KeptMemory, MessageReader, Rules, UploadTurns};
use super::outgoing::{PendingAck, SendingBody};
use super::queues::InOrder;
use super::subscription::WriteTrackingBody;
use crate::admission::elements::RepeatedFields;
use crate::admission::{Admission, IncomingCall, MAX_CONTROL_REQUEST_BYTES};

/// The path prefix of the API. Reflection is outside it and is served in every phase.
const SERVICE_PATH: &str = "/kubemq.kubemq/";
/// Paths that need no authentication. Clients use them to check a connection before presenting credentials.
const PUBLIC_PATHS: [&str; 2] = ["/kubemq.kubemq/Ping", "/grpc.health.v1.Health/"];
/// The client-streaming methods.
const CLIENT_STREAMING_METHODS: [&str; 4] =
    ["SendEventsStream", "QueuesUpstream", "QueuesDownstream", "StreamQueueMessage"];
/// The methods on which a client holds messages. They handle the expiry of its credentials themselves.
const SETTLING_METHODS: [&str; 2] = ["QueuesDownstream", "StreamQueueMessage"];
/// The unary methods whose message stays in memory until it is stored.
const STORING_METHODS: [&str; 3] = ["SendEvent", "SendQueueMessage", "SendQueueMessagesBatch"];
const STATUS_HEADER: &str = "grpc-status";
/// `OUT_OF_RANGE`: the status for an oversized message.
const OUT_OF_RANGE: &[u8] = b"11";
/// `RESOURCE_EXHAUSTED`: the status that clients expect instead.
const RESOURCE_EXHAUSTED: HeaderValue = HeaderValue::from_static("8");

/// Runs the calls of one connection.
#[derive(Clone)]
pub(crate) struct Calls {
    admission: Arc<Admission>,
    routes: Routes,
    max_message_bytes: usize,
    turns: UploadTurns,
}

impl Calls {
    pub(crate) fn new(admission: Arc<Admission>, routes: Routes, max_message_bytes: usize) -> Self {
        Self { turns: UploadTurns::new(&admission.ingest), admission, routes, max_message_bytes }
    }

    /// Runs a call and returns its response.
    pub(crate) async fn handle(self, request: Request<Body>) -> Response<Body> {
        self.run(request).await.unwrap_or_else(error_response)
    }

    async fn run(self, request: Request<Body>) -> Result<Response<Body>, Rejection> {
        let Self { admission, routes, max_message_bytes, turns } = self;
        let (mut parts, body) = request.into_parts();
        InOrder::route(&mut parts);

        let path = parts.uri.path();
        let method = path.strip_prefix(SERVICE_PATH);
        let is_public = PUBLIC_PATHS.iter().any(|open| path == *open || open.ends_with('/') && path.starts_with(open));
        let call = IncomingCall { method, headers: &parts.headers, extensions: &parts.extensions, is_public };

        let (deadline, expires_at, session) = if let Some(method) = method {
            let session = admission.admit(&call).await?;
            // These calls may outlive the credentials, so that the client can settle the messages that it holds.
            let expires_at = if SETTLING_METHODS.contains(&method) {
                session.caller.settlement_deadline()
            } else {
                session.caller.credentials_expire_at
            };
            (session.caller.deadline, expires_at, Some(session))
        } else {
            let caller = admission.authenticate(&call).await?;
            (caller.deadline, caller.credentials_expire_at, None)
        };

        let clock = &admission.runtime.clock;
        let _call = (admission.calls.enter(), method.and_then(|method| admission.durations.begin(method, clock)));

        let is_api_stream = method.is_some_and(|method| CLIENT_STREAMING_METHODS.contains(&method));
        let fields = method.and_then(RepeatedFields::of);
        let rules = Rules {
            max_message_bytes: match fields {
                Some(_) => max_message_bytes,
                // An unauthenticated caller must not take memory from the budget.
                None if is_public => max_message_bytes.min(MAX_UNRESERVED_BYTES),
                None => max_message_bytes.min(MAX_CONTROL_REQUEST_BYTES),
            },
            fields: fields.unwrap_or_default(),
            // The only other service that needs authentication is reflection, which streams.
            is_stream: is_api_stream || (method.is_none() && !is_public),
            is_gzip: parts.headers.get("grpc-encoding").is_some_and(|encoding| encoding == "gzip"),
        };

        let memory = KeptMemory::default();
        let keeps_memory = method.is_some_and(|method| STORING_METHODS.contains(&method));
        // The reader is dropped with the request's body. This clone keeps the memory reserved until the call returns.
        let _kept = keeps_memory.then(|| Arc::clone(&memory));
        let reservation = admission.ingest.reservation();
        let chunk = Bytes::new();
        let reader = MessageReader {
            body,
            chunk,
            rules,
            reservation,
            previous: memory,
            keeps_memory,
            turns,
            clock: clock.clone(),
        };

        let messages = reader.messages(expires_at);
        let body = if is_api_stream {
            parts.extensions.insert(messages.into_extension());
            Body::empty()
        } else {
            messages.into_body()
        };
        if let Some(session) = session {
            parts.extensions.insert(session);
        }

        let outcome = AssertUnwindSafe(routes.oneshot(Request::from_parts(parts, body))).catch_unwind();
        let outcome = match deadline.expires_at() {
            None => outcome.await,
            Some(deadline) => clock.timeout_at(deadline, outcome).await.map_err(|_| Rejection::DeadlineExceeded)?,
        };

        // The router's error type is `Infallible`, so only a panic is left to handle.
        let Ok(response) = outcome.map_err(|panic| {
            tracing::error!(panic = panic_message(&*panic), "a call panicked");
            Rejection::Crashed
        })?;

        let response = send_framed(with_expected_code(response), max_message_bytes);
        Ok(track_writes(hold_reservations(response)))
    }
}

fn error_response(rejection: Rejection) -> Response<Body> {
    Status::from(rejection).into_http()
}

fn with_expected_code(mut response: Response<Body>) -> Response<Body> {
    if let Some(status) = response.headers_mut().get_mut(STATUS_HEADER)
        && status.as_bytes() == OUT_OF_RANGE
    {
        *status = RESOURCE_EXHAUSTED;
    }
    response
}

/// Gives a stream whose responses are already encoded its real body.
fn send_framed(mut response: Response<Body>, max_message_bytes: usize) -> Response<Body> {
    let Some(responses) = response.extensions_mut().remove::<FramedResponses>() else { return response };
    response.map(|_| responses.into_body(max_message_bytes))
}

/// Makes responses that carry messages hold their memory reservation until they are written to the connection.
fn hold_reservations(mut response: Response<Body>) -> Response<Body> {
    let Some(unwritten) = response.extensions_mut().remove::<UnwrittenResponses>() else { return response };
    let response = match response.extensions_mut().remove::<PendingAck>() {
        Some(deferred_ack) => response.map(|body| Body::new(deferred_ack.attach_to(body))),
        None => response,
    };
    response.map(|body| Body::new(SendingBody::new(body, unwritten)))
}

/// Makes a stream of stored events report when the events are written to the connection.
fn track_writes(mut response: Response<Body>) -> Response<Body> {
    let Some(written) = response.extensions_mut().remove::<WriteProgress>() else { return response };
    response.map(|body| Body::new(WriteTrackingBody::new(body, written)))
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let static_text = panic.downcast_ref::<&'static str>().copied();
    static_text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn client_streaming_methods_match_the_api() {
        let files = prost_types::FileDescriptorSet::decode(kubemq_proto::FILE_DESCRIPTOR_SET).unwrap();
        let methods = files.file.iter().flat_map(|file| &file.service).flat_map(|service| &service.method);
        let mut streams: Vec<_> = methods.filter(|method| method.client_streaming()).map(|m| m.name()).collect();
        streams.sort_unstable();
        let mut expected = CLIENT_STREAMING_METHODS;
        expected.sort_unstable();
        assert_eq!(streams, expected);
    }

    #[test]
    fn an_oversized_message_has_the_code_that_clients_expect() {
        let code = |status: Status| {
            let response = with_expected_code(status.into_http());
            response.headers().get(STATUS_HEADER).unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(code(Status::out_of_range("too large")), "8");
        assert_eq!(code(Status::internal("other")), "13");
    }
}
