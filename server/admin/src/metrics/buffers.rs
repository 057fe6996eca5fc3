//! The usage and limit of every bounded buffer, as two families with one label per buffer.
//!
//! The queues of individual streams and subscribers are reported only as totals.

use kubemq_gateway::Gateway;
use kubemq_listener::ingest::IngestBudget;
use kubemq_port_kafka::GroupUsage;
use kubemq_raft::Node as Raft;
use kubemq_raft::limits::backlog::MAX_UNWRITTEN_BYTES;
use kubemq_storage::log::Log;
use kubemq_telemetry::LogBuffer;
use prometheus::proto::{MetricFamily, MetricType};

use super::as_u64;
use super::families::{family, metric};

/// A buffer's usage at one point in time, in bytes or items according to its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Buffer {
    pub(super) name: &'static str,
    pub(super) used: u64,
    pub(super) limit: u64,
}

impl Buffer {
    fn new(name: &'static str, used: usize, limit: usize) -> Self {
        Self { name, used: as_u64(used), limit: as_u64(limit) }
    }
}

/// Returns the usage of a node's buffers.
pub(super) fn usage(
    gateway: &Gateway,
    groups: GroupUsage,
    raft: &Raft,
    log: &Log,
    ingest: &IngestBudget,
    lines: &LogBuffer,
) -> Vec<Buffer> {
    let [outbox_operations, outbox_bytes] = gateway.outbox_usage();
    let [batcher_operations, batcher_bytes] = raft.queue_usage();
    let pubsub = gateway.pubsub().totals();
    let limits = gateway.pubsub().limits();
    let log = log.stats();
    let lines = lines.usage();
    let client_labels = gateway.traffic().usage();
    let (response_bytes, max_response_bytes) = gateway.response_budget_usage();
    let (index, channels, state) =
        gateway.state().view(|view| (view.state().index_bytes(), view.state().channel_count(), *view.state().limits()));
    let key_bytes = gateway.state().view(|view| view.state().key_bytes());
    let (in_flight, max_in_flight) = gateway.state().view(|view| view.in_flight());
    let (bucket_cache_bytes, max_bucket_cache_bytes) = gateway.status().bucket_cache_usage();

    vec![
        Buffer::new("outbox_operations", outbox_operations.0, outbox_operations.1),
        Buffer::new("outbox_bytes", outbox_bytes.0, outbox_bytes.1),
        Buffer::new("batcher_operations", batcher_operations.0, batcher_operations.1),
        Buffer::new("batcher_bytes", batcher_bytes.0, batcher_bytes.1),
        Buffer::new("unwritten_bytes", raft.unwritten_bytes(), MAX_UNWRITTEN_BYTES),
        Buffer::new("ingest_bytes", ingest.used(), ingest.total()),
        Buffer { name: "answers_bytes", used: response_bytes, limit: max_response_bytes },
        Buffer::new("subscribers_bytes", pubsub.waiting_bytes, limits.subscribers_bytes),
        Buffer::new("requests_pending", pubsub.pending_requests, limits.pending_requests),
        Buffer::new("query_cache_bytes", pubsub.cached_bytes, limits.cache_bytes),
        Buffer::new("routes", pubsub.routes.0, pubsub.routes.1),
        Buffer::new("counted_channels", pubsub.counted_channels.0, pubsub.counted_channels.1),
        Buffer::new("client_labels", client_labels.0, client_labels.1),
        Buffer { name: "read_ahead_bytes", used: log.read_ahead_bytes, limit: log.max_read_ahead_bytes },
        Buffer { name: "tail_cache_bytes", used: log.tail_bytes, limit: log.max_tail_bytes },
        Buffer { name: "page_cache_bytes", used: log.page_cache_bytes, limit: log.max_page_cache_bytes },
        Buffer { name: "bucket_cache_bytes", used: bucket_cache_bytes, limit: max_bucket_cache_bytes },
        Buffer::new("log_lines_bytes", lines.0, lines.1),
        Buffer::new("in_flight", in_flight, max_in_flight),
        Buffer { name: "index_bytes", used: index, limit: gateway.status().index_memory().max_bytes() },
        Buffer { name: "key_bytes", used: key_bytes, limit: gateway.status().index_memory().max_key_bytes() },
        Buffer { name: "channels", used: channels, limit: state.channels },
        Buffer { name: "kafka_active_groups", used: groups.active.used, limit: groups.active.limit },
        Buffer { name: "kafka_groups", used: groups.stored.used, limit: groups.stored.limit },
        Buffer { name: "kafka_offsets_bytes", used: groups.offset_bytes.used, limit: groups.offset_bytes.limit },
    ]
}

/// Returns the metric families for the buffers.
pub(super) fn families(buffers: &[Buffer]) -> [MetricFamily; 2] {
    type Read = fn(&Buffer) -> u64;
    let rows: [(&str, &str, Read); 2] = [
        ("kubemq_buffer_used", "current usage of a buffer, in bytes or items according to its name", |buffer| {
            buffer.used
        }),
        ("kubemq_buffer_limit", "capacity of a buffer; the last message may exceed it", |buffer| buffer.limit),
    ];
    rows.map(|(name, help, read)| {
        let metrics = buffers.iter().map(|buffer| metric(MetricType::GAUGE, &[("buffer", buffer.name)], read(buffer)));
        family(name, help, MetricType::GAUGE, metrics.collect())
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_buffer_on_the_pages_of_limits_exists() {
        let pages = concat!(include_str!("../../../../deploy/manual/limits.md"), include_str!("../../../LIMITS.md"));
        for rest in pages.split("{buffer=").skip(1) {
            let (quoted_name, _) = rest.split_once('}').unwrap();
            assert!(include_str!("buffers.rs").contains(quoted_name), "there is no buffer {quoted_name}");
        }
    }
}
