//! Counts and logs the messages that were dropped because they reached no queue.

use std::collections::BTreeMap;

use kubemq_runtime::Instant;
use kubemq_status::LogLimiter;
use kubemq_status::traffic::{MAX_CHANNELS, OTHERS};
use parking_lot::Mutex;

use crate::exception::shown;
use crate::names::VirtualHost;

/// The name under which the default exchange is counted, as in RabbitMQ's HTTP API.
const DEFAULT_EXCHANGE: &[u8] = b"amq.default";

/// The messages that this node could not route since it started.
#[derive(Default)]
pub struct Unroutable {
    by_exchange: Mutex<BTreeMap<String, u64>>,
    log: LogLimiter,
}

impl Unroutable {
    /// Returns the counts by the name of the exchange's channel. Those beyond the first 1000 share one name.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<String, u64> {
        self.by_exchange.lock().clone()
    }

    /// Counts a message that is dropped.
    pub(crate) fn record(&self, host: &VirtualHost, exchange: &[u8], key: &[u8], now: Instant) {
        let exchange = host.channel(if exchange.is_empty() { DEFAULT_EXCHANGE } else { exchange });

        let mut counts = self.by_exchange.lock();
        let label = if counts.len() < MAX_CHANNELS || counts.contains_key(&*exchange) { &exchange } else { OTHERS };
        *counts.entry(label.to_owned()).or_default() += 1;
        drop(counts);

        if let Some(count) = self.log.admit(now, &exchange) {
            tracing::warn!(
                exchange = &*exchange,
                routing_key = &*shown(key),
                count,
                "a message reached no queue and was dropped; bind a queue, set an alternate exchange, or publish as mandatory"
            );
        }
    }
}
