//! Takes a gRPC call from its headers to the handler of its method: admission first, then the limits of its request, the
//! deadline, and panic recovery so that a bug does not take down the connection.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use kubemq_access::limits::MAX_CONTROL_REQUEST_BYTES;
use kubemq_access::{Admission, ConnectionInfo};
use kubemq_gateway::{Caller, Deadline, Session};
use kubemq_listener::ingest::MAX_UNRESERVED_BYTES;
use kubemq_proto::framed::Framed;
use kubemq_proto::strings::Rejection;
use kubemq_runtime::group::GroupHandle;
use kubemq_runtime::task::panic_message;
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::elements::RepeatedFields;
use super::headers::CallHead;
use super::incoming::{MessageReader, Requests, Rules, UploadTurns, malformed};
use super::{
    Durations, GrpcPort, ServerInfo, downstream, events, management, outgoing, queue_stream, queues, requests, upstream,
};
use crate::api::ClientProfile;
use crate::api::sizes::ObservedSizes;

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
const ENCODING_HEADER: &str = "grpc-encoding";
const STATUS_HEADER: &str = "grpc-status";
/// `OUT_OF_RANGE`: the status for an oversized message.
const OUT_OF_RANGE: &[u8] = b"11";
/// `RESOURCE_EXHAUSTED`: the status that clients expect instead.
const RESOURCE_EXHAUSTED: HeaderValue = HeaderValue::from_static("8");

/// Runs the calls of one connection.
pub(crate) struct Calls {
    pub(super) admission: Arc<Admission>,
    pub(super) group: GroupHandle,
    pub(super) info: ConnectionInfo,
    pub(super) server_info: Arc<ServerInfo>,
    pub(super) durations: Durations,
    /// The response sizes that the client has accepted and rejected.
    pub(super) sizes: ObservedSizes,
    pub(super) max_message_bytes: usize,
    pub(super) completes_go_polls: bool,
    /// The services other than the API.
    routes: Routes,
    turns: UploadTurns,
}

impl Calls {
    pub(crate) fn new(
        admission: Arc<Admission>,
        routes: Routes,
        port: &GrpcPort,
        info: ConnectionInfo,
        sizes: ObservedSizes,
        group: GroupHandle,
    ) -> Arc<Self> {
        Arc::new(Self {
            turns: UploadTurns::new(&admission.ingest),
            max_message_bytes: port.options.max_message_bytes,
            completes_go_polls: port.options.completes_go_polls,
            server_info: Arc::clone(port.server_info()),
            durations: port.durations().clone(),
            admission,
            group,
            info,
            sizes,
            routes,
        })
    }

    /// Runs a call and returns its response.
    pub(crate) async fn handle(self: Arc<Self>, mut request: Request<Body>) -> Response<Body> {
        let reply = self.run(&mut request).await;
        with_expected_code(reply.unwrap_or_else(Status::into_http))
    }

    async fn run(self: &Arc<Self>, request: &mut Request<Body>) -> Reply {
        let admission = &self.admission;
        let body = std::mem::take(request.body_mut());
        let headers = std::mem::take(request.headers_mut());

        let path = request.uri().path();
        let in_order = queues::in_order_pattern(path);
        let method = if in_order.is_some() { Some(queues::BATCH_METHOD) } else { path.strip_prefix(SERVICE_PATH) };
        let is_public = PUBLIC_PATHS.iter().any(|open| path == *open || open.ends_with('/') && path.starts_with(open));
        let head = CallHead { method, headers: &headers, is_public };
        let incoming = head.incoming(&admission.security, &self.info);

        let Some(method) = method else {
            let caller = Box::new(admission.authenticate(&incoming).await?);
            *request.body_mut() = self.reader(body, &head, &caller).into_body();
            *request.headers_mut() = headers;

            let routed = self.routes.clone().oneshot(std::mem::take(request)).map(|Ok(response)| Ok(response)).boxed();
            return self.supervise(routed, caller.deadline).await;
        };

        let session = admission.admit(&incoming).await?;
        let _timer = self.durations.begin(method, &admission.runtime.clock);
        check_encoding(&headers)?;

        let deadline = session.caller.deadline;
        let reader = self.reader(body, &head, &session.caller);
        let call = Box::new(Call { connection: Arc::clone(self), session, headers, reader });
        let handler = match in_order {
            Some(pattern) => queues::send_in_order(call, pattern).boxed(),
            None => dispatch(method, call),
        };
        self.supervise(handler, deadline).await
    }

