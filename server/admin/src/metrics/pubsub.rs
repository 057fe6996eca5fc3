//! Pub/sub metrics (events, commands and queries), other than per-client traffic.

use std::collections::BTreeMap;

use kubemq_gateway::pubsub::{Pattern, PubSub, Totals};
use kubemq_status::ChannelCounters;
use kubemq_telemetry::limits::MAX_LABELED_CHANNELS;
use kubemq_telemetry::{OTHER_LABEL, Sums};
use prometheus::proto::{MetricFamily, MetricType};

use super::as_u64;
use super::families::{counter, family, gauge, metric};

/// Pub/sub statistics at one point in time.
#[derive(Clone, Debug, Default)]
pub(super) struct PubSubStats {
    channels: BTreeMap<&'static str, BTreeMap<Box<str>, ChannelCounters>>,
    totals: Totals,
}

/// The definition of a per-channel metric.
struct ChannelMetric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    side: &'static str,
    read: fn(&ChannelCounters) -> u64,
}

/// The error counter, shared by all patterns.
pub(super) const ERRORS_METRIC: &str = "kubemq_errors_count";
/// The help text of the error counter.
pub(super) const ERRORS_HELP: &str = "errors by node, type, side and channel: requests that timed out or were not \
     executed and, with an empty channel, rejected messages and requests";

const CHANNEL_METRICS: [ChannelMetric; 2] = [
    ChannelMetric {
        name: "kubemq_clients_count",
        help: "current subscriptions, by node, type, side and channel or channel pattern",
        kind: MetricType::GAUGE,
        side: "receive",
        read: |counted| counted.subscribers,
    },
    ChannelMetric {
        name: "kubemq_subscribers_dropped_total",
        help: "messages dropped because a subscriber's buffer was full",
        kind: MetricType::COUNTER,
        side: "receive",
        read: |counted| counted.dropped,
    },
];

/// Counts of dropped messages, by pattern.
pub(super) type Dropped = BTreeMap<&'static str, Sums<1>>;

impl PubSubStats {
    /// Reads the statistics and updates the monotonic sums of dropped messages.
    pub(super) fn read(pubsub: &PubSub, dropped: &mut Dropped) -> Self {
        let mut channels: BTreeMap<&'static str, BTreeMap<Box<str>, ChannelCounters>> = BTreeMap::new();
        for pattern in Pattern::ALL {
            let named = channels.entry(pattern.name()).or_default();
            let mut counters = Vec::new();
            for (channel, counts) in pubsub.channel_counters(pattern) {
                let label = if named.len() < MAX_LABELED_CHANNELS { channel.clone() } else { OTHER_LABEL.into() };
                named.entry(label.clone()).or_default().add(&counts);
                if counts.dropped > 0 {
                    counters.push((channel.into(), label.into(), [counts.dropped]));
                }
            }
            let sums = dropped.entry(pattern.name()).or_default();
            sums.update(counters.into_iter());
            named.iter_mut().for_each(|(label, counts)| [counts.dropped] = sums.for_label(label));
        }
        Self { channels, totals: pubsub.totals() }
    }

    /// Adds the metrics to the families with their names.
    pub(super) fn add_to(&self, families: &mut Vec<MetricFamily>, host: &str) {
        for row in &CHANNEL_METRICS {
            let mut metrics = Vec::new();
            for (kind, named) in &self.channels {
                metrics.extend(named.iter().map(|(channel, counts)| {
                    let labels = labels(host, kind, row.side, channel);
                    metric(row.kind, &labels, (row.read)(counts))
                }));
            }
            add(families, row.name, row.help, row.kind, metrics);
        }
        let Totals {
            pending_requests,
            waiting_bytes,
            cached_responses: cached_answers,
            cached_bytes,
            cache_lookups,
            ..
        } = &self.totals;
        let (hits, misses) = *cache_lookups;
        families.extend([
            gauge(
                "kubemq_requests_pending",
                "commands and queries waiting for a response",
                &[],
                as_u64(*pending_requests),
            ),
            gauge(
                "kubemq_subscribers_waiting_bytes",
                "memory used by subscribers' buffers",
                &[],
                as_u64(*waiting_bytes),
            ),
            gauge("kubemq_query_cache_entries", "cached query responses", &[], as_u64(*cached_answers)),
            gauge("kubemq_query_cache_bytes", "memory used by cached query responses", &[], as_u64(*cached_bytes)),
            counter("kubemq_query_cache_hits_total", "queries served from the cache", &[], hits),
            counter(
                "kubemq_query_cache_misses_total",
                "queries with a cache key that were not in the cache",
                &[],
                misses,
            ),
        ]);
    }
}

