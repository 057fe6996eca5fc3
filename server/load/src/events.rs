//! The pub/sub events load. Events are published on a stream, and are complete when every subscriber has received them.

use std::sync::Arc;

use futures_util::StreamExt as _;
use kubemq_cli::client::status_failure;
use kubemq_cli::output::Failure;
use kubemq_runtime::Clock;
use tonic::Streaming;

use super::flow::Flow;
use super::meter::Meter;
use super::wire::{EventResponse, Received, Single, Template};
use super::{Service, stream_ended, streams};

/// Max number of events that are counted per lock acquisition.
const COUNT_BATCH: usize = 1024;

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
    let events = streams::paced(Arc::clone(&flow), templates);
    let mut responses = match streams::open::<Single, EventResponse>(service, streams::SEND_EVENTS, events).await {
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
