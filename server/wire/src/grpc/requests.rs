//! Commands and queries: sending requests, subscribing to them, and responding.

use kubemq_proto::kubemq::{Empty, Request as KubemqRequest, Response as KubemqResponse, Subscribe};
use kubemq_proto::strings::Rejection;
use tonic::{Request, Response};

use super::queues::consumer_session;
use super::subscription::Frames;
use super::{RpcResult, Session, session};

pub(crate) async fn send(mut request: Request<KubemqRequest>) -> RpcResult<KubemqResponse> {
    // The response may be a list of channels, which must fit the client's size limit.
    let session = consumer_session(&mut request)?;
    Ok(Response::new(session.kubemq().request(request.into_inner()).await?))
}

pub(crate) async fn subscribe(mut request: Request<Subscribe>) -> RpcResult<Frames> {
    let session = session(&mut request)?;
    Ok(Response::new(subscribe_to_requests(&session, &request.into_inner()).await?))
}

/// Subscribes to commands or queries.
pub(crate) async fn subscribe_to_requests(session: &Session, subscribe: &Subscribe) -> Result<Frames, Rejection> {
    Ok(Frames::pubsub(session.kubemq().subscribe_requests(subscribe).await?, session.caller.stop.clone()))
}

pub(crate) async fn respond(mut request: Request<KubemqResponse>) -> RpcResult<Empty> {
    session(&mut request)?.kubemq().respond(request.into_inner()).await?;
    Ok(Response::new(Empty {}))
}
