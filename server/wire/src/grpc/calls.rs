//! Runs every gRPC call: [admission](crate::admission) first, then the limits of its request, the deadline, and panic
//! recovery so that a bug does not take down the connection.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_listener::ingest::MAX_UNRESERVED_BYTES;
use kubemq_node::session::{Caller, Deadline};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::group::GroupHandle;
use kubemq_runtime::task::panic_message;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Extensions, HeaderMap, HeaderValue, Request, Response};
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tower::ServiceExt as _;

use super::call::{Call, Reply, header};
use super::incoming::{MessageReader, Rules, UploadTurns};
use super::server::GrpcOptions;
use super::{dispatch, queues};
use crate::admission::elements::RepeatedFields;
use crate::admission::{Admission, IncomingCall, MAX_CONTROL_REQUEST_BYTES};
use crate::auth::ConnectionInfo;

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
    /// The same, in the form that admission takes.
    pub(super) extensions: Extensions,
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
        options: &GrpcOptions,
        info: ConnectionInfo,
        group: GroupHandle,
    ) -> Arc<Self> {
        let mut extensions = Extensions::new();
        extensions.insert(info.clone());

        Arc::new(Self {
            turns: UploadTurns::new(&admission.ingest),
            max_message_bytes: options.max_message_bytes,
            completes_go_polls: options.completes_go_polls,
            admission,
            group,
            info,
            extensions,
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
        let incoming = IncomingCall { method, headers: &headers, extensions: &self.extensions, is_public };

        let Some(method) = method else {
            let caller = Box::new(admission.authenticate(&incoming).await?);
            *request.body_mut() = self.reader(body, &incoming, &caller).into_body();
            *request.headers_mut() = headers;

            let routed = self.routes.clone().oneshot(std::mem::take(request)).map(|Ok(response)| Ok(response)).boxed();
            return self.supervise(routed, caller.deadline).await;
        };

        let session = admission.admit(&incoming).await?;
        let _timer = admission.durations.begin(method, &admission.runtime.clock);
        check_encoding(&headers)?;

        let deadline = session.caller.deadline;
        let reader = self.reader(body, &incoming, &session.caller);
        let call = Box::new(Call { connection: Arc::clone(self), session, headers, reader });
        let handler = match in_order {
            Some(pattern) => queues::send_in_order(call, pattern).boxed(),
            None => dispatch(method, call),
        };
        self.supervise(handler, deadline).await
    }

    fn reader(&self, body: Body, call: &IncomingCall<'_>, caller: &Caller) -> MessageReader {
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
