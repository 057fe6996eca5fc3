//! The events-store loads: publishing on an event stream, and replaying a channel from its first event.

use std::sync::Arc;

use futures_util::StreamExt as _;
use kubemq_cli::client::{one_off_client_id, status_failure};
use kubemq_cli::output::Failure;
use kubemq_proto::kubemq as proto;
use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_runtime::{Clock, Random};

use super::flow::Flow;
use super::meter::Meter;
use super::streams::{self, SEND_EVENTS, SUBSCRIBE_TO_EVENTS};
use super::wire::{EventResponse, ReplayedEvent, Single, Template};
use super::{Service, stream_ended};

/// Max number of responses or events that are counted per lock acquisition.
const COUNT_BATCH: usize = 1024;

/// The channel that a replay reads repeatedly.
#[derive(Clone)]
pub(super) struct ReplayOptions {
    pub(super) channel: String,
    /// Number of events that are stored in it beforehand.
    pub(super) events: u64,
}

/// Publishes at the pace of `flow` until the stream fails.
pub(super) async fn publish(
    service: Service,
    flow: Arc<Flow>,
    templates: Arc<[Template]>,
    meter: Meter,
    clock: Clock,
) -> Failure {
    let requests = streams::paced(Arc::clone(&flow), templates);
    let mut responses = match streams::open::<Single, EventResponse>(service, SEND_EVENTS, requests).await {
        Ok(responses) => responses.ready_chunks(COUNT_BATCH),
        Err(failure) => return failure,
    };
    while let Some(responses) = responses.next().await {
        let now = clock.now();
        let counted = meter.with(|counters| {
            for result in responses {
                match result.map_err(|status| status_failure(&status))? {
                    EventResponse { error: Some(error), .. } => counters.rejected(1, error),
                    EventResponse { id: Some(id), .. } if flow.owns(id) => counters.completed(id.intended, now, 1),
                    _ => return Err(Failure::Failed("a response refers to an event that was never sent".to_owned())),
                }
                flow.completed(1);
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

/// Stores the events that a replay will read.
///
/// # Errors
///
/// Fails if the stream fails or an event is rejected.
pub(super) async fn fill(service: Service, events: u64, template: Template, clock: Clock) -> Result<(), Failure> {
    let flow = Flow::new(clock, 0, events, 1, None, Some(events));
    let requests = streams::paced(flow, Arc::from([template])).take(usize::try_from(events).unwrap_or(usize::MAX));
    let mut responses = streams::open::<Single, EventResponse>(service, SEND_EVENTS, requests).await?;

    let mut stored = 0;
    while let Some(result) = responses.next().await {
        if let Some(error) = result.map_err(|status| status_failure(&status))?.error {
            return Err(Failure::Failed(error));
        }
        stored += 1;
    }
    if stored == events { Ok(()) } else { Err(stream_ended()) }
}

/// Repeatedly reads a channel from its first event to its last, each time with a new client id.
pub(super) async fn replay(
    service: Service,
    options: ReplayOptions,
    random: Random,
    meter: Meter,
    clock: Clock,
) -> Failure {
    loop {
        let subscribe = proto::Subscribe {
            subscribe_type_data: SubscribeType::EventsStore as i32,
            client_id: one_off_client_id(&random),
            channel: options.channel.clone(),
            events_store_type_data: EventsStoreType::StartFromFirst as i32,
            ..proto::Subscribe::default()
        };
        let events = match streams::open(service.clone(), SUBSCRIBE_TO_EVENTS, tokio_stream::once(subscribe)).await {
            Ok(events) => events,
            Err(failure) => return failure,
        };
        if let Err(failure) = read(events, options.events, &meter, &clock).await {
            return failure;
        }
    }
}

async fn read(
    events: tonic::Streaming<ReplayedEvent>,
    count: u64,
    meter: &Meter,
    clock: &Clock,
) -> Result<(), Failure> {
    let mut events = events.ready_chunks(COUNT_BATCH);
    let mut last = 0;
    while last < count {
        let Some(chunk) = events.next().await else { return Err(stream_ended()) };
        let now = clock.now();
        let mut read = 0;
        for event in chunk {
            let ReplayedEvent { sequence } = event.map_err(|status| status_failure(&status))?;
            if sequence != last + 1 {
                return Err(Failure::Failed(format!("received event {sequence} directly after event {last}")));
            }
            last = sequence;
            read += 1;
        }
        // Replayed events have no individual latency.
        meter.with(|counters| counters.completed(now, now, read));
    }
    Ok(())
}
