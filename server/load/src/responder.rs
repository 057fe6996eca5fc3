//! The responder for commands and queries. It responds to each request immediately, using one task per connection.

use std::future::poll_fn;
use std::task::Poll;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq as proto;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status, Streaming};

use super::wire::{EmptyResponse, IncomingRequest, Wire};
use super::{Service, stream_ended};

/// Responds to requests until the subscription or a response fails.
pub(super) async fn respond(service: Service, mut incoming: Streaming<IncomingRequest>, client_id: String) -> Failure {
    let grpc = tonic::client::Grpc::new(service);
    let mut responses = FuturesUnordered::new();
    loop {
        let ended = poll_fn(|context| {
            loop {
                match incoming.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(incoming))) => responses.push(reply(grpc.clone(), incoming, client_id.clone())),
                    Poll::Ready(Some(Err(status))) => return Poll::Ready(Some(status_failure(&status))),
                    Poll::Ready(None) => return Poll::Ready(Some(stream_ended())),
                    Poll::Pending => break,
                }
            }
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some(reply)) => Poll::Ready(reply.err().map(|status: Status| status_failure(&status))),
                // `None` means that no response is in progress. The next request wakes this task.
                Poll::Ready(None) | Poll::Pending => Poll::Pending,
            }
        })
        .await;
        if let Some(failure) = ended {
            return failure;
        }
    }
}

async fn reply(
    mut grpc: tonic::client::Grpc<Service>,
    incoming: IncomingRequest,
    client_id: String,
) -> Result<(), Status> {
    let response = proto::Response {
        client_id,
        request_id: incoming.request_id,
        reply_channel: incoming.reply_channel,
        executed: true,
        timestamp: 1,
        ..proto::Response::default()
    };
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static("/kubemq.kubemq/SendResponse");
    grpc.unary(Request::new(response), path, Wire::<proto::Response, EmptyResponse>::default()).await.map(|_| ())
}
