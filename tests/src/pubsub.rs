//! Test helpers for events, commands and queries: subscriptions that wait with a timeout, and responders defined by a
//! function.

use std::time::Duration;

use bytes::Bytes;
use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{Event, EventReceive, Request, Response, Result as EventResult, Subscribe};
use kubemq_runtime::task::AbortOnDrop;
use kubemq_runtime::{OnFailure, Runtime};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client::{CLIENT_ID, Client, Duplex, unique};
use crate::wait::{WAIT_TIMEOUT, runtime, timeout};

/// A `SendEventsStream` stream.
pub type EventsStream = Duplex<Event, EventResult>;

/// Returns a pub/sub event (not stored) for `channel`.
#[must_use]
pub fn event(channel: &str, body: impl Into<Bytes>) -> Event {
    Event {
        event_id: unique("event"),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        body: body.into(),
        ..Event::default()
    }
}

/// Returns a subscribe request.
#[must_use]
pub fn subscribe(kind: SubscribeType, channel: &str, group: &str) -> Subscribe {
    Subscribe {
        subscribe_type_data: kind.into(),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        group: group.into(),
        ..Subscribe::default()
    }
}

/// Returns a request with a timeout of `timeout` milliseconds.
#[must_use]
pub fn request(kind: RequestType, channel: &str, body: impl Into<Bytes>, timeout: i32) -> Request {
    Request {
        request_id: unique("request"),
        request_type_data: kind.into(),
        client_id: CLIENT_ID.into(),
        channel: channel.into(),
        body: body.into(),
        timeout,
        ..Request::default()
    }
}

/// Returns a response that reports a delivered request as executed.
#[must_use]
pub fn executed(request: &Request) -> Response {
    Response {
        client_id: "responder".into(),
        request_id: request.request_id.clone(),
        reply_channel: request.reply_channel.clone(),
        executed: true,
        ..Response::default()
    }
}

/// Returns the bodies of received events as text.
#[must_use]
pub fn texts(events: &[EventReceive]) -> Vec<String> {
    events.iter().map(|event| String::from_utf8_lossy(&event.body).into_owned()).collect()
}

/// An open subscription.
pub struct PubSubSubscription<T>(Streaming<T>);

impl<T: std::fmt::Debug> PubSubSubscription<T> {
    /// Returns the next message.
    ///
    /// # Errors
    ///
    /// Returns the status that ended the subscription.
    ///
    /// # Panics
    ///
    /// Panics if nothing arrives in time.
    pub async fn try_next(&mut self) -> Result<T, Status> {
        let next = timeout(WAIT_TIMEOUT, self.0.message())
            .await
            .unwrap_or_else(|_| panic!("no message within {WAIT_TIMEOUT:?}"));
        next?.ok_or_else(|| Status::new(Code::Ok, "the subscription ended"))
    }

    /// Returns the next message.
    ///
    /// # Panics
    ///
    /// Panics if the subscription ends or nothing arrives in time.
    pub async fn next(&mut self) -> T {
        self.try_next().await.unwrap_or_else(|status| panic!("the subscription failed: {status}"))
    }

    /// Returns the next `count` messages.
    pub async fn take(&mut self, count: usize) -> Vec<T> {
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            taken.push(self.next().await);
        }
        taken
    }

    /// Collects messages until none has arrived for `idle_timeout`.
    pub async fn drain_until_idle(&mut self, idle_timeout: Duration) -> Vec<T> {
        let mut taken = Vec::new();
        while let Ok(Ok(Some(next))) = timeout(idle_timeout, self.0.message()).await {
            taken.push(next);
        }
        taken
    }

    /// Asserts that nothing arrives within `duration`.
    ///
    /// # Panics
    ///
    /// Panics if the assertion fails.
    pub async fn assert_silent(&mut self, duration: Duration) {
        if let Ok(next) = timeout(duration, self.0.message()).await {
            panic!("expected no message, got {next:?}");
        }
    }
}

impl Client {
    /// Sends one event.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the call times out.
    pub async fn send_event(&self, event: Event) -> Result<EventResult, Status> {
        let mut api = self.api.clone();
        let response =
            timeout(WAIT_TIMEOUT, Box::pin(api.send_event(event))).await.expect("a response before the timeout");
        response.map(tonic::Response::into_inner)
    }

