//! The unary queue calls.

use kubemq_connectors::Pattern;
use kubemq_connectors::remote::{ENQUEUE_IN_ORDER, STORE_EVENTS_IN_ORDER};
use kubemq_node::session::{ResponseLimit, Session};
use kubemq_node::types::acceptance::SizeCheck;
use kubemq_proto::kubemq::{
    AckAllQueueMessagesRequest, AckAllQueueMessagesResponse, QueueMessage, QueueMessagesBatchRequest,
    QueueMessagesBatchResponse, ReceiveQueueMessagesRequest, ReceiveQueueMessagesResponse, SendQueueMessageResult,
};
use kubemq_proto::strings::Rejection;
use tonic::codegen::http::Uri;
use tonic::codegen::http::request::Parts;
use tonic::{Request, Response};

use super::outgoing::PendingAck;
use super::{RpcResult, UnwrittenResponses, duplicates, session, unavailable};
use crate::auth::ConnectionInfo;

/// The header in which a client can declare the largest response that it accepts, in bytes.
const MAX_RESPONSE_HEADER: &str = "kubemq-largest-answer";

/// The user agents of gRPC libraries, the setting that lets each one receive more than 4 MB, and when it checks the
/// size. Libraries without a setting here have the same default, but their SDKs raise it and send the same user agent.
const LIBRARIES: [(&str, Option<(&str, SizeCheck)>); 6] = [
    (
        "grpc-python",
        Some(("max_receive_size in its configuration (grpc.max_receive_message_length)", SizeCheck::AtEnd)),
    ),
    (
        "tonic/",
        Some(("max_receive_message_size in its configuration (max_decoding_message_size)", SizeCheck::AtPrefix)),
    ),
    ("grpc-go", None),
    ("grpc-java", None),
    ("grpc-node", None),
    ("grpc-dotnet", None),
];

/// The headers by which a proxy that terminates HTTP/2 shows itself.
const PROXY_HEADERS: [&str; 4] = ["x-forwarded-for", "x-forwarded-proto", "forwarded", "via"];

/// Marks a batch that a bridge sends in strict order, with the pattern of its messages.
#[derive(Clone, Copy)]
pub(super) struct InOrder(Pattern);

impl InOrder {
    /// Turns a call of a method for such batches into a marked `SendQueueMessagesBatch`, whose messages, limits and
    /// metrics it shares. KubeMQ's service definition does not have these methods.
    pub(super) fn route(call: &mut Parts) {
        let pattern = match call.uri.path() {
            ENQUEUE_IN_ORDER => Pattern::Queue,
            STORE_EVENTS_IN_ORDER => Pattern::EventsStore,
            _ => return,
        };

        call.uri = Uri::from_static("/kubemq.kubemq/SendQueueMessagesBatch");
        call.extensions.insert(Self(pattern));
    }
}

pub(crate) async fn send(mut request: Request<QueueMessage>) -> RpcResult<SendQueueMessageResult> {
    let result = session(&mut request)?.kubemq().send_detailed(request.into_inner()).await;
    result.map(duplicates::respond).map_err(unavailable)
}

pub(crate) async fn send_batch(
    mut request: Request<QueueMessagesBatchRequest>,
) -> RpcResult<QueueMessagesBatchResponse> {
    let session = session(&mut request)?;
    if let Some(InOrder(pattern)) = request.extensions_mut().remove() {
        let result = Box::pin(session.kubemq().store_in_order(pattern, request.into_inner())).await;
        return result.map(Response::new).map_err(unavailable);
    }

    let result = session.kubemq().send_batch_detailed(request.into_inner()).await;
    Ok(duplicates::respond(result.map_err(unavailable)??))
}

pub(crate) async fn receive(
    mut request: Request<ReceiveQueueMessagesRequest>,
) -> RpcResult<ReceiveQueueMessagesResponse> {
    let result = consumer_session(&mut request)?.kubemq().receive(request.into_inner()).await;
    let (received, reservation, deferred_ack) = result.map_err(unavailable)?;
    let mut response = Response::new(received);
    let unwritten = UnwrittenResponses::default();
    unwritten.add(reservation);
    response.extensions_mut().insert(unwritten);
    if let Some(deferred_ack) = deferred_ack {
        response.extensions_mut().insert(PendingAck::from(deferred_ack));
    }
    Ok(response)
}

pub(crate) async fn ack_all(
    mut request: Request<AckAllQueueMessagesRequest>,
) -> RpcResult<AckAllQueueMessagesResponse> {
    let result = session(&mut request)?.kubemq().ack_all_messages(request.into_inner()).await;
    result.map(Response::new).map_err(unavailable)
}

/// Returns the session of a consumer, including the largest response that it accepts.
pub(crate) fn consumer_session<T>(request: &mut Request<T>) -> Result<Session, Rejection> {
    let mut session = session(request)?;
    session.caller.response_limit = response_limit(request);
    Ok(session)
}

fn response_limit<T>(request: &Request<T>) -> ResponseLimit {
    let text = |name: &str| request.metadata().get(name).and_then(|text| text.to_str().ok());
    let seen = || request.extensions().get::<ConnectionInfo>().cloned().unwrap_or_default().seen;
    if let Some(bytes) = text(MAX_RESPONSE_HEADER).and_then(|bytes| bytes.parse().ok()) {
        return ResponseLimit::declared(bytes, seen());
    }

    // Applications put their own name before the library's.
    let mut products = text("user-agent").unwrap_or_default().split(' ');
    let library = products.find_map(|product| LIBRARIES.iter().find(|(name, _)| product.starts_with(name)));
    match library {
        Some((_, Some((setting, check)))) => {
            let is_direct = !PROXY_HEADERS.iter().any(|name| request.metadata().contains_key(*name));
            ResponseLimit::unless_raised(setting, is_direct.then_some(*check), seen())
        }
        _ => ResponseLimit::default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_with_a_size_limit_are_recognized_anywhere_in_the_user_agent() {
        let rows = [
            ("grpc-python/1.62.0 grpc-c/39.0.0 (linux; chttp2)", true),
            ("grpc-python-asyncio/1.62.0", true),
            ("tonic/0.12.3", true),
            ("mine/1.0 tonic/0.14.9", true),
            ("my program grpc-python/1.62.0", true),
            ("mine/1.0 grpc-go/1.53.0", false),
            ("grpc-node-js/1.10", false),
            ("curl/8.0", false),
        ];
        for (agent, expected) in rows {
            let mut request = Request::new(());
            request.metadata_mut().insert("user-agent", agent.parse().unwrap());
            assert_eq!(response_limit(&request).is_known(), expected, "{agent}");
            request.metadata_mut().insert(MAX_RESPONSE_HEADER, "1000000".parse().unwrap());
            assert!(response_limit(&request).is_known(), "the client declared its limit");
        }
        assert!(!response_limit(&Request::new(())).is_known());
    }
}
