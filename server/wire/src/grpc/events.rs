//! Events: publishing, by unary call or on a stream, and subscribing.

use std::num::NonZeroU64;
use std::sync::Arc;

use kubemq_node::kubemq::{events, wants_stored_events};
use kubemq_node::session::events::subscription::WriteProgress;
use kubemq_proto::kubemq::{Event, Result as EventResult, Subscribe};
use kubemq_proto::strings::Rejection;
use kubemq_proto::subscribe::MAX_EVENTS_KEY;
use tonic::{Request, Response, Streaming};

use super::queues::consumer_session;
use super::subscription::Frames;
use super::{Outgoing, RpcResult, Session, duplicates, incoming, session};
use crate::admission::Admission;

/// The max number of results buffered for the connection.
pub const MAX_BUFFERED_RESULTS: usize = 1024;

pub(crate) async fn send(mut request: Request<Event>) -> RpcResult<EventResult> {
    let session = session(&mut request)?;
    let event = request.into_inner();
    Ok(duplicates::respond(session.kubemq().send_event_detailed(event).await?))
}

pub(crate) fn open(
    admission: &Arc<Admission>,
    mut request: Request<Streaming<Event>>,
) -> RpcResult<Outgoing<EventResult>> {
    let session = session(&mut request)?;
    let durations = Arc::clone(&admission.durations.events);
    let requests = incoming::requests(request)?;

    let stop = session.caller.stop.clone();
    let drive = |results| async move { events::serve(&session, requests, results, durations).await };
    Ok(Response::new(Outgoing::start(admission, "events", MAX_BUFFERED_RESULTS, stop, drive)))
}

pub(crate) async fn subscribe(mut request: Request<Subscribe>) -> RpcResult<Frames> {
    let session = consumer_session(&mut request)?;
    let max_events =
        request.metadata().get(MAX_EVENTS_KEY).map(|max_events| max_events.to_str().ok()?.parse::<NonZeroU64>().ok());
    let max_events = max_events.map(|max_events| max_events.ok_or(Rejection::MaxEvents));
    let (frames, written) = subscribe_to_events(&session, &request.into_inner(), max_events).await?;
    let mut response = Response::new(frames);
    if let Some(written) = written {
        response.extensions_mut().insert(written);
    }
    Ok(response)
}

/// Subscribes to events. For stored events, it applies the optional max count and also returns the tracker of which
/// events have been written.
pub(crate) async fn subscribe_to_events(
    session: &Session,
    subscribe: &Subscribe,
    max_events: Option<Result<NonZeroU64, Rejection>>,
) -> Result<(Frames, Option<WriteProgress>), Rejection> {
    let stop = session.caller.stop.clone();
    if !wants_stored_events(subscribe)? {
        return Ok((Frames::pubsub(session.kubemq().subscribe_events(subscribe).await?, stop), None));
    }
    let max_events = max_events.transpose()?;
    let subscription = session.kubemq().subscribe_stored(subscribe).await?;
    let subscription = match max_events {
        Some(max_events) => subscription.limit_to(max_events.get()),
        None => subscription,
    };
    Ok(Frames::stored(subscription, stop))
}
