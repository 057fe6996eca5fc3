//! Commands and queries: requests, responses and the query cache.

use std::pin::pin;
use std::time::Duration;

use kubemq_formats::codec::{RequestRecord, ResponseRecord};
use kubemq_formats::{Message, Request, RequestKind, Response, Subscriber};
use kubemq_policy::access::Action;
use kubemq_proto::{id, stored};
use kubemq_status::traffic::Side;
use prost::Message as _;

use super::client_limits::Sent;
use super::events::Subscription;
use super::{Error, Messaging, Session, validate};
use crate::pubsub::{NoResponse, Pattern, request_channel};

/// The time that a response needs to reach the requester. The wait for it ends this long before the caller's deadline.
const RESPONSE_MARGIN: Duration = Duration::from_millis(25);

/// The caller's operations on commands and queries.
#[derive(Clone, Copy)]
pub struct Requests<'a> {
    session: &'a Session,
    messaging: &'a Messaging,
    /// How long the response to a query is cached, if not for the time that the query names.
    cache_ttl: Option<Duration>,
}

impl Session {
    /// Returns the caller's operations on commands and queries.
    #[must_use]
    pub fn requests(&self) -> Requests<'_> {
        Requests { session: self, messaging: self.gateway.messaging(), cache_ttl: None }
    }
}

impl Requests<'_> {
    /// Caches the response to a query for `ttl`, whatever time the query names. The responder still sees that time.
    #[must_use]
    pub fn caching_for(self, ttl: Duration) -> Self {
        Self { cache_ttl: Some(ttl), ..self }
    }

    /// Sends a request to the responders of a channel and returns the first response.
    ///
    /// # Errors
    ///
    /// If the request is invalid or not allowed, or no response arrived before its timeout, the caller's deadline or
    /// shutdown.
    pub async fn request(self, request: Request) -> Result<Response, Error> {
        self.request_as(None, request).await
    }

    /// Sends a request with the permissions of `client`, under the name that it has. By default it is the caller's own.
    pub(super) async fn request_as(self, client: Option<&str>, request: Request) -> Result<Response, Error> {
        let span = self.session.gateway.traces().trace_request(&request);
        let result = self.check_and_send(client, request).await;
        if let Some(span) = span {
            span.responded(&result);
        }
        result
    }

    async fn check_and_send(self, client: Option<&str>, mut request: Request) -> Result<Response, Error> {
        let pattern = pattern(request.kind);
        let rejected = |error| {
            self.session.count_rejected(pattern.kind(), Side::Send);
            error
        };
        validate::request(&request).map_err(rejected)?;
        let message = &mut request.message;
        let client_id = client.unwrap_or(&message.client);
        let mut permit =
            self.session.permit(client_id, pattern.kind(), &message.channel, Action::Send).map_err(rejected)?;
        if client.is_none() {
            self.session.set_sender(&mut message.client);
        }
        message.id = id::or_nuid(std::mem::take(&mut message.id), &self.session.runtime().random);
        let mut record = RequestRecord::from(request);
        let bytes = record.encoded_len();
        if !self.session.events().is_deliverable(bytes) {
            return Err(rejected(Error::RequestTooLarge));
        }

        let timeout = Some(timeout_of(&record));
        let waited = self.session.pace(&record.client_id, Sent::one(bytes), timeout).await.map_err(rejected)?;
        // The responder is told how much time is left.
        record.timeout = record.timeout.saturating_sub(i32::try_from(waited.as_millis()).unwrap_or(i32::MAX)).max(1);

        permit.guard(pin!(self.send_request(pattern, record))).await?.map(Response::from)
    }

    /// Sends a checked request, unless its response is cached.
    async fn send_request(self, pattern: Pattern, request: RequestRecord) -> Result<ResponseRecord, Error> {
        if pattern != Pattern::Queries {
            let response = self.send_and_wait(pattern, request).await?;
            return Ok(ResponseRecord {
                body: bytes::Bytes::new(),
                metadata: String::new(),
                cache_hit: false,
                ..response
            });
        }
        if request.cache_key.is_empty() {
            return self.send_and_wait(pattern, request).await;
        }
        if let Some(cached) = self.messaging.pubsub.cached(&request) {
            return Ok(ResponseRecord { request_id: request.request_id, cache_hit: true, ..cached });
        }
        let channel = request.channel.clone();
        let key = request.cache_key.clone();
        let ttl = self.cache_ttl.unwrap_or(Duration::from_secs(u64::try_from(request.cache_ttl).unwrap_or(0)));
        let response = self.send_and_wait(pattern, request).await?;
        if response.executed && response.error.is_empty() {
            self.messaging.pubsub.cache_response(&channel, &key, &response, ttl);
        }
        Ok(response)
    }

    async fn send_and_wait(self, pattern: Pattern, request: RequestRecord) -> Result<ResponseRecord, Error> {
        let clock = &self.session.runtime().clock;
        let timeout = timeout_of(&request);
        let now = clock.now();
        let until = now + timeout;

        // The responders that are known already get the other half of the timeout.
        clock.timeout_at(now + timeout / 2, self.messaging.wait_for_remote_subscriptions()).await.ok();

        // If the caller's deadline is well before the request's timeout, let it expire, so that the caller sees a
        // deadline error.
        let shortened = self.session.caller.deadline.limit_wait(until, RESPONSE_MARGIN);
        let until = if shortened + 2 * RESPONSE_MARGIN >= until { shortened } else { until };
        let result = tokio::select! {
            biased;
            result = self.messaging.pubsub.request(pattern, request, until, &self.session.caller.access) => result,
            // The node is shutting down and cannot wait any longer.
            () = self.session.caller.stop.raised() => return Err(Error::Interrupted),
        };
        let mut response = result.map_err(|unanswered| match unanswered {
            NoResponse::TimedOut => Error::RequestTimedOut,
            NoResponse::NotPassedOn => Error::NotPassedOn,
            NoResponse::TooMany => {
                self.session.count_rejected(pattern.kind(), Side::Send);
                Error::TooManyRequests
            }
        })?;
        if response.timestamp == 0 {
            response.timestamp = stored::nanos(clock.wall().0);
        }
        Ok(response)
    }

    /// Subscribes to commands or queries. The subscriber receives requests that are sent after this returns.
    ///
    /// # Errors
    ///
    /// If the subscription is invalid or not allowed.
    pub async fn subscribe_requests(self, kind: RequestKind, subscriber: &Subscriber) -> Result<Subscription, Error> {
        self.session.events().subscribe(pattern(kind), subscriber).await
    }

    /// Passes a response to its requester, if that is still waiting.
    ///
    /// # Errors
    ///
    /// If the response is invalid or cannot be passed on, or its client may not read the request's channel.
    pub async fn respond(self, mut response: Response) -> Result<(), Error> {
        validate::response(&response)?;
        let Message { client, channel: token, .. } = &response.message;
        match request_channel(token) {
            Some((pattern, channel)) => self.session.check(client, pattern.kind(), channel, Action::Read)?,
            // There is no policy, or no request has this token.
            None => self.session.check_credentials()?,
        }
        self.session.set_sender(&mut response.message.client);

        if self.messaging.respond(response).await { Ok(()) } else { Err(Error::NotPassedOn) }
    }
}

fn timeout_of(request: &RequestRecord) -> Duration {
    Duration::from_millis(u64::try_from(request.timeout).unwrap_or(0))
}

fn pattern(kind: RequestKind) -> Pattern {
    match kind {
        RequestKind::Command => Pattern::Commands,
        RequestKind::Query => Pattern::Queries,
    }
}
