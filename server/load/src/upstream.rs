//! The load of an upstream stream, which carries publishes in one direction and their confirmations in the other.

use std::sync::Arc;

use futures_util::StreamExt as _;
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_runtime::Clock;

use super::flow::Flow;
use super::meter::Meter;
use super::wire::{Single, Template, Upstream, UpstreamResponse};
use super::{Service, stream_ended, streams};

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
    let as_batch = move |Single { id, template }: Single| Upstream { id, count: batch, template };
    let requests = streams::paced(Arc::clone(&flow), templates).map(as_batch);
    let path = "/kubemq.kubemq/QueuesUpstream";
    let mut responses = match streams::open::<Upstream, UpstreamResponse>(service, path, requests).await {
        Ok(responses) => responses.ready_chunks(COUNT_BATCH),
        Err(failure) => return failure,
    };
    while let Some(responses) = responses.next().await {
        let now = clock.now();
        let counted = meter.with(|counters| {
            for result in responses {
                let result = result.map_err(|status| status_failure(&status))?;
                let refused = if result.error.is_some() && result.results < batch { batch } else { result.rejected };
                if let Some(error) = result.error {
                    counters.rejected(refused, error);
                }
                let Some(id) = result.id.filter(|&id| flow.owns(id)) else {
                    return Err(Failure::Failed("a response refers to a request that was never sent".to_owned()));
                };
                if complete_on == CompleteOn::AnyResponse {
                    counters.completed(id.intended, now, batch - refused.min(batch));
                    flow.completed(batch);
                } else {
                    flow.completed(refused.min(batch));
                }
            }
            Ok(())
        });
        if let Err(failure) = counted {
            return failure;
        }
        flow.wake();
    }
    stream_ended()
}
