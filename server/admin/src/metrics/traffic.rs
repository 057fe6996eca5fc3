//! Metrics of what clients send and receive, with KubeMQ's labels.

use kubemq_broker::Kind;
use kubemq_status::traffic::{Counts, Side, TrafficCounts, TrafficKind};
use prometheus::proto::{Metric, MetricFamily, MetricType};

use super::families::{family, metric};
use super::pubsub::{ERRORS_HELP, ERRORS_METRIC};

/// The definition of a traffic metric.
struct TrafficMetric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    /// Whether the metric applies to a given pattern and direction.
    applies_to: fn(TrafficKind, Side) -> bool,
    read: fn(&Counts) -> u64,
}

const TRAFFIC_METRICS: [TrafficMetric; 4] = [
    TrafficMetric {
        name: "kubemq_messages_count",
        help: "messages sent or delivered since the node started, by node, client_id, type, side and channel",
        kind: MetricType::COUNTER,
        applies_to: |_, _| true,
        read: |counts| counts.messages,
    },
    TrafficMetric {
        name: "kubemq_messages_volume",
        help: "bytes of messages sent or delivered, by node, client_id, type, side and channel",
        kind: MetricType::COUNTER,
        applies_to: |_, _| true,
        read: |counts| counts.bytes,
    },
    TrafficMetric {
        name: ERRORS_METRIC,
        help: ERRORS_HELP,
        kind: MetricType::COUNTER,
        applies_to: |of, side| {
            matches!(of, TrafficKind::Messages(Kind::Commands | Kind::Queries)) && side == Side::Send
        },
        read: |counts| counts.errors,
    },
    TrafficMetric {
        name: "kubemq_messages_last_seen",
        help: "time of the last message in milliseconds since the Unix epoch, by node, client_id, type, side and channel",
        kind: MetricType::GAUGE,
        applies_to: |_, side| side == Side::Send,
        read: |counts| counts.last_seen / 1_000_000,
    },
];

/// Returns the metric families for the traffic counts.
pub(super) fn families(traffic: &TrafficCounts, host: &str) -> Vec<MetricFamily> {
    let rows = |definition: &TrafficMetric| -> Vec<Metric> {
        let rows = traffic.iter().filter(|((pattern, side, ..), _)| (definition.applies_to)(*pattern, *side));
        let row = rows.map(|((pattern, side, channel, client), counts)| {
            let labels = [
                ("node", host),
                ("client_id", &**client),
                ("type", pattern.name()),
                ("side", side.name()),
                ("channel", &**channel),
            ];
            metric(definition.kind, &labels, (definition.read)(counts))
        });
        row.collect()
    };
    TRAFFIC_METRICS
        .iter()
        .map(|definition| family(definition.name, definition.help, definition.kind, rows(definition)))
        .collect()
}
