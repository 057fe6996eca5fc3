//! The unary queue calls.

use kubemq_broker::Kind;
use kubemq_proto::{ENQUEUE_IN_ORDER, STORE_EVENTS_IN_ORDER};
use tonic::codegen::http::HeaderMap;

use super::calls::header;
use super::outgoing::with_deferred_ack;
use super::{Call, Reply, UnwrittenResponses, duplicates, unavailable};
use crate::api::KubemqApi as _;
use crate::api::sizes::{ObservedSizes, ResponseLimit, SizeCheck};

pub(super) const BATCH_METHOD: &str = "SendQueueMessagesBatch";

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

/// Returns the pattern of the messages, if `path` is that of a batch which a bridge sends in strict order. KubeMQ's service
/// definition does not have these methods. They share the messages, limits and metrics of [`BATCH_METHOD`].
pub(super) fn in_order_pattern(path: &str) -> Option<Kind> {
    match path {
        ENQUEUE_IN_ORDER => Some(Kind::Queue),
        STORE_EVENTS_IN_ORDER => Some(Kind::EventsStore),
        _ => None,
    }
}

pub(super) async fn send(mut call: Box<Call>) -> Reply {
    let message = call.request().await?;
    let sent = call.session.kubemq().send_detailed(message).await.map_err(unavailable)?;
    Ok(duplicates::respond(&call, sent))
}

pub(super) async fn send_batch(mut call: Box<Call>) -> Reply {
    let batch = call.request().await?;
    let sent = call.session.kubemq().send_batch_detailed(batch).await.map_err(unavailable)??;
    Ok(duplicates::respond(&call, sent))
}

pub(super) async fn send_in_order(mut call: Box<Call>, pattern: Kind) -> Reply {
    let batch = call.request().await?;
    let response = call.session.kubemq().store_in_order(pattern, batch).await.map_err(unavailable)?;
    Ok(call.respond(&response))
}

pub(super) async fn receive(mut call: Box<Call>) -> Reply {
    let client = call.client();
    let request = call.request().await?;
    let (received, reservation, deferred_ack) =
        call.session.kubemq().for_client(&client).receive(request).await.map_err(unavailable)?;

    let mut response = call.respond(&received);
    if let Some(deferred_ack) = deferred_ack {
        response = response.map(|body| with_deferred_ack(body, deferred_ack));
    }

    let unwritten = UnwrittenResponses::default();
    unwritten.add(reservation);
    Ok(unwritten.hold_in(response))
}

pub(super) async fn ack_all(mut call: Box<Call>) -> Reply {
    let request = call.request().await?;
    let response = call.session.kubemq().ack_all_messages(request).await.map_err(unavailable)?;
    Ok(call.respond(&response))
}

/// Returns the largest response that a client accepts.
pub(super) fn response_limit(headers: &HeaderMap, seen: &ObservedSizes) -> ResponseLimit {
    if let Ok(bytes) = header(headers, MAX_RESPONSE_HEADER).parse() {
        return ResponseLimit::declared(bytes, seen.clone());
    }

    // Applications put their own name before the library's.
    let mut products = header(headers, "user-agent").split(' ');
    let library = products.find_map(|product| LIBRARIES.iter().find(|(name, _)| product.starts_with(name)));
    match library {
        Some((_, Some((setting, check)))) => {
            let is_direct = !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name));
            ResponseLimit::unless_raised(setting, is_direct.then_some(*check), seen.clone())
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
        let seen = ObservedSizes::default();
        for (agent, expected) in rows {
            let mut headers = HeaderMap::new();
            headers.insert("user-agent", agent.parse().unwrap());
            assert_eq!(response_limit(&headers, &seen).is_known(), expected, "{agent}");
            headers.insert(MAX_RESPONSE_HEADER, "1000000".parse().unwrap());
            assert!(response_limit(&headers, &seen).is_known(), "the client declared its limit");
        }
        assert!(!response_limit(&HeaderMap::new(), &seen).is_known());
    }
}
