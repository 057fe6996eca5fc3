//! Messages whose sender has chosen their queues by id, for example by the bindings of an exchange. Such a message has
//! one body in the log for all its queues, creates no queue, and has no receive limit of its own.

mod encode;
mod store;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kubemq_broker::{ChannelId, Death, Kind, Operation, RouteHeader, Targets};
use kubemq_formats::Message;
use kubemq_formats::names::is_server_named_queue;
use kubemq_policy::access::Action;
use kubemq_replica::Unavailable;
use kubemq_status::traffic::Side;
use parking_lot::Mutex;

use self::encode::{EncodedRoute, Plans};
pub use self::store::RouteReceipt;
use super::arrival::PublishPlan;
use super::{Arrivals, Sender};
use crate::Error;
use crate::notices::Rejected;
use crate::traces::ActiveSpan;

/// A message and the queues that get it.
#[derive(Clone, Debug)]
pub struct Routed<'a> {
    /// The message. Its channel is ignored, and its body, metadata and id may be empty.
    pub message: Message,
    /// The exchange, on which the caller needs the right to send. Without one, it needs that right on each queue.
    pub via: Option<&'a str>,
    /// The queues with their names. One that is listed twice gets the message once.
    pub queues: &'a [(ChannelId, Arc<str>)],
    /// The TTL. Only the rule and the arguments of each queue cap it.
    pub ttl: Option<Duration>,
    /// The delay. Each queue then needs its own copy of the body.
    pub delay: Duration,
    /// The priority as it was sent. The arguments of each queue map it, unless a rule has `priorityBy`. A forwarded
    /// message takes it from its tags instead.
    pub priority: Option<u8>,
}

impl Routed<'_> {
    /// Returns what the sender asks for.
    fn asked(&self) -> PublishPlan {
        // In a plan, zero means that the message never expires.
        let expiration = self.ttl.map_or(Duration::ZERO, |ttl| ttl.max(Duration::from_millis(1)));

        PublishPlan { delay: self.delay, expiration, priority: self.priority, ..PublishPlan::default() }
    }
}

/// A routed message that is checked and encoded. It can be passed to [`Sender::store_routes`] until it is stored.
pub struct PreparedRoute {
    encoded: EncodedRoute,
    client: String,
    id: String,
    via: Option<Box<str>>,
    /// Taken when the message gets its final result.
    span: Option<Box<Mutex<Option<ActiveSpan>>>>,
}

impl PreparedRoute {
    /// Returns the size of its operations.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.encoded.operations.iter().map(Bytes::len).sum()
    }
}

impl std::fmt::Debug for PreparedRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PreparedRoute").field("via", &self.via).field("queues", &self.encoded.queues).finish()
    }
}

/// Returns the channel that logs, traces and counters name for a routed message: its exchange, or else its first queue.
fn named_channel<'a>(via: Option<&'a str>, first_queue: Option<&'a Arc<str>>) -> (Kind, &'a str) {
    match via {
        Some(exchange) => (Kind::Exchange, exchange),
        None => (Kind::Queue, first_queue.map_or("", |queue| queue)),
    }
}

impl Sender<'_> {
    /// Checks the caller's rights and the message's size, applies the rules of each queue, and encodes the message.
    ///
    /// # Errors
    ///
    /// Why the message is rejected. A lack of space is reported only when it is stored.
    pub fn prepare_route(self, mut routed: Routed<'_>) -> Result<PreparedRoute, Error> {
        let sending = self.sending;
        let (kind, channel) = named_channel(routed.via, routed.queues.first().map(|(_, name)| name));
        if sending.traces.tracer().is_some() {
            channel.clone_into(&mut routed.message.channel);
        }
        let span = sending.traces.trace_send(kind, &routed.message);

        let asked = routed.asked();
        let plan = |queue: &str| sending.arrivals.plan_routed(queue, &routed.message, asked);
        let plans = self.may_route(&routed).and_then(|()| Plans::new(routed.queues, plan));

        self.session.set_sender(&mut routed.message.client);
        let record = encode::record(routed.message);

        match plans.and_then(|plans| plans.encode(&RouteHeader::default(), &record, &sending.limits)) {
            Ok(encoded) => Ok(PreparedRoute {
                encoded,
                client: record.client_id,
                id: record.message_id,
                via: routed.via.map(Box::from),
                span: span.map(|span| Box::new(Mutex::new(Some(span)))),
            }),
            Err(error) => {
                self.count_rejected_route(
                    kind,
                    &Rejected { channel, client: &record.client_id, id: &record.message_id },
                    &error,
                );
                if let Some(span) = span {
                    span.published(&record.message_id, Some(&error));
                }
                Err(error)
            }
        }
    }

    fn may_route(self, routed: &Routed<'_>) -> Result<(), Error> {
        let session = self.session;
        let client = &routed.message.client;

        if let Some(exchange) = routed.via {
            session.check(client, Kind::Exchange, exchange, Action::Send)?;
            session.record_send(client, Kind::Exchange, exchange);
        } else {
            for (_, queue) in routed.queues {
                // Any client that knows the random name of a queue may reply to it.
                if is_server_named_queue(queue) {
                    session.check_may_change()?;
                } else {
                    session.check(client, Kind::Queue, queue, Action::Send)?;
                    session.record_send(client, Kind::Queue, queue);
                }
            }
        }
        session.check_connection(client)
    }

    fn count_rejected_route(self, kind: Kind, rejected: &Rejected<'_>, error: &Error) {
        self.sending.notices.rejected_send(kind, rejected, error);
        self.sending.counters.count_rejected(kind, Side::Send, 1);
    }
}

impl Arrivals {
    /// Returns the route that forwards a message of the queue `from`, which died in the named queue if it has a `death`.
    pub(crate) fn forwarding(
        &self,
        from: &str,
        routed: Routed<'_>,
        death: Option<(Death, &str)>,
    ) -> Result<Operation, Error> {
        let asked = routed.asked();
        let plan = |queue: &str| self.plan_forwarded(queue, &routed.message, asked, death.map(|(death, _)| death));
        let plans = Plans::new(routed.queues, plan)?;

        let header = RouteHeader {
            is_returned: true,
            died_in: Some(death.map_or(from, |(_, queue)| queue).into()),
            ..RouteHeader::default()
        };
        let encoded = plans.encode(&header, &encode::record(routed.message), self.limits())?;

        match &encoded.operations[..] {
            [] => Ok(Operation::Route { header, targets: Targets::default(), message: Bytes::new() }),
            [route] => Operation::decode(route).map_err(|error| Unavailable::Unreadable(error.to_string()).into()),
            // A chain has room for only one body.
            _ => Err(Error::Delay),
        }
    }
}

#[cfg(test)]
mod tests;
