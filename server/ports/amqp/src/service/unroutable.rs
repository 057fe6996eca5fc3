//! Counts and logs the messages that were dropped because they reached no queue.

use kubemq_proto::amqp::Envelope;
use kubemq_runtime::Instant;
use kubemq_status::LogLimiter;
use kubemq_status::traffic::Traffic;

use crate::exception::shown;
use crate::names::{DEFAULT_EXCHANGE, VirtualHost};

/// Why a message is dropped.
#[derive(Clone, Copy)]
pub(crate) enum Dropped {
    NoQueue,
    InCycle,
}

/// Where this node reports the messages that it could not route.
pub(crate) struct Unroutable {
    traffic: Traffic,
    log: LogLimiter,
}

impl Unroutable {
    pub(super) fn new(traffic: Traffic) -> Self {
        Self { traffic, log: LogLimiter::default() }
    }

    /// Counts a message that is dropped.
    pub(crate) fn record(&self, host: &VirtualHost, envelope: &Envelope, why: Dropped, now: Instant) {
        let Envelope { exchange, routing_key: key, .. } = envelope;
        let exchange = host.channel(if exchange.is_empty() { DEFAULT_EXCHANGE } else { exchange });
        self.traffic.count_unroutable(&exchange);

        if let Some(count) = self.log.admit(now, &exchange) {
            let what = match why {
                Dropped::NoQueue => {
                    "reached no queue; bind a queue, set an alternate exchange, or publish as mandatory"
                }
                Dropped::InCycle => "would circle between queues without a rejection; change a dead-letter exchange",
            };
            tracing::warn!(exchange = &*exchange, routing_key = &*shown(key), count, "dropped a message that {what}");
        }
    }
}
