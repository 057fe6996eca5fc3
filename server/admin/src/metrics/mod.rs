//! A node's metrics and their Prometheus names.
//!
//! Nothing is counted twice. The counters that the state, the log, the index, Raft and client traffic keep anyway are
//! read at scrape time, so metrics add no cost per message. This module counts only what no other component tracks. There
//! is no global registry: each node has its own [`Metrics`].

mod ages;
mod backups;
pub(crate) mod bindings;
mod bucket;
mod buffers;
mod channels;
pub(crate) mod conditions;
mod exchanges;
mod families;
mod health;
mod node;
mod packing;
mod process;
mod pubsub;
mod quotas;
mod schedules;
mod spans;
mod traffic;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kubemq_access::{Admission, Connections};
use kubemq_gateway::Gateway;
use kubemq_listener::ingest::IngestBudget;
use kubemq_maintenance::Scrubber;
use kubemq_management::Management;
use kubemq_management::backup::ScheduledBackups;
use kubemq_management::schedules::Schedules;
use kubemq_node::Node;
use kubemq_port_kafka::Kafka;
use kubemq_port_kubemq::Durations;
use kubemq_raft::Node as Raft;
use kubemq_storage::index::IndexWriter;
use kubemq_storage::log::Log;
use kubemq_telemetry::{ChannelSums, LogBuffer, SpanCounters};
use parking_lot::Mutex;
use prometheus::TextEncoder;
use prometheus::proto::MetricFamily;

use self::ages::Ages;
use self::buffers::Buffer;
use self::families::histogram;
use crate::viewer::Viewer;

/// Collects a node's metrics on demand. Clones read the same node.
#[derive(Clone)]
pub struct Metrics {
    /// `None` in tests, which report only the metrics of the build and the process.
    sources: Option<Arc<MetricSources>>,
    host: Arc<str>,
}

/// What the ports for clients report.
pub struct PortMetrics {
    /// The configured host name.
    pub host: String,
    /// The latencies of calls.
    pub durations: Durations,
    /// The open connections, by the label of their protocol.
    pub connections: Vec<(&'static str, Connections)>,
}

/// The components that metrics are read from.
struct MetricSources {
    gateway: Gateway,
    kafka: Kafka,
    schedules: Schedules,
    backups: ScheduledBackups,
    raft: Raft,
    log: Log,
    index: IndexWriter,
    scrubber: Arc<Scrubber>,
    ingest: IngestBudget,
    durations: Durations,
    connections: Vec<(&'static str, Connections)>,
    lines: LogBuffer,
    admission: Arc<Admission>,
    spans: Arc<SpanCounters>,
    ages: Ages,
    /// Scrapes take turns, because a count that arrived late would look like that of a recreated channel.
    channel_sums: kubemq_runtime::sync::Mutex<ChannelSums>,
    dropped: Mutex<pubsub::Dropped>,
    /// When the last complete backup from this process was started, in seconds since the Unix epoch.
    last_backup: AtomicU64,
    backup_bytes: AtomicU64,
}

impl Metrics {
    /// Creates the metrics for a node, its ports, its log output, the admission of its clients and its spans.
    #[must_use]
    pub fn new(
        node: &Node,
        management: &Management,
        kafka: Kafka,
        ports: PortMetrics,
        lines: &LogBuffer,
        admission: &Arc<Admission>,
        spans: Arc<SpanCounters>,
    ) -> Self {
        let sources = MetricSources {
            gateway: node.gateway().clone(),
            kafka,
            schedules: management.schedules.clone(),
            backups: management.backups.clone(),
            raft: node.raft().clone(),
            log: node.log().clone(),
            index: node.index().clone(),
            scrubber: Arc::clone(node.scrubber()),
            ingest: admission.ingest.clone(),
            durations: ports.durations,
            connections: ports.connections,
            lines: lines.clone(),
            admission: Arc::clone(admission),
            spans,
            ages: Ages::default(),
            channel_sums: kubemq_runtime::sync::Mutex::default(),
            dropped: Mutex::default(),
            last_backup: AtomicU64::default(),
            backup_bytes: AtomicU64::default(),
        };
        Self { sources: Some(Arc::new(sources)), host: ports.host.into() }
    }

    /// Counts a piece of a backup that is being downloaded.
    pub(crate) fn count_backup_bytes(&self, bytes: usize) {
        if let Some(sources) = &self.sources {
            sources.backup_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Records that a backup, started at this Unix time, is complete.
    pub(crate) fn record_backup(&self, saved_at: u64) {
        if let Some(sources) = &self.sources {
            sources.last_backup.fetch_max(saved_at, Ordering::Relaxed);
        }
    }

    /// Returns metrics without a node.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self { sources: None, host: "test".into() }
    }

    /// Renders the metrics that the viewer may see in the Prometheus text format.
    pub async fn render(&self, viewer: &Viewer) -> String {
        let mut families = match &self.sources {
            Some(sources) => {
                let mut families = sources.node_families(&self.host).await;
                families.extend(buffers::families(&sources.buffers()));
                families.extend(bucket::families(&sources.gateway));
                families.extend(health::families(&sources.gateway));
                families.push(packing::lag_family(&sources.gateway.inspector().pack_backlogs()));
                families.extend(sources.transactions());
                families.extend(exchanges::unroutable_family(sources.gateway.traffic(), &self.host));
                families.extend(sources.histograms());
                families.extend(schedules::families(&sources.schedules));
                families.extend(quotas::families(&sources.gateway, viewer).await);
                families.extend(backups::families(sources.backups.status().as_ref()));
                families.extend(spans::families(&sources.spans));
                families
            }
            None => vec![node::build_family()],
        };
        viewer.filter(&mut families);
        families.extend(process::families());
        // Encoding fails only for an empty family, and there are none.
        TextEncoder::new().encode_to_string(&families).unwrap_or_default()
    }
}

impl MetricSources {
    fn buffers(&self) -> Vec<Buffer> {
        buffers::usage(&self.gateway, self.kafka.usage(), &self.raft, &self.log, &self.ingest, &self.lines)
    }

    fn transactions(&self) -> [MetricFamily; 4] {
        let gateway = &self.gateway;
        let now = gateway.time().now().0;

        gateway.state().read_local(|state| transactions::families(state.kafka().transactions(), now))
    }

    fn histograms(&self) -> [MetricFamily; 2] {
        let commit = histogram(
            "kubemq_commit_seconds",
            "time from submitting a batch of operations to Raft until it is applied",
            &[(Vec::new(), self.gateway.commit_latency().read())],
        );
        let requests = self.durations.iter().map(|(method, request, latency)| {
            let mut labels = vec![("interface", "grpc"), ("method", method)];
            labels.extend((!request.is_empty()).then_some(("request", request)));
            (labels, latency.read())
        });
        let help = "latency of unary calls and of requests on streams; for receives it includes the time spent \
             waiting for messages";
        [commit, histogram("kubemq_request_duration_seconds", help, &requests.collect::<Vec<_>>())]
    }
}

fn as_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}
