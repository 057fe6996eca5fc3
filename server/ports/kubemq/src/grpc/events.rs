//! Events: publishing, by unary call or on a stream, and subscribing.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use kubemq_gateway::Session;
use kubemq_gateway::events::WriteProgress;
use kubemq_proto::kubemq::Subscribe;
use kubemq_proto::strings::Rejection;
use kubemq_proto::subscribe::MAX_EVENTS_KEY;
use tonic::body::Body;
use tonic::codegen::http::Response;

use super::calls::decoded;
use super::outgoing::{self, Outgoing};
use super::subscription::{Frames, WriteTrackingBody};
use super::{Call, Reply, duplicates};
use crate::api::{KubemqApi as _, events, wants_stored_events};

/// The max number of results buffered for the connection.
pub const MAX_BUFFERED_RESULTS: usize = 1024;
/// After these times the SDKs report a stored event as failed, without telling the broker.
const SEND_TIMEOUTS: [(&str, Duration); 1] = [("grpc-node", Duration::from_secs(2))];

pub(super) async fn send(mut call: Box<Call>) -> Reply {
    let event = call.request().await?;
    let sent = call.session.kubemq().send_event_detailed(event).await?;
    Ok(duplicates::respond(&call, sent))
}

pub(super) fn open(mut call: Call) -> Response<Body> {
    call.set_send_timeout(&SEND_TIMEOUTS);
    let Call { connection, session, reader, .. } = call;
    let durations = Arc::clone(&connection.durations.events);
    let requests = decoded(reader.messages());

    let stop = session.caller.stop.clone();
    let drive = |results| async move { events::serve(&session, requests, results, durations).await };
    let results = Outgoing::start(&connection, "events", MAX_BUFFERED_RESULTS, stop, drive);
    outgoing::respond(outgoing::encoded(results), connection.max_message_bytes)
}

pub(super) async fn subscribe(mut call: Box<Call>) -> Reply {
    call.session.caller.acceptance = call.client().response_limit.acceptance();
    let max_events =
        call.headers.get(MAX_EVENTS_KEY).map(|max_events| max_events.to_str().ok()?.parse::<NonZeroU64>().ok());
    let max_events = max_events.map(|max_events| max_events.ok_or(Rejection::MaxEvents));

    let subscribe = call.request().await?;
    let (frames, written) = subscribe_to_events(&call.session, &subscribe, max_events).await?;

    let response = outgoing::respond(outgoing::encoded(frames), call.connection.max_message_bytes);
    Ok(match written {
        Some(written) => response.map(|body| Body::new(WriteTrackingBody::new(body, written))),
        None => response,
    })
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
