//! The metrics of exchanges.

use kubemq_broker::Kind;
use kubemq_status::traffic::Traffic;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, metric};

/// Returns the count of unroutable messages, unless there were none.
pub(super) fn unroutable_family(traffic: &Traffic, host: &str) -> Option<MetricFamily> {
    let counts = traffic.unroutable();
    let metrics = counts.iter().map(|(exchange, count)| {
        metric(MetricType::COUNTER, &[("node", host), ("type", Kind::Exchange.name()), ("channel", exchange)], *count)
    });

    let help = "messages that reached no queue and were dropped, by exchange";
    (!counts.is_empty())
        .then(|| family("kubemq_messages_unroutable_total", help, MetricType::COUNTER, metrics.collect()))
}
