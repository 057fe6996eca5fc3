//! Commands and queries: sending requests, subscribing to them, and responding.

use kubemq_gateway::Session;
use kubemq_proto::kubemq::{Empty, Subscribe};
use kubemq_proto::strings::Rejection;

use super::subscription::Frames;
use super::{Call, Reply, outgoing};
use crate::api::KubemqApi as _;

pub(super) async fn send(mut call: Box<Call>) -> Reply {
    let client = call.client();
    let request = call.request().await?;
    let response = call.session.kubemq().for_client(&client).request(request).await?;
    Ok(call.respond(&response))
}

pub(super) async fn subscribe(mut call: Box<Call>) -> Reply {
    let subscribe = call.request().await?;
    let frames = subscribe_to_requests(&call.session, &subscribe).await?;
    Ok(outgoing::respond(outgoing::encoded(frames), call.connection.max_message_bytes))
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
