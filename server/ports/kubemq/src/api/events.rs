//! Sending events, singly or on a stream, and subscribing to them.
//!
//! On a stream, an event that is not stored gets a result only if it is rejected.

use std::convert::Infallible;
use std::sync::Arc;

use futures_util::Stream;
use kubemq_broker::Kind;
use kubemq_formats::Message;
use kubemq_gateway::client_limits::RequestSummary;
use kubemq_gateway::events::{StoredSubscription, Subscription};
use kubemq_gateway::send::publishing::Publishing;
use kubemq_gateway::send::{Producer, Published, publishing};
use kubemq_gateway::stream::Ended;
use kubemq_gateway::{Error, Session, error_text};
use kubemq_proto::kubemq::{Event, Result as EventResult, Subscribe};
use kubemq_proto::strings::Rejection;
use kubemq_runtime::latency::Latency;
use kubemq_runtime::sync::mpsc;
use kubemq_status::traffic::Side;
use prost::Message as _;

use super::queues::require_leader;
use super::{Api, Sent, validate};

impl Api<'_> {
    /// Sends or stores one event, as its `store` field says.
    ///
    /// # Errors
    ///
    /// If the event is invalid or not allowed, or there is no leader to store it. Other failures are in the result.
    pub async fn send_event(self, event: Event) -> Result<EventResult, Rejection> {
        Ok(self.send_event_detailed(event).await?.response)
    }

    /// Like [`Api::send_event`], and tells whether the event is a duplicate.
    ///
    /// # Errors
    ///
    /// The same.
    pub async fn send_event_detailed(self, event: Event) -> Result<Sent<EventResult>, Rejection> {
        let published = if self.session.sender().routing().is_route(&event.channel) {
            // Boxed, so that the future of every other event stays small.
            Box::pin(self.session.sender().route_event(kind_of(&event), event.into())).await?
        } else if event.store {
            self.session.events().store_event(event.into()).await?
        } else {
            self.session.events().send_event(event.into()).await?
        };
        require_leader(&published).map_err(Error::from)?;
        Ok(Sent::new([published], |[published]| event_result(published)))
    }

    /// Subscribes to events that are not stored.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_events(self, subscribe: &Subscribe) -> Result<Subscription, Rejection> {
        validate::no_start(subscribe).inspect_err(|_| self.session.count_rejected(Kind::Events, Side::Receive))?;
        Ok(self.session.events().subscribe_events(&subscribe.into()).await?)
    }

    /// Subscribes to stored events.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed, or the node cannot serve it now.
    pub async fn subscribe_stored(self, subscribe: &Subscribe) -> Result<StoredSubscription, Rejection> {
        let position = validate::start(subscribe, &self.session.caller.identity, self.session.subscription_mode())
            .inspect_err(|_| self.session.count_rejected(Kind::EventsStore, Side::Receive))?;
        Ok(self.session.stored_events().subscribe_stored(&subscribe.into(), position).await?)
    }
}

fn kind_of(event: &Event) -> Kind {
    if event.store { Kind::EventsStore } else { Kind::Events }
}

fn event_result(Published { id, result }: Published) -> EventResult {
    EventResult { event_id: id, sent: result.is_ok(), error: result.err().map(error_text).unwrap_or_default() }
}

/// Serves one stream of events until it ends, and records the latency of each. Results are sent in the order of their
/// events.
///
/// # Errors
///
/// The error that ended the event stream. The client no longer reads results then.
pub async fn serve<S, E>(
    session: &Session,
    events: S,
    results: mpsc::Sender<EventResult>,
    latencies: Arc<Latency>,
) -> Result<Ended, E>
where
    S: Stream<Item = Result<Event, E>> + Send + Unpin,
{
    publishing::serve::<EventStream, S, E>(session, events, results, latencies, |never| match never {}).await
}

/// The protocol of an event stream. Events that are not stored are sent once all available requests are staged.
struct EventStream;

/// Tells which results of a group belong to routed events that are not stored themselves. The client gets those only if
/// they are errors.
#[derive(Default)]
struct PendingEvents {
    results: usize,
    /// Their indexes, ascending.
    silent: Vec<usize>,
}

impl Publishing for EventStream {
    type Request = Event;
    type Malformed = Infallible;
    type Response = EventResult;
    type Pending = PendingEvents;

    const REQUESTS_PER_YIELD: usize = 256;
    const HAS_LIVE_EVENTS: bool = true;

    fn stores(event: &Event) -> bool {
        event.store
    }

    fn summarize(event: &Event) -> RequestSummary {
        RequestSummary { client: event.client_id.clone(), bytes: event.encoded_len(), awaits_result: event.store }
    }

    fn stage(event: Event, producer: &mut Producer<'_>, pending: &mut PendingEvents) -> Result<bool, Infallible> {
        if producer.is_route(&event.channel) {
            pending.silent.extend((!event.store).then_some(pending.results));
            producer.fan_out(kind_of(&event), Message::from(event).into());
        } else if event.store {
            producer.store_event(event.into());
        } else if !producer.send_event(event.into()) {
            return Ok(false);
        }
        pending.results += 1;
        Ok(true)
    }

    fn responses(_: &Session, pending: PendingEvents, results: Vec<Published>) -> Vec<EventResult> {
        let is_silent = |index: &usize| pending.silent.binary_search(index).is_ok();
        let reported = results.into_iter().enumerate().filter(|(index, it)| it.result.is_err() || !is_silent(index));
        reported.map(|(_, published)| event_result(published)).collect()
    }
}
