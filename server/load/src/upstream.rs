//! The load of an upstream stream, which carries publishes in one direction and their confirmations in the other.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::{Stream, StreamExt as _};
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_runtime::Clock;
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;

use super::flow::Flow;
use super::meter::Meter;
use super::wire::{Template, Upstream, UpstreamResponse, Wire};
use super::{Service, stream_ended};

/// Max number of responses that are counted per lock acquisition.
const COUNT_BATCH: usize = 1024;

/// Which responses complete a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CompleteOn {
    /// Every response completes the message and frees its slot in the window.
    AnyResponse,
    /// Only a rejection completes the message here. Otherwise its consumer completes it.
    RejectionOnly,
}

/// Publishes at the pace of `flow` until the stream fails.
pub(super) async fn publish(
    service: Service,
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    batch: u64,
    complete_on: CompleteOn,
    meter: Meter,
    clock: Clock,
) -> Failure {
    let requests = RequestStream { flow: Arc::clone(&flow), templates, batch, turn: 0 };
    let mut grpc = tonic::client::Grpc::new(service);
    if let Err(error) = grpc.ready().await {
        return status_failure(&tonic::Status::from_error(error.into()));
    }
    let path = PathAndQuery::from_static("/kubemq.kubemq/QueuesUpstream");
    let stream = match grpc.streaming(Request::new(requests), path, Wire::<Upstream, UpstreamResponse>::default()).await
    {
        Ok(response) => response.into_inner(),
        Err(status) => return status_failure(&status),
    };
    let mut responses = stream.ready_chunks(COUNT_BATCH);
    while let Some(responses) = responses.next().await {
        let now = clock.now();
        let mut failure = None;
        meter.with(|counters| {
            for result in responses {
                let result = match result {
                    Ok(result) => result,
                    Err(status) => {
                        failure = Some(status_failure(&status));
                        return;
                    }
                };
                let refused = if result.error.is_some() && result.results < batch { batch } else { result.rejected };
                if let Some(error) = result.error {
                    counters.rejected(refused, error);
                }
                let Some(id) = result.id.filter(|&id| flow.owns(id)) else {
                    failure = Some(Failure::Failed("a response refers to a request that was never sent".to_owned()));
                    return;
                };
                if complete_on == CompleteOn::AnyResponse {
                    counters.completed(id.intended, now, batch - refused.min(batch));
                    flow.completed(batch);
                } else {
                    flow.completed(refused.min(batch));
                }
            }
        });
        if let Some(failure) = failure {
            return failure;
        }
        flow.wake();
    }
    stream_ended()
}

/// The requests of one stream, sent round-robin to the channels as soon as the flow allows.
struct RequestStream {
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    batch: u64,
    turn: usize,
}

impl Stream for RequestStream {
    type Item = Upstream;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Upstream>> {
        let Some(id) = ready!(self.flow.poll_next(context)) else { return Poll::Ready(None) };
        self.turn = (self.turn + 1) % self.templates.len();
        let template = self.templates[self.turn].clone();
        Poll::Ready(Some(Upstream { id, count: self.batch, template }))
    }
}
