//! Opens the streams of a load, and produces their requests.

use std::sync::Arc;

use futures_util::Stream;
use kubemq_cli::client::{MAX_MESSAGE_BYTES, status_failure};
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Status, Streaming};

use super::Service;
use super::flow::Flow;
use super::wire::{Incoming, Outgoing, Single, Template, Wire};

pub(super) const SEND_EVENTS: &str = "/kubemq.kubemq/SendEventsStream";
pub(super) const SUBSCRIBE_TO_EVENTS: &str = "/kubemq.kubemq/SubscribeToEvents";

/// Calls the method at `path`, and returns its responses.
pub(super) async fn open<E: Outgoing, D: Incoming>(
    service: Service,
    path: &'static str,
    requests: impl Stream<Item = E> + Send + 'static,
) -> Result<Streaming<D>, Failure> {
    let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(MAX_MESSAGE_BYTES);
    grpc.ready().await.map_err(|error| status_failure(&Status::from_error(error.into())))?;

    let path = PathAndQuery::from_static(path);
    let responses = grpc.streaming(Request::new(requests), path, Wire::<E, D>::default()).await;
    responses.map(tonic::Response::into_inner).map_err(|status| status_failure(&status))
}

/// Subscribes to the events, commands or queries of `channel`. Every one sent after this returns is received.
pub(super) async fn subscribe<D: Incoming>(
    service: Service,
    kind: SubscribeType,
    client_id: &str,
    channel: &str,
) -> Result<Streaming<D>, Failure> {
    let path = if kind == SubscribeType::Events { SUBSCRIBE_TO_EVENTS } else { "/kubemq.kubemq/SubscribeToRequests" };
    let subscribe = proto::Subscribe {
        subscribe_type_data: kind.into(),
        client_id: client_id.to_owned(),
        channel: channel.to_owned(),
        ..proto::Subscribe::default()
    };
    open(service, path, tokio_stream::once(subscribe)).await
}

/// Returns the requests of one stream, sent round-robin to the channels as soon as the flow allows.
pub(super) fn paced(flow: Arc<Flow>, templates: Arc<[Template]>) -> impl Stream<Item = Single> + Send + 'static {
    let mut turn = 0;
    futures_util::stream::poll_fn(move |context| {
        flow.poll_next(context).map(|id| {
            turn = (turn + 1) % templates.len();
            id.map(|id| Single { id, template: templates[turn].clone() })
        })
    })
}
