//! Downstream settlements whose transaction is on another node. Nodes exchange KubeMQ's own request and response.

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use kubemq_gateway::{Caller, Gateway, Identity, Session};
use kubemq_node::OpenedNode;
use kubemq_proto::kubemq::{QueuesDownstreamRequest, QueuesDownstreamResponse as Response};
use kubemq_proto::strings::Rejection;
use kubemq_replica::links::{PortRequest, PortResponse, Rejected, Route};
use kubemq_runtime::OnFailure;
use prost::Message as _;

use super::settlement::{apply, destination, empty_response, error_response};

/// The response or error for the client, if there is one.
pub(super) type RemoteResult = Result<Option<Response>, Rejection>;

/// Forwards `request` to the node that has its transaction. Returns `None` if there are no other nodes.
pub(super) fn forward_settlement(
    session: &Session,
    request: &QueuesDownstreamRequest,
) -> Option<BoxFuture<'static, RemoteResult>> {
    let response = session.settler().forward_settlement(&request.encode_to_vec().into())?;
    let decoded = async move {
        let bytes = response.await?;
        Ok(if bytes.is_empty() { None } else { Response::decode(bytes).ok() })
    };
    Some(decoded.boxed())
}

/// Makes a node execute the settlements that other nodes forward to it.
pub fn attach(node: &mut OpenedNode) {
    let gateway = node.gateway().clone();

    node.serve_requests(Route::SETTLEMENTS, Box::new(move |request| settle_forwarded(&gateway, request)));
}

/// Executes a settlement that another node forwarded, and yields the encoded response for the client, which is empty if
/// the client gets none. Yields no bytes if the transaction is not here. Rejects a request that is malformed or whose
/// outcome is unknown.
fn settle_forwarded(gateway: &Gateway, forwarded: PortRequest) -> BoxFuture<'static, PortResponse> {
    let Ok(request) = &QueuesDownstreamRequest::decode(forwarded.body) else {
        return std::future::ready(Err(Rejected)).boxed();
    };

    let identity = forwarded.identity.map(Identity::of).unwrap_or_default();
    // The client's own node has already applied the access policy.
    let session = gateway.session(Caller { identity, ..Caller::default() });
    let found = session.settler().transactions().find(&request.ref_transaction_id, &request.client_id);
    let (Some(found), Ok(to)) = (found, destination(&session, &request.client_id, request)) else {
        return std::future::ready(Ok(None)).boxed();
    };

    let response = empty_response(request);
    let (settling, mut reply) = apply(&session, found, request, to).into_response(&session, &response);
    let executed = |reply: Option<Response>| {
        let bytes = reply.map_or_else(Vec::new, |reply| reply.encode_to_vec());
        Ok(Some(bytes.into()))
    };
    let Some(mut settling) = settling else { return std::future::ready(executed(reply)).boxed() };

    // A task of its own finishes the settlement even if the caller stops waiting for it.
    let finish = async move {
        let outcomes = settling.submitted().await;
        let rejection = settling.finish(&session, outcomes);
        reply = reply.or_else(|| rejection.map(|rejection| error_response(&session, response, &rejection)));
        reply
    };
    let finishing = gateway.runtime().tasks.spawn("settle", OnFailure::Log, finish);
    async move { finishing.await.map_or(Err(Rejected), executed) }.boxed()
}
