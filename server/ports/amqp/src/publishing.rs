//! From a published message to the operation that stores it in its queues.

use bytes::Bytes;
use kubemq_broker::Kind;
use kubemq_formats::Message;
use kubemq_gateway::send::{PreparedRoute, RouteReceipt, Routed};
use kubemq_policy::access::Action;
use kubemq_proto::amqp::Envelope;
use kubemq_replica::Unavailable;

use crate::documents::Declared;
use crate::exception::{Code, Exception, shown};
use crate::names::GENERATED_PREFIX;
use crate::routing::{self, BCC, Route, Selector};
use crate::service::Dropped;
use crate::topology::Client;

/// A message as a client publishes or receives it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Publication {
    /// Its exchange, its key and its properties.
    pub envelope: Envelope,
    /// Its body.
    pub body: Bytes,
}

/// Whether this node has caught up since a batch of messages arrived. Only then is a missing route really missing.
#[derive(Default)]
pub(crate) struct Freshness {
    has_caught_up: bool,
}

impl Client {
    /// Stores one message in the queues that it is routed to.
    ///
    /// # Errors
    ///
    /// If the message is invalid, its exchange does not exist, the caller lacks the right, or nothing can be stored.
    pub async fn publish(&self, mut message: Publication) -> Result<RouteReceipt, Exception> {
        let route = self.prepare(&mut message, false, &mut Freshness::default()).await?;
        let result = self.session.sender().store_routes(&[route]).await.pop();

        Ok(result.ok_or(Unavailable::Unknown)??)
    }

    /// Checks and routes a message, and removes its header `BCC`. One that reaches no queue is counted, unless it
    /// `is_returned` to its sender.
    pub(crate) async fn prepare(
        &self,
        message: &mut Publication,
        is_returned: bool,
        freshness: &mut Freshness,
    ) -> Result<PreparedRoute, Exception> {
        let envelope = &mut message.envelope;
        self.check_user_id(envelope)?;
        let ttl = envelope.properties.expiration.as_deref().map(Declared::message_ttl).transpose()?;

        let mut route = self.route(envelope)?;
        if !freshness.has_caught_up && route.as_ref().is_none_or(|route| route.queues.is_empty()) {
            Box::pin(self.amqp.catch_up()).await?;
            freshness.has_caught_up = true;
            route = self.route(envelope)?;
        }
        let route = self.check_route(envelope, route)?;

        if let Some(headers) = &mut envelope.properties.headers {
            headers.remove(BCC);
        }
        let id = envelope.properties.message_id.as_deref().and_then(|id| str::from_utf8(id).ok());
        let stored = Message {
            id: id.unwrap_or_default().to_owned(),
            client: self.name.to_string(),
            body: message.body.clone(),
            tags: envelope.to_tags(),
            ..Message::default()
        };

        let exchange = (!envelope.exchange.is_empty()).then(|| self.host.channel(&envelope.exchange));
        let prepared = self.session.sender().prepare_route(Routed {
            message: stored,
            via: exchange.as_deref(),
            queues: &route.queues,
            ttl,
            delay: route.delay,
            priority: envelope.properties.priority,
        })?;

        if route.queues.is_empty() && !is_returned {
            let now = self.amqp.clock().now();
            self.amqp.unroutable().record(&self.host, envelope, Dropped::NoQueue, now);
        }
        Ok(prepared)
    }

    fn check_user_id(&self, envelope: &Envelope) -> Result<(), Exception> {
        let Some(stated) = envelope.properties.user_id.as_ref().filter(|stated| **stated != *self.name) else {
            return Ok(());
        };

        let reason = format!("user_id property set to '{}' but authenticated user was '{}'", shown(stated), self.name);
        Err(Code::PreconditionFailed.because(reason))
    }

    fn route(&self, envelope: &Envelope) -> Result<Option<Route>, Exception> {
        let headers = envelope.properties.headers.as_ref();
        let keys = routing::keys(&envelope.routing_key, headers)?;
        let selector = Selector { host: &self.host, exchange: &envelope.exchange, keys: &keys, headers };

        Ok(self.amqp.read(|state| routing::route(state, selector))?)
    }

    /// Rejects a missing or internal exchange. A client without the right does not learn what exists.
    fn check_route(&self, envelope: &Envelope, route: Option<Route>) -> Result<Route, Exception> {
        let Envelope { exchange, routing_key, .. } = envelope;

        match route {
            Some(route) if !route.is_internal => {
                // The queue of a reply may have ended with its client.
                if exchange.is_empty() && route.queues.is_empty() && !shown(routing_key).contains(GENERATED_PREFIX) {
                    self.require(Kind::Queue, routing_key, Action::Send)?;
                }
                Ok(route)
            }
            Some(_) => {
                self.require(Kind::Exchange, exchange, Action::Send)?;
                let subject = self.host.describe(Kind::Exchange, exchange);
                Err(Code::AccessRefused.because(format_args!("cannot publish to internal {subject}")))
            }
            None => {
                self.require(Kind::Exchange, exchange, Action::Send)?;
                Err(self.host.not_found(Kind::Exchange, exchange))
            }
        }
    }
}