pub(super) fn labels<'a>(
    host: &'a str,
    kind: &'a str,
    side: &'a str,
    channel: &'a str,
) -> [(&'static str, &'a str); 5] {
    [("node", host), ("client_id", ""), ("type", kind), ("side", side), ("channel", channel)]
}

pub(super) fn add(
    families: &mut Vec<MetricFamily>,
    name: &str,
    help: &str,
    kind: MetricType,
    metrics: Vec<prometheus::proto::Metric>,
) {
    match families.iter_mut().find(|family| family.name() == name) {
        Some(family) => family.mut_metric().extend(metrics),
        None if metrics.is_empty() => {}
        None => families.push(family(name, help, kind, metrics)),
    }
}

#[cfg(test)]
mod tests {
    use kubemq_policy::access::Access;
    use prometheus::TextEncoder;

    use super::*;

    #[tokio::test]
    async fn channels_beyond_the_label_limit_are_summed() {
        let pubsub = PubSub::new(
            &kubemq_runtime::Runtime::real(),
            kubemq_gateway::pubsub::Limits::default(),
            Default::default(),
        );
        let subscribe = |number: usize| {
            let channel = format!("c.{number:05}");
            pubsub.subscribe(
                Pattern::Events,
                &kubemq_proto::kubemq::Subscribe { channel, ..Default::default() },
                &Access::default(),
            )
        };
        let subscriptions: Vec<_> = (0..MAX_LABELED_CHANNELS + 50).map(subscribe).collect();
        let stats = PubSubStats::read(&pubsub, &mut Dropped::new());
        let named = &stats.channels["events"];
        assert_eq!((named.len(), named[OTHER_LABEL].subscribers), (MAX_LABELED_CHANNELS + 1, 50));
        assert_eq!(named.values().map(|counts| counts.subscribers).sum::<u64>(), subscriptions.len() as u64);
    }

    #[test]
    fn pubsub_metrics_share_families_with_stored_events() {
        let counts = ChannelCounters { dropped: 1, subscribers: 2, ..ChannelCounters::default() };
        let named = BTreeMap::from([("orders".into(), counts)]);
        let stats = PubSubStats { channels: BTreeMap::from([("queries", named)]), totals: Totals::default() };
        let subscriber = metric(MetricType::GAUGE, &labels("node-a", "events_store", "receive", "e"), 7);
        let mut families = vec![family("kubemq_clients_count", "counts", MetricType::GAUGE, vec![subscriber])];
        stats.add_to(&mut families, "node-a");
        let text = TextEncoder::new().encode_to_string(&families).unwrap();
        let line = |name: &str, kind: &str, channel: &str, value: u64| {
            format!(
                "{name}{{node=\"node-a\",client_id=\"\",type=\"{kind}\",side=\"receive\",channel=\"{channel}\"}} \
                 {value}"
            )
        };
        for expected in [
            line("kubemq_clients_count", "events_store", "e", 7),
            line("kubemq_clients_count", "queries", "orders", 2),
            line("kubemq_subscribers_dropped_total", "queries", "orders", 1),
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected}\n{text}");
        }
        assert_eq!(text.matches("# TYPE kubemq_clients_count ").count(), 1);
    }
}
