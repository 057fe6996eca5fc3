//! The metrics of queues and events store channels.

use std::collections::BTreeMap;

use kubemq_gateway::settle::TimeoutCounts;
use kubemq_telemetry::{ChannelStats, StateStats};
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{family, gauge_metric, metric};
use super::pubsub;

/// The definition of a per-channel metric.
struct ChannelMetric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    side: &'static str,
    read: fn(&ChannelStats) -> u64,
}

/// The per-channel metrics that are also reported for events store channels.
const EVENTS_STORE_METRICS: [&str; 3] = ["kubemq_messages_expired", "kubemq_messages_pending", CLIENTS_METRIC];

/// This metric is not reported for queues, because a polling consumer is not a subscriber.
const CLIENTS_METRIC: &str = "kubemq_clients_count";

const CHANNEL_METRICS: [ChannelMetric; 12] = [
    ChannelMetric {
        name: "kubemq_messages_expired",
        help: "expired messages, by node, type, side and channel",
        kind: MetricType::COUNTER,
        side: "send",
        read: |stats| stats.expired,
    },
    ChannelMetric {
        name: "kubemq_messages_delayed",
        help: "messages currently delayed, by node, type, side and channel",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.delayed,
    },
    ChannelMetric {
        name: "kubemq_messages_backing_off",
        help: "messages that wait for their next delivery after a failed one, by node, type, side and channel",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.backing_off,
    },
    ChannelMetric {
        name: "kubemq_messages_behind_key",
        help: "messages that wait until an earlier one of their key is settled, by node, type, side and channel",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.behind_key,
    },
    ChannelMetric {
        name: "kubemq_messages_limited",
        help: "messages that a limit, a wait or the pause of a key holds back; 0 on a follower",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.limited,
    },
    ChannelMetric {
        name: "kubemq_queue_limited",
        help: "1 while messages wait for a limit, a wait or a paused key, and none for a consumer; 0 on a follower",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.limited_queues,
    },
    ChannelMetric {
        name: "kubemq_queue_paused_keys",
        help: "keys of a queue whose deliveries are paused",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.paused_keys,
    },
    ChannelMetric {
        name: "kubemq_queue_paused",
        help: "1 while the deliveries of a queue are paused",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.paused,
    },
    ChannelMetric {
        name: "kubemq_messages_pending",
        help: "messages that are stored and not yet settled, by node, type, side and channel",
        kind: MetricType::GAUGE,
        side: "send",
        read: |stats| stats.waiting,
    },
    ChannelMetric {
        name: "kubemq_dead_letter_total",
        help: "messages moved to a dead-letter channel",
        kind: MetricType::COUNTER,
        side: "receive",
        read: |stats| stats.dead_lettered,
    },
    ChannelMetric {
        name: "kubemq_redelivered_total",
        help: "messages returned to the queue for redelivery",
        kind: MetricType::COUNTER,
        side: "receive",
        read: |stats| stats.redelivered,
    },
    ChannelMetric {
        name: CLIENTS_METRIC,
        help: "current subscriptions, by node, type, side and channel or channel pattern",
        kind: MetricType::GAUGE,
        side: "receive",
        read: |stats| stats.subscribers,
    },
];

/// Returns the families of [`CHANNEL_METRICS`] that are not empty.
pub(super) fn message_families(state: &StateStats, host: &str) -> Vec<MetricFamily> {
    let mut families = Vec::new();
    for ChannelMetric { name, help, kind, side, read } in CHANNEL_METRICS {
        let queues = state.queues.iter().filter(|_| name != CLIENTS_METRIC).map(|stats| ("queues", stats));
        let stored = state.events_store.iter().filter(|_| EVENTS_STORE_METRICS.contains(&name));
        let all = queues.chain(stored.map(|stats| ("events_store", stats)));
        let metrics = all.map(|(pattern, (channel, stats))| {
            metric(kind, &pubsub::labels(host, pattern, side, channel), read(stats))
        });
        families.push(family(name, help, kind, metrics.collect()));
    }
    families.retain(|family| !family.get_metric().is_empty());
    families
}

/// Returns the metrics that exist only for queues.
pub(super) fn queue_families(state: &StateStats, host: &str) -> [MetricFamily; 2] {
    let labels = |queue| pubsub::labels(host, "queues", "send", queue);
    let depth = state.queues.iter().map(|(queue, stats)| metric(MetricType::GAUGE, &labels(queue), stats.waiting));
    let aged = state.queues.iter().filter_map(|(queue, stats)| Some((queue, stats.oldest?)));
    let ages = aged.map(|(queue, age)| gauge_metric(&labels(queue), age.as_secs_f64()));
    let help = "messages that are stored and not yet settled";
    let age_help = "time since the oldest message in the queue was sent";
    [
        family("kubemq_queue_depth", help, MetricType::GAUGE, depth.collect()),
        family("kubemq_queue_oldest_age_seconds", age_help, MetricType::GAUGE, ages.collect()),
    ]
}

pub(super) fn drop_family(state: &StateStats, host: &str) -> MetricFamily {
    let metrics = state.drops.iter().map(|(queue, reason, count)| {
        let labels = pubsub::labels(host, "queues", "receive", queue);
        metric(MetricType::COUNTER, &[&labels[..], &[("reason", reason.name())]].concat(), *count)
    });
    let help = "messages dropped without being processed, by reason";
    family("kubemq_messages_dropped_total", help, MetricType::COUNTER, metrics.collect())
}

/// Returns the counters of `processingTimeout`. Every queue has them from the start, so that its first timeout shows as
/// an increase.
pub(super) fn timeout_families(
    state: &StateStats,
    timeouts: &BTreeMap<String, TimeoutCounts>,
    host: &str,
) -> [MetricFamily; 2] {
    let mut all = timeouts.clone();
    for queue in state.queues.keys() {
        all.entry(queue.clone()).or_default();
    }
    let counters = |name: &str, help: &str, read: fn(&TimeoutCounts) -> u64| {
        let metrics = all.iter().map(|(queue, counts)| {
            metric(MetricType::COUNTER, &pubsub::labels(host, "queues", "receive", queue), read(counts))
        });
        family(name, help, MetricType::COUNTER, metrics.collect())
    };
    [
        counters(
            "kubemq_processing_timeouts_total",
            "messages that consumers at this node did not settle within processingTimeout",
            |counts| counts.timeouts,
        ),
        counters(
            "kubemq_late_settlements_total",
            "settlements that were ignored because they came after processingTimeout",
            |counts| counts.late_settlements,
        ),
    ]
}

pub(super) fn subscriber_lag_family(state: &StateStats, host: &str) -> MetricFamily {
    let metrics = state.lags.iter().map(|((channel, subscriber, kind), lag)| {
        let labels = [("node", host), ("channel", channel), ("reader", subscriber), ("type", kind)];
        metric(MetricType::GAUGE, &labels, *lag)
    });
    let help = "stored events that a client or consumer group of a channel has not received yet";
    family("kubemq_reader_lag_events", help, MetricType::GAUGE, metrics.collect())
}
