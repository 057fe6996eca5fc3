//! The pub/sub events load. Events are published on a stream, and are complete when every subscriber has received them.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt as _};
use kubemq_cli::client::{MAX_MESSAGE_BYTES, status_failure};
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_runtime::Clock;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Streaming};

use super::flow::Flow;
use super::meter::Meter;
use super::wire::{Received, Single, Template, Wire};
use super::{Service, stored, stream_ended};

/// Max number of events that are counted per lock acquisition.
const COUNT_BATCH: usize = 1024;

/// Subscribes to `channel`. Every event published after this returns is received.
pub(super) async fn subscribe(
    service: Service,
    client_id: &str,
    channel: &str,
) -> Result<Streaming<Received>, Failure> {
    let subscribe = proto::Subscribe {
        subscribe_type_data: SubscribeType::Events.into(),
        client_id: client_id.to_owned(),
        channel: channel.to_owned(),
        ..proto::Subscribe::default()
    };
    let mut grpc = tonic::client::Grpc::new(service).max_decoding_message_size(MAX_MESSAGE_BYTES);
    grpc.ready().await.map_err(|error| status_failure(&tonic::Status::from_error(error.into())))?;
    let path = PathAndQuery::from_static("/kubemq.kubemq/SubscribeToEvents");
    let codec = Wire::<proto::Subscribe, Received>::default();
    let result = grpc.server_streaming(Request::new(subscribe), path, codec).await;
    result.map(tonic::Response::into_inner).map_err(|status| status_failure(&status))
}

/// Counts received events until the subscription fails.
pub(super) async fn receive(events: Streaming<Received>, flow: Arc<Flow>, meter: Meter, clock: Clock) -> Failure {
    let mut events = events.ready_chunks(COUNT_BATCH);
    while let Some(events) = events.next().await {
        let now = clock.now();
        let mut failure = None;
        let mut own = 0;
        meter.with(|counters| {
            for event in events {
                match event {
                    Ok(Received(Some(id))) if flow.owns(id) => {
                        counters.completed(id.intended, now, 1);
                        own += 1;
                    }
                    // Another client publishes to this channel too.
                    Ok(_) => {}
                    Err(status) => failure = Some(status_failure(&status)),
                }
            }
        });
        if let Some(failure) = failure {
            return failure;
        }
        flow.completed(own);
        flow.wake();
    }
    stream_ended()
}

/// Publishes at the pace of `flow` until the stream fails. Each event counts as one message per subscriber.
pub(super) async fn publish(
    service: Service,
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    receivers: u64,
    meter: Meter,
) -> Failure {
    let events = EventStream { flow: Arc::clone(&flow), templates, turn: 0 };
    let mut responses = match stored::open(service, events).await {
        Ok(responses) => responses,
        Err(failure) => return failure,
    };
    // The broker responds only to rejected events.
    while let Some(result) = responses.next().await {
        match result {
            Ok(result) => meter.with(|counters| counters.rejected(receivers, result.error.unwrap_or_default())),
            Err(status) => return status_failure(&status),
        }
        flow.completed(receivers);
        flow.wake();
    }
    stream_ended()
}

/// The events of one stream, sent round-robin to the channels as soon as the flow allows.
struct EventStream {
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    turn: usize,
}

impl Stream for EventStream {
    type Item = Single;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Single>> {
        let Some(id) = ready!(self.flow.poll_next(context)) else { return Poll::Ready(None) };
        self.turn = (self.turn + 1) % self.templates.len();
        let template = self.templates[self.turn].clone();
        Poll::Ready(Some(Single { id, template }))
    }
}
