//! Commands and queries: sending requests, subscribing to them, and responding.

use kubemq_node::session::Session;
use kubemq_proto::kubemq::{Empty, Subscribe};
use kubemq_proto::strings::Rejection;

use super::call::header;
use super::subscription::Frames;
use super::{Call, Reply, framed};

pub(super) async fn send(mut call: Box<Call>) -> Reply {
    // The response may be a list of channels, which must fit the client's size limit.
    call.limit_responses();
    let agent = header(&call.headers, "user-agent");
    call.session.caller.may_send_ttl_in_millis = agent.contains("grpc-go/") || agent.contains("grpc-java");

    let request = call.request().await?;
    let response = call.session.kubemq().request(request).await?;
    Ok(call.respond(&response))
}

pub(super) async fn subscribe(mut call: Box<Call>) -> Reply {
    let subscribe = call.request().await?;
    let frames = subscribe_to_requests(&call.session, &subscribe).await?;
    Ok(framed::respond(framed::encoded(frames), call.connection.max_message_bytes))
}

/// Subscribes to commands or queries.
pub(crate) async fn subscribe_to_requests(session: &Session, subscribe: &Subscribe) -> Result<Frames, Rejection> {
    Ok(Frames::pubsub(session.kubemq().subscribe_requests(subscribe).await?, session.caller.stop.clone()))
}

pub(super) async fn respond(mut call: Box<Call>) -> Reply {
    let response = call.request().await?;
    call.session.kubemq().respond(response).await?;
    Ok(call.respond(&Empty {}))
}
