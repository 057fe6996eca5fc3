//! Test helpers for the events store: storing events, subscribing, and reading with a timeout.

use std::time::Duration;

use kubemq_proto::kubemq::subscribe::{EventsStoreType, SubscribeType};
use kubemq_proto::kubemq::{Event, EventReceive, Result as EventResult, Subscribe};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::client::{CLIENT_ID, Client, Duplex, unique};
use crate::wait::{WAIT_TIMEOUT, runtime, timeout};

/// A `SendEventsStream` stream.
pub type Events = Duplex<Event, EventResult>;

/// Returns an event to be stored.
#[must_use]
pub fn stored(channel: &str, body: impl Into<bytes::Bytes>) -> Event {
    Event {
        event_id: unique("event"),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        body: body.into(),
        store: true,
        ..Event::default()
    }
}

/// Returns a subscription to stored events by `client`.
#[must_use]
pub fn from(channel: &str, client: &str, start: EventsStoreType, value: i64) -> Subscribe {
    Subscribe {
        subscribe_type_data: SubscribeType::EventsStore as i32,
        client_id: client.into(),
        channel: channel.into(),
        events_store_type_data: start as i32,
        events_store_type_value: value,
        ..Subscribe::default()
    }
}

/// Returns a subscription that starts at the first stored event.
#[must_use]
pub fn from_first(channel: &str, client: &str) -> Subscribe {
    from(channel, client, EventsStoreType::StartFromFirst, 0)
}

impl Client {
    /// Stores one event for each number, whose body is the number.
    ///
    /// # Panics
    ///
    /// Panics if an event is rejected.
    pub async fn store(&self, channel: &str, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            let result = self.store_event(stored(channel, number.to_string())).await;
            assert!(result.sent && result.error.is_empty(), "an event was rejected: {result:?}");
        }
    }

    /// Stores events in their order, many at a time.
    ///
    /// # Panics
    ///
    /// Panics if an event is rejected.
    pub async fn store_all(&self, events: &[Event]) {
        const MAX_IN_FLIGHT: usize = 200;
        let mut stream = self.try_publish().await.expect("an event stream");

        for chunk in events.chunks(MAX_IN_FLIGHT) {
            for event in chunk {
                stream.send(event.clone()).await;
            }
            for _ in chunk {
                let result = stream.next().await;
                assert!(result.sent && result.error.is_empty(), "an event was rejected: {result:?}");
            }
        }
    }

    /// Stores one event and returns the result.
    ///
    /// # Panics
    ///
    /// Panics when the call fails.
    pub async fn store_event(&self, event: Event) -> EventResult {
        let sent = timeout(WAIT_TIMEOUT, Box::pin(self.api.clone().send_event(event)))
            .await
            .expect("a response before the timeout");
        sent.unwrap_or_else(|status| panic!("SendEvent failed: {status}")).into_inner()
    }

    /// Opens a `SendEventsStream` stream.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    pub async fn try_publish(&self) -> Result<Events, Status> {
        let (requests, receiver) = mpsc::channel(64);
        let mut api = self.api.clone();
        let responses = Box::pin(api.send_events_stream(ReceiverStream::new(receiver))).await?.into_inner();
        Ok(Duplex::new(requests, responses))
    }

    /// Subscribes to stored events.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the call times out.
    pub async fn try_read(&self, subscribe: Subscribe) -> Result<StoreSubscription, Status> {
        let mut api = self.receiver(&subscribe.group);
        let events = timeout(WAIT_TIMEOUT, Box::pin(api.subscribe_to_events(subscribe)))
            .await
            .expect("a response before the timeout")?;
        Ok(StoreSubscription { events: events.into_inner() })
    }

    /// Subscribes to stored events.
    ///
    /// # Panics
    ///
    /// Panics if the subscription is rejected.
    pub async fn read(&self, subscribe: Subscribe) -> StoreSubscription {
        self.try_read(subscribe).await.unwrap_or_else(|status| panic!("the subscription was rejected: {status}"))
    }
}

/// Runs a client that disconnects abruptly, like a killed process. The client returns a pair: a result, which this
/// function returns, and a value that is dropped only after the client's sockets have closed.
///
/// # Panics
///
/// Panics if the client panics.
pub async fn run_and_disconnect<T, K, F>(client: impl FnOnce() -> F + Send + 'static) -> T
where
    F: Future<Output = (T, K)>,
    T: Send + 'static,
{
    let work = move || {
        // Dropping the executor drops its tasks, so none of them can close the connection cleanly.
        let executor = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("an executor");
        let (result, keep_alive) = executor.block_on(client());
        drop(executor);
        drop(keep_alive);
        result
    };
    runtime().tasks.spawn_blocking("vanishing", work).await.expect("a client that did not panic")
}

/// A subscription to stored events. Dropping it cancels it.
pub struct StoreSubscription {
    events: Streaming<EventReceive>,
}

impl StoreSubscription {
    /// Returns the next event, or `None` if none arrives within `deadline`.
    ///
    /// # Errors
    ///
    /// Returns the status that ended the subscription.
    pub async fn next_within(&mut self, deadline: Duration) -> Result<Option<EventReceive>, Status> {
        match timeout(deadline, self.events.message()).await {
            Err(_) => Ok(None),
            Ok(Ok(Some(event))) => Ok(Some(event)),
            Ok(Ok(None)) => Err(Status::ok("the subscription ended")),
            Ok(Err(status)) => Err(status),
        }
    }

    /// Returns the next event.
    ///
    /// # Panics
    ///
    /// Panics if none arrives in time.
    pub async fn next(&mut self) -> EventReceive {
        let next =
            self.next_within(WAIT_TIMEOUT).await.unwrap_or_else(|status| panic!("the subscription ended: {status}"));
        next.expect("an event in time")
    }

    /// Returns the sequences of the next `count` events.
    pub async fn sequences(&mut self, count: usize) -> Vec<u64> {
        let mut sequences = Vec::with_capacity(count);
        while sequences.len() < count {
            sequences.push(self.next().await.sequence);
        }
        sequences
    }

    /// Asserts that no event arrives within `duration`.
    ///
    /// # Panics
    ///
    /// Panics if an event arrives or the subscription ends.
    pub async fn assert_silent(&mut self, duration: Duration) {
        let next = self.next_within(duration).await;
        let next = next.unwrap_or_else(|status| panic!("the subscription ended: {status}"));
        assert_eq!(next, None, "expected no event");
    }
}