    /// Sends one event per body to `channel`, one at a time.
    ///
    /// # Panics
    ///
    /// Panics if an event is rejected.
    pub async fn publish(&self, channel: &str, bodies: impl IntoIterator<Item = impl Into<Bytes>>) {
        for body in bodies {
            let result = self.send_event(event(channel, body)).await;
            assert!(result.as_ref().is_ok_and(|result| result.sent), "{result:?}");
        }
    }

    /// Opens a `SendEventsStream` stream.
    ///
    /// # Panics
    ///
    /// Panics if the stream cannot be opened.
    pub async fn events_stream(&self) -> EventsStream {
        let (requests, receiver) = mpsc::channel(64);
        let mut api = self.api.clone();
        let responses = timeout(WAIT_TIMEOUT, Box::pin(api.send_events_stream(ReceiverStream::new(receiver)))).await;
        let responses = responses.expect("a response before the timeout").expect("an event stream").into_inner();
        Duplex::new(requests, responses)
    }

    /// Subscribes to events. Every event sent after this returns is received.
    ///
    /// # Panics
    ///
    /// Panics if the server rejects the subscription.
    pub async fn events(&self, channel: &str, group: &str) -> PubSubSubscription<EventReceive> {
        let subscribe = subscribe(SubscribeType::Events, channel, group);
        self.try_events(subscribe).await.unwrap_or_else(|status| panic!("SubscribeToEvents failed: {status}"))
    }

    /// Subscribes to events with the given request.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the call times out.
    pub async fn try_events(&self, subscribe: Subscribe) -> Result<PubSubSubscription<EventReceive>, Status> {
        let mut api = self.receiver(&subscribe.group);
        let response = timeout(WAIT_TIMEOUT, Box::pin(api.subscribe_to_events(subscribe)))
            .await
            .expect("a response before the timeout");
        response.map(|response| PubSubSubscription(response.into_inner()))
    }

    /// Subscribes to commands or queries. Every request sent after this returns is received.
    ///
    /// # Panics
    ///
    /// Panics if the server rejects the subscription.
    pub async fn requests(&self, kind: SubscribeType, channel: &str, group: &str) -> PubSubSubscription<Request> {
        let subscribe = subscribe(kind, channel, group);
        self.try_requests(subscribe).await.unwrap_or_else(|status| panic!("SubscribeToRequests failed: {status}"))
    }

    /// Subscribes to commands or queries with the given request.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the call times out.
    pub async fn try_requests(&self, subscribe: Subscribe) -> Result<PubSubSubscription<Request>, Status> {
        let mut api = self.receiver(&subscribe.group);
        let response = timeout(WAIT_TIMEOUT, Box::pin(api.subscribe_to_requests(subscribe)))
            .await
            .expect("a response before the timeout");
        response.map(|response| PubSubSubscription(response.into_inner()))
    }

    /// Sends a command or query and waits for the response until the request's timeout.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the server does not respond.
    pub async fn send_request(&self, request: Request) -> Result<Response, Status> {
        let wait = WAIT_TIMEOUT + Duration::from_millis(u64::try_from(request.timeout).unwrap_or(0));
        let mut api = self.api.clone();
        let response = timeout(wait, Box::pin(api.send_request(request))).await.expect("a response before the timeout");
        response.map(tonic::Response::into_inner)
    }

    /// Sends the response to a request.
    ///
    /// # Errors
    ///
    /// Returns the server's error status.
    ///
    /// # Panics
    ///
    /// Panics if the call times out.
    pub async fn send_response(&self, response: Response) -> Result<(), Status> {
        let mut api = self.receiver("");
        let result =
            timeout(WAIT_TIMEOUT, Box::pin(api.send_response(response))).await.expect("a response before the timeout");
        result.map(|_| ())
    }

    /// Responds to every request on `channel` with the result of the given function, until the returned handle is
    /// dropped.
    ///
    /// # Panics
    ///
    /// Panics if the server rejects the subscription.
    pub async fn respond(
        &self,
        kind: SubscribeType,
        channel: &str,
        group: &str,
        mut handler: impl FnMut(Request) -> Response + Send + 'static,
    ) -> AbortOnDrop<()> {
        let mut subscription = self.requests(kind, channel, group).await;
        let (client, Runtime { tasks, .. }) = (self.clone(), runtime());
        let responder = tasks.spawn("responder", OnFailure::Log, async move {
            while let Ok(Some(request)) = subscription.0.message().await {
                // Ignore errors: the requester notices a missing response.
                client.receiver("").send_response(handler(request)).await.ok();
            }
        });
        responder.abort_on_drop()
    }
}
