//! Events: publishing, by single request or on a WebSocket, and subscribing.

use axum::extract::{OriginalUri, State};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use kubemq_gateway::Session;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, EventReceive, Result as EventResult};
use kubemq_replica::connection::Connection;

use super::Rest;
use super::envelope::{RestError, RestResult};
use super::idempotency::{Idempotent, ok_sent};
use super::middleware::Admitted;
use super::request::{JsonToStore, Query};
use super::socket::{CloseCode, Disconnected, Socket};
use super::trace_headers::Traced;
use super::upgrade::Upgrade;
use crate::api::{KubemqApi as _, Sent};
use crate::grpc::subscribe_to_events;

/// The max number of events on one WebSocket that are waiting for their result.
const MAX_IN_FLIGHT: usize = 256;
/// The error for a frame that is not a valid event.
const INVALID_EVENT_ERROR: &str = "Error 202: marshal object error";

pub(super) async fn send(
    Idempotent(Traced(session, trace)): Idempotent,
    JsonToStore(mut event, _memory): JsonToStore<Event>,
) -> RestResult {
    trace.copy_to(&mut event.tags);
    Ok(ok_sent(publish(&session, event).await?))
}

/// Publishes or stores an event.
async fn publish(session: &Session, event: Event) -> Result<Sent<EventResult>, RestError> {
    let is_stored = event.store;
    let sent = session.kubemq().send_event_detailed(event).await?;
    if is_stored && !sent.response.sent { Err(RestError::Other(sent.response.error)) } else { Ok(sent) }
}

pub(super) async fn open(Admitted(session): Admitted, upgrade: Upgrade) -> RestResult {
    // The handshake waits instead of the events, which would be lost if the client closed the socket meanwhile.
    session.gateway().messaging().wait_for_remote_subscriptions().await;

    Ok(upgrade.accept(move |mut socket| async move {
        let code = tokio::select! {
            biased;
            // The outcome of events in flight is unknown, so the client sends them again.
            () = session.caller.stop.raised() => Ok(CloseCode::Away),
            published = publish_all(&mut socket, &session) => published.map(|()| CloseCode::Normal),
        };
        if let Ok(code) = code {
            socket.close(code).await;
        }
    }))
}

/// Responds to each event with its result, in order, until the client closes.
async fn publish_all(socket: &mut Socket, session: &Session) -> Result<(), Disconnected> {
    let mut in_flight = FuturesOrdered::new();
    let mut is_open = true;
    while is_open || !in_flight.is_empty() {
        let result = tokio::select! {
            biased;
            Some(result) = in_flight.next() => result,
            event = socket.next(), if is_open && in_flight.len() < MAX_IN_FLIGHT => {
                match event? {
                    Some(text) => in_flight.push_back(async move {
                        match text.parse() {
                            Ok((event, _memory)) => publish(session, event).await.map(|sent| sent.response).map_err(|error| error.to_string()),
                            Err(RestError::TooManyElements(error)) => Err(error.to_string()),
                            Err(_) => Err(INVALID_EVENT_ERROR.to_owned()),
                        }
                    }),
                    None => is_open = false,
                }
                continue;
            }
        };
        let result = result.unwrap_or_else(|error| EventResult { error, ..EventResult::default() });
        socket.send(&result).await?;
    }
    Ok(())
}

pub(super) async fn subscribe(
    State(rest): State<Rest>,
    Admitted(mut session): Admitted,
    OriginalUri(uri): OriginalUri,
    upgrade: Upgrade,
) -> RestResult {
    let kinds = [("events", SubscribeType::Events), ("events_store", SubscribeType::EventsStore)];
    let subscribe = Query::from_uri(&uri).subscribe(kinds)?;
    let connection = Connection::over_network(rest.admission.runtime.clock.clone());
    session.caller.connection = connection.clone();
    let (frames, written) = subscribe_to_events(&session, &subscribe, None).await?;
    Ok(upgrade.accept(move |socket| socket.stream_subscription::<EventReceive>(frames, connection, written)))
}