    fn reader(&self, body: Body, call: &CallHead<'_>, caller: &Caller) -> MessageReader {
        let is_one_of = |methods: &[&str]| call.method.is_some_and(|method| methods.contains(&method));
        let fields = call.method.and_then(RepeatedFields::of);
        let rules = Rules {
            max_message_bytes: match fields {
                Some(_) => self.max_message_bytes,
                // An unauthenticated caller must not take memory from the budget.
                None if call.is_public => self.max_message_bytes.min(MAX_UNRESERVED_BYTES),
                None => self.max_message_bytes.min(MAX_CONTROL_REQUEST_BYTES),
            },
            fields: fields.unwrap_or_default(),
            // The only other service that needs authentication is reflection, which streams.
            is_stream: is_one_of(&CLIENT_STREAMING_METHODS) || (call.method.is_none() && !call.is_public),
            is_gzip: header(call.headers, ENCODING_HEADER) == "gzip",
        };

        // These calls may outlive the credentials, so that the client can settle the messages that it holds.
        let expires_at =
            if is_one_of(&SETTLING_METHODS) { caller.settlement_deadline() } else { caller.credentials_expire_at };
        MessageReader {
            body,
            chunk: Bytes::new(),
            rules,
            reservation: self.admission.ingest.reservation(),
            previous: None,
            keeps_memory: is_one_of(&STORING_METHODS),
            turns: self.turns.clone(),
            clock: self.admission.runtime.clock.clone(),
            expires_at,
        }
    }

    /// Runs a handler until the call's deadline, and counts the call as in progress meanwhile.
    async fn supervise(&self, handler: BoxFuture<'static, Reply>, deadline: Deadline) -> Reply {
        let _in_progress = self.admission.calls.enter();
        let clock = &self.admission.runtime.clock;

        let outcome = AssertUnwindSafe(handler).catch_unwind();
        let outcome = match deadline.expires_at() {
            None => outcome.await,
            Some(deadline) => clock.timeout_at(deadline, outcome).await.map_err(|_| Rejection::DeadlineExceeded)?,
        };

        outcome.unwrap_or_else(|panic| {
            tracing::error!(panic = panic_message(&*panic), "a call panicked");
            Err(Rejection::Crashed.into())
        })
    }
}

/// Passes a call to the handler of its method.
fn dispatch(method: &str, call: Box<Call>) -> BoxFuture<'static, Reply> {
    match method {
        "SendEvent" => events::send(call).boxed(),
        "SendEventsStream" => async { Ok(events::open(*call)) }.boxed(),
        "SubscribeToEvents" => events::subscribe(call).boxed(),
        "SubscribeToRequests" => requests::subscribe(call).boxed(),
        "SendRequest" => requests::send(call).boxed(),
        "SendResponse" => requests::respond(call).boxed(),
        "SendQueueMessage" => queues::send(call).boxed(),
        queues::BATCH_METHOD => queues::send_batch(call).boxed(),
        "ReceiveQueueMessages" => queues::receive(call).boxed(),
        "StreamQueueMessage" => async { Ok(queue_stream::open(*call)) }.boxed(),
        "AckAllQueueMessages" => queues::ack_all(call).boxed(),
        "Ping" => management::ping_response(call).boxed(),
        "QueuesDownstream" => async { Ok(downstream::open(*call)) }.boxed(),
        "QueuesUpstream" => async { Ok(upstream::open(*call)) }.boxed(),
        "QueuesInfo" => management::queues_info(call).boxed(),
        _ => async { Err(Status::unimplemented("")) }.boxed(),
    }
}

/// The response to a call, or the status with which it fails.
pub(super) type Reply = Result<Response<Body>, Status>;

/// An admitted call of the API, as its method's handler sees it.
pub(super) struct Call {
    pub(super) connection: Arc<Calls>,
    pub(super) session: Session,
    pub(super) headers: HeaderMap,
    pub(super) reader: MessageReader,
}

impl Call {
    /// Returns what the headers show about the client's library. Call it before [`Self::request`], which clears them.
    pub(super) fn client(&self) -> ClientProfile {
        let agent = header(&self.headers, "user-agent");
        let is_go = agent.contains("grpc-go/");

        ClientProfile {
            response_limit: queues::response_limit(&self.headers, &self.connection.sizes),
            needs_completions: is_go && self.connection.completes_go_polls,
            may_send_ttl_in_millis: is_go || agent.contains("grpc-java"),
        }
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
        outgoing::respond(stream::iter([Framed::of(message)]).map(Ok), self.connection.max_message_bytes)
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

fn check_encoding(headers: &HeaderMap) -> Result<(), Status> {
    let encoding = header(headers, ENCODING_HEADER);
    if matches!(encoding, "" | "identity" | "gzip") {
        return Ok(());
    }

    let mut status = Status::unimplemented(format!("Content is compressed with `{encoding}` which isn't supported"));
    status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("gzip,identity"));
    Err(status)
}

fn with_expected_code(mut response: Response<Body>) -> Response<Body> {
    if let Some(status) = response.headers_mut().get_mut(STATUS_HEADER)
        && status.as_bytes() == OUT_OF_RANGE
    {
        *status = RESOURCE_EXHAUSTED;
    }
    response
}

#[cfg(test)]
mod tests {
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
