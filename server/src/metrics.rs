//! A node's metrics and their Prometheus names.
//!
//! Nothing is counted twice. The counters that the state, the log, the index, Raft and client traffic keep anyway are
//! read at scrape time, so metrics add no cost per message. This file counts only what no other component tracks. There
//! is no global registry: each node has its own [`Metrics`].

mod ages;
pub(crate) mod bindings;
mod buffers;
mod families;
mod process;
mod pubsub;
mod schedules;
mod spans;
mod sums;
mod traffic;
mod viewer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubemq_broker::{DropReason, Kind, State, Totals};
use kubemq_node::catalog::Catalog;
use kubemq_node::maintenance::scrub::{ScrubStats, Scrubber};
use kubemq_node::node::Node;
use kubemq_node::pubsub::Pattern;
use kubemq_node::replication::corruption::Repairs;
use kubemq_node::session::Gateway;
use kubemq_node::session::lag::{Lag, lags};
use kubemq_node::types::traffic::{Side, TrafficCounts, TrafficKind};
use kubemq_raft::{Node as Raft, SnapshotStats};
use kubemq_storage::index::{IndexStats, IndexWriter};
use kubemq_storage::log::{Log, Stats as LogStats, SyncPolicy};
use parking_lot::Mutex;
use prometheus::TextEncoder;
use prometheus::proto::{MetricFamily, MetricType};

use self::ages::Ages;
use self::buffers::Buffer;
use self::families::{counter, family, gauge, gauge_metric, histogram, metric, seconds};
use self::pubsub::PubSubStats;
use self::sums::Sums;
pub(crate) use self::viewer::Viewer;
use crate::admission::{Durations, IngestBudget};
use crate::auth::AuthFailures;
use crate::grpc::{Connections, server as grpc};
use crate::telemetry::lines::LogBuffer;
use crate::telemetry::traces::SpanCounters;

/// The max number of channels with their own label. The rest are summed under one label, to bound the size of a scrape.
pub(crate) const MAX_LABELED_CHANNELS: usize = 1_000;
/// The label under which the remaining channels are summed.
const OTHER_LABEL: &str = "_other";
/// The max number of events store subscribers with their own label. The rest are summed.
pub(crate) const MAX_LABELED_SUBSCRIBERS: usize = 1_000;

/// The statistics of one channel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ChannelStats {
    totals: Totals,
    waiting: u64,
    waiting_bytes: u64,
    backing_off: u64,
    subscribers: u64,
    /// The age of the oldest message, if known.
    oldest: Option<Duration>,
}

/// The per-channel metrics that are also reported for events store channels.
const EVENTS_STORE_METRICS: [&str; 3] = ["kubemq_messages_expired", "kubemq_messages_pending", CLIENTS_METRIC];

/// This metric is not reported for queues, because a polling consumer is not a subscriber.
const CLIENTS_METRIC: &str = "kubemq_clients_count";

/// The lag of events store subscribers, in events, by channel, name and type.
type SubscriberLags = BTreeMap<(String, String, &'static str), u64>;

fn add_lags(all: &mut SubscriberLags, channel: &str, lags: Vec<Lag>) {
    for Lag { name, kind, lag, .. } in lags {
        let is_named = channel != OTHER_LABEL && all.len() < MAX_LABELED_SUBSCRIBERS;
        let key = if is_named {
            (channel.to_owned(), name, kind)
        } else {
            (OTHER_LABEL.to_owned(), OTHER_LABEL.to_owned(), "")
        };
        *all.entry(key).or_default() += lag;
    }
}

/// A node's statistics at one point in time.
#[derive(Clone, Debug, Default)]
struct NodeStats {
    queues: BTreeMap<String, ChannelStats>,
    events_store: BTreeMap<String, ChannelStats>,
    /// Queue messages that were dropped without being processed.
    drops: Vec<(String, DropReason, u64)>,
    lags: SubscriberLags,
    pubsub: PubSubStats,
    /// What clients sent and received.
    traffic: TrafficCounts,
    channels: u64,
    timers: u64,
    index_memory: u64,
    index_evictions: u64,
    index_reloads: u64,
    in_flight: u64,
    polls: u64,
    /// Events prefetched for connections.
    prefetched_events: u64,
    /// Rejected messages and requests, by pattern and direction.
    rejected: Vec<(TrafficKind, Side, u64)>,
    /// Sends that stored nothing because of their de-duplication key, by pattern.
    duplicates: Vec<(Kind, u64)>,
    /// The number and bytes of stream requests that are waiting for a response.
    pending_requests: (usize, usize),
    /// Open connections.
    connections: u64,
    /// Failed authentications.
    auth_failures: u64,
    /// Log lines dropped because standard error was not being read.
    dropped_lines: u64,
    leaderships: u64,
    operations: u64,
    /// Each follower's lag, in entries.
    follower_lags: Vec<(u64, u64)>,
    ingest: u64,
    ingest_waiting: u64,
    skipped_corrupt: u64,
    missing_bodies: u64,
    repairs: Repairs,
    scrub: ScrubStats,
    snapshots: SnapshotStats,
    /// The age of the state in the newest snapshot, if there is one.
    snapshot_age: Option<Duration>,
    log: LogStats,
    log_bytes: u64,
    free_bytes: u64,
    nearly_full: u64,
    durability: &'static str,
    segments: u64,
    index: IndexStats,
    term: u64,
    is_leader: bool,
    is_ready: bool,
    voters: u64,
    tolerated_failures: u64,
    is_on_hold: bool,
    last_backup: u64,
    committed: u64,
    applied: u64,
}

/// Monotonic sums of the per-channel counters, which the state and pub/sub discard when a channel is removed.
#[derive(Default)]
struct Counters {
    queues: Sums<3>,
    events_store: Sums<3>,
    pubsub: pubsub::Dropped,
}

/// Collects a node's metrics on demand. Clones read the same node.
#[derive(Clone)]
pub struct Metrics {
    /// `None` in tests, which report the metrics of an idle node.
    sources: Option<Arc<MetricSources>>,
    host: Arc<str>,
}

/// The components that metrics are read from.
struct MetricSources {
    gateway: Gateway,
    raft: Raft,
    log: Log,
    index: IndexWriter,
    scrubber: Arc<Scrubber>,
    ingest: IngestBudget,
    durations: Durations,
    connections: Connections,
    lines: LogBuffer,
    auth_failures: AuthFailures,
    spans: Arc<SpanCounters>,
    ages: Ages,
    counters: Mutex<Counters>,
    /// When the last complete backup from this process was started, in seconds since the Unix epoch.
    last_backup: AtomicU64,
}

impl Metrics {
    /// Creates the metrics for a node, its gRPC server, its log output, its failed authentications and its spans.
    #[must_use]
    pub fn new(
        node: &Node,
        grpc: &grpc::GrpcOptions,
        lines: &LogBuffer,
        auth_failures: &AuthFailures,
        spans: Arc<SpanCounters>,
    ) -> Self {
        let sources = MetricSources {
            gateway: node.gateway().clone(),
            raft: node.raft().clone(),
            log: node.log().clone(),
            index: node.index().clone(),
            scrubber: Arc::clone(node.scrubber()),
            ingest: grpc.ingest.clone(),
            durations: grpc.durations.clone(),
            connections: grpc.connections.clone(),
            lines: lines.clone(),
            auth_failures: auth_failures.clone(),
            spans,
            ages: Ages::default(),
            counters: Mutex::default(),
            last_backup: AtomicU64::default(),
        };
        Self { sources: Some(Arc::new(sources)), host: grpc.host.as_str().into() }
    }

    /// Records that a backup, started at this Unix time, is complete.
    pub(crate) fn record_backup(&self, saved_at: u64) {
        if let Some(sources) = &self.sources {
            sources.last_backup.fetch_max(saved_at, Ordering::Relaxed);
        }
    }

    /// Returns the metrics of an idle node.
    #[cfg(test)]
    pub(crate) fn for_tests() -> Self {
        Self { sources: None, host: "test".into() }
    }

    /// Renders the metrics that the viewer may see in the Prometheus text format.
    pub(crate) async fn render(&self, viewer: &Viewer) -> String {
        let mut families = match &self.sources {
            Some(sources) => {
                let stats = sources.read().await;
                let mut families = stats.families(&self.host);
                families.extend(buffers::families(&sources.buffers()));
                families.extend(sources.histograms());
                families.extend(schedules::families(&sources.gateway));
                families.extend(spans::families(&sources.spans));
                families
            }
            None => NodeStats::default().families(&self.host),
        };
        viewer.filter(&mut families);
        families.extend(process::families());
        // Encoding fails only for an empty family, and there are none.
        TextEncoder::new().encode_to_string(&families).unwrap_or_default()
    }
}

impl MetricSources {
    async fn read(&self) -> NodeStats {
        let Self { gateway, raft, log, index, ingest, .. } = self;
        let (mut stats, now) = (NodeStats::default(), gateway.replica().time().0);
        gateway.replica().dispatcher().view(|view| {
            stats.read_state(view.state(), now, &mut self.counters.lock(), |channel| view.subscriber_count(channel));
            stats.drops = view.drops().map(|(queue, reason, count)| (queue.to_owned(), reason, count)).collect();
            stats.in_flight = as_u64(view.in_flight().0);
            stats.polls = as_u64(view.polls());
            stats.prefetched_events = as_u64(view.waiting_events());
            let (state, pubsub) = (view.state(), gateway.pubsub());
            stats.traffic = gateway.traffic().snapshot(|pattern, channel| match pattern {
                TrafficKind::Messages(Kind::Events) => pubsub.is_counted_by_name(Pattern::Events, channel),
                TrafficKind::Messages(Kind::Commands) => pubsub.is_counted_by_name(Pattern::Commands, channel),
                TrafficKind::Messages(Kind::Queries) => pubsub.is_counted_by_name(Pattern::Queries, channel),
                TrafficKind::Messages(kind @ (Kind::Queue | Kind::EventsStore)) => {
                    state.channel(kind, channel).is_some()
                }
                TrafficKind::Responses => true,
            });
        });
        for (queue, age) in self.ages.read(gateway).await {
            if let Some(stats) = stats.queues.get_mut(&queue) {
                stats.oldest = Some(Duration::from_nanos(age));
            }
        }
        stats.pubsub = PubSubStats::read(gateway.pubsub(), &mut self.counters.lock().pubsub);
        stats.rejected = gateway.counters().rejected();
        stats.duplicates =
            [Kind::Queue, Kind::EventsStore].map(|kind| (kind, gateway.counters().duplicates(kind))).into();
        stats.pending_requests = gateway.counters().pending();
        stats.connections = self.connections.open();
        stats.auth_failures = self.auth_failures.count();
        stats.dropped_lines = self.lines.dropped();
        stats.leaderships = gateway.replica().leadership().leaderships();
        stats.operations = gateway.operations();
        (stats.ingest, stats.ingest_waiting) = (as_u64(ingest.used()), as_u64(ingest.waiting()));
        stats.skipped_corrupt = gateway.replica().corruption().skipped();
        stats.missing_bodies = raft.missing_bodies();
        stats.repairs = gateway.replica().corruption().repairs();
        stats.scrub = self.scrubber.stats();
        stats.snapshots = raft.snapshot_stats();
        let age = gateway.replica().time().0.saturating_sub(stats.snapshots.time);
        stats.snapshot_age = (stats.snapshots.bytes > 0).then_some(Duration::from_nanos(age));
        stats.log = log.stats();
        let segments = log.segments();
        stats.segments = as_u64(segments.len());
        stats.log_bytes = segments.iter().map(|segment| segment.bytes).sum();
        stats.free_bytes = log.free_bytes().unwrap_or(0);
        stats.nearly_full = u64::from(log.is_nearly_full());
        stats.durability = if log.sync_policy() == SyncPolicy::EveryGroup { "group" } else { "interval" };
        stats.index = index.stats();
        (stats.index_evictions, stats.index_reloads) = gateway.replica().index_memory().evictions_and_reloads();
        let status = raft.status();
        stats.term = status.term;
        stats.is_leader = status.is_leader();
        stats.is_ready = gateway.replica().is_ready();
        stats.voters = as_u64(status.voters.len());
        stats.tolerated_failures = gateway.replica().tolerated_failures();
        stats.is_on_hold = Catalog::new(gateway.replica()).is_on_hold();
        stats.last_backup = self.last_backup.load(Ordering::Relaxed);
        stats.committed = status.committed.map_or(0, |id| id.index);
        stats.applied = status.applied.map_or(0, |id| id.index);
        let last = status.last.unwrap_or(0);
        let lag = |(id, matched): (&u64, &Option<u64>)| (*id, last.saturating_sub(matched.unwrap_or(0)));
        stats.follower_lags = status.matched.iter().filter(|(id, _)| **id != status.node).map(lag).collect();
        stats
    }

    fn buffers(&self) -> Vec<Buffer> {
        buffers::usage(&self.gateway, &self.raft, &self.log, &self.ingest, &self.lines)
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

impl NodeStats {
    fn read_state(&mut self, state: &State, now: u64, counters: &mut Counters, subscribers: impl Fn(&str) -> usize) {
        let kinds = [
            (Kind::Queue, &mut self.queues, &mut counters.queues),
            (Kind::EventsStore, &mut self.events_store, &mut counters.events_store),
        ];
        for (kind, all, sums) in kinds {
            let others: Arc<str> = OTHER_LABEL.into();
            sums.update(state.channels(kind).enumerate().map(|(n, channel)| {
                let Totals { expired, dead_lettered, redelivered, .. } = *channel.totals();
                let label = if n < MAX_LABELED_CHANNELS { channel.name() } else { &others };
                (Arc::clone(channel.name()), Arc::clone(label), [expired, dead_lettered, redelivered])
            }));
            for (n, channel) in state.channels(kind).enumerate() {
                let name = if n < MAX_LABELED_CHANNELS { &**channel.name() } else { OTHER_LABEL };
                // Look up first, to avoid allocating the name when the entry already exists.
                let stats = match all.get_mut(name) {
                    Some(stats) => stats,
                    None => all.entry(name.to_owned()).or_default(),
                };
                stats.add(channel.totals(), channel.waiting(), channel.waiting_bytes());
                stats.backing_off += channel.backing_off(now);
                if kind == Kind::EventsStore {
                    stats.subscribers += as_u64(subscribers(channel.name()));
                    add_lags(&mut self.lags, name, lags(channel));
                }
            }
            for (name, stats) in all {
                let totals = &mut stats.totals;
                [totals.expired, totals.dead_lettered, totals.redelivered] = sums.for_label(name);
            }
        }
        self.channels = state.channel_count();
        self.timers = state.timer_count();
        self.index_memory = state.index_bytes();
    }

    fn families(&self, host: &str) -> Vec<MetricFamily> {
        let mut families = traffic::families(&self.traffic, host);
        families.extend(self.message_families(host));
        self.pubsub.add_to(&mut families, host);
        self.add_rejected(&mut families, host);
        families.extend(self.queue_families(host));
        families.extend([self.drop_family(host), self.duplicate_family(host)]);
        let flushes = self.log.fdatasync_latency;
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        families.push(gauge("kubemq_build_info", "version of the program", &version, 1));
        families.extend([
            gauge("kubemq_connections", "open client connections", &[("interface", "grpc")], self.connections),
            counter("kubemq_refused_callers_total", "failed authentications", &[], self.auth_failures),
            counter(
                "kubemq_log_lines_dropped_total",
                "log lines dropped because standard error was not being read",
                &[],
                self.dropped_lines,
            ),
            gauge("kubemq_channels", "channels of all kinds", &[], self.channels),
            gauge(
                "kubemq_queue_inflight",
                "queue messages that are delivered but not yet settled",
                &[],
                self.in_flight,
            ),
            gauge("kubemq_queue_polls", "consumers waiting for queue messages", &[], self.polls),
            gauge(
                "kubemq_readers_waiting_events",
                "stored events prefetched for subscribers",
                &[],
                self.prefetched_events,
            ),
            gauge(
                "kubemq_stream_unanswered_requests",
                "stream requests waiting for their result",
                &[],
                as_u64(self.pending_requests.0),
            ),
            gauge(
                "kubemq_stream_unanswered_bytes",
                "bytes to be stored by stream requests waiting for their result",
                &[],
                as_u64(self.pending_requests.1),
            ),
            counter("kubemq_operations_total", "messages and settlements committed for clients", &[], self.operations),
            gauge("kubemq_ingest_bytes", "memory reserved by large incoming requests", &[], self.ingest),
            gauge("kubemq_ingest_waiting", "large requests waiting for ingest memory", &[], self.ingest_waiting),
            counter(
                "kubemq_damaged_messages_total",
                "stored messages that were skipped because they are corrupt on this node",
                &[],
                self.skipped_corrupt,
            ),
            gauge(
                "kubemq_missing_bodies",
                "stored messages whose bodies are missing from this node's log",
                &[],
                self.missing_bodies,
            ),
            gauge(
                "kubemq_damaged",
                "1 while the node neither votes nor leads because its data is corrupt",
                &[],
                u64::from(self.repairs.is_corrupt),
            ),
            counter(
                "kubemq_repaired_messages_total",
                "corrupt messages that were repaired from another node",
                &[],
                self.repairs.messages,
            ),
            counter("kubemq_scrub_read_bytes_total", "bytes read and verified by the scrubber", &[], self.scrub.bytes),
            gauge("kubemq_scrub_damaged", "corrupt locations found by the scrubber", &[], self.scrub.corruptions),
            gauge(
                "kubemq_scrub_last_pass_seconds",
                "Unix time of the last completed scrub; 0 if there has been none",
                &[],
                self.scrub.last_pass,
            ),
            gauge("kubemq_timers", "delayed messages that are not yet released", &[], self.timers),
            gauge("kubemq_index_memory_bytes", "memory used by the message index", &[], self.index_memory),
            gauge("kubemq_index_disk_bytes", "disk space used by the message index", &[], self.index.disk_bytes),
            gauge("kubemq_index_blocks", "index blocks on disk", &[], self.index.blocks),
            counter("kubemq_index_left_memory_total", "index blocks evicted from memory", &[], self.index_evictions),
            counter("kubemq_index_came_back_total", "index blocks loaded back into memory", &[], self.index_reloads),
            counter("kubemq_index_refused_total", "blocks that the on-disk index rejected", &[], self.index.rejected),
            gauge("kubemq_store_bytes", "disk space used by the log", &[], self.log_bytes),
            gauge("kubemq_store_free_bytes", "free disk space", &[], self.free_bytes),
            gauge(
                "kubemq_durability_info",
                "the durability mode, which determines what an acknowledgment guarantees",
                &[("mode", self.durability)],
                1,
            ),
            gauge(
                "kubemq_log_unflushed_bytes",
                "bytes that are acknowledged but not yet fsynced",
                &[],
                self.log.unsynced_bytes,
            ),
            gauge(
                "kubemq_store_nearly_full",
                "1 while sends are rejected because the disk is nearly full",
                &[],
                self.nearly_full,
            ),
            gauge("kubemq_store_segments", "log segment files", &[], self.segments),
            counter("kubemq_log_written_bytes_total", "bytes written to the log", &[], self.log.bytes),
            counter("kubemq_log_entries_total", "entries written to the log", &[], self.log.entries),
            counter("kubemq_log_groups_total", "write groups, each with one fsync", &[], self.log.groups),
            counter("kubemq_log_fdatasync_total", "fsyncs of the log", &[], self.log.fdatasyncs),
            counter(
                "kubemq_log_file_reads_total",
                "log reads that missed the in-memory cache",
                &[],
                self.log.file_reads,
            ),
            gauge("kubemq_log_tail_bytes", "memory used to cache the newest part of the log", &[], self.log.tail_bytes),
            gauge("kubemq_raft_term", "current Raft term", &[], self.term),
            gauge("kubemq_raft_leader", "1 if this node is the leader", &[], u64::from(self.is_leader)),
            gauge("kubemq_ready", "1 while the node has a leader and serves clients", &[], u64::from(self.is_ready)),
            gauge("kubemq_cluster_voters", "voting members of the cluster; 1 if standalone", &[], self.voters),
            gauge(
                "kubemq_cluster_tolerated_failures",
                "how many more voters may fail before writes stop, as this node sees it",
                &[],
                self.tolerated_failures,
            ),
            gauge("kubemq_on_hold", "1 from a restore until `kubemq cluster resume`", &[], u64::from(self.is_on_hold)),
            gauge(
                "kubemq_backup_last_success_timestamp_seconds",
                "Unix time of the last complete backup from this node; 0 if there was none since it started",
                &[],
                self.last_backup,
            ),
            gauge("kubemq_raft_committed_index", "index of the last entry known to be committed", &[], self.committed),
            gauge("kubemq_raft_applied_index", "index of the last entry applied on this node", &[], self.applied),
            counter(
                "kubemq_raft_leader_changes_total",
                "times that this node became the leader",
                &[],
                self.leaderships,
            ),
            self.lag_family(),
            self.subscriber_lag_family(host),
            seconds("kubemq_snapshot_age_seconds", "age of the state in the newest snapshot", self.snapshot_age),
            gauge("kubemq_snapshot_bytes", "size of the newest snapshot", &[], self.snapshots.bytes),
            seconds(
                "kubemq_snapshot_write_seconds",
                "time taken to write the last snapshot",
                Some(self.snapshots.last_duration),
            ),
            counter(
                "kubemq_snapshot_failures_total",
                "snapshots that could not be written",
                &[],
                self.snapshots.failures,
            ),
            histogram("kubemq_log_fdatasync_seconds", "latency of log fsyncs", &[(Vec::new(), flushes)]),
        ]);
        // Some families may be empty.
        families.retain(|family| !family.get_metric().is_empty());
        families
    }

    /// Adds rejections to the error counter.
    fn add_rejected(&self, families: &mut Vec<MetricFamily>, host: &str) {
        let metrics = self.rejected.iter().map(|(pattern, side, count)| {
            metric(MetricType::COUNTER, &pubsub::labels(host, pattern.name(), side.name(), ""), *count)
        });
        pubsub::add(families, pubsub::ERRORS_METRIC, pubsub::ERRORS_HELP, MetricType::COUNTER, metrics.collect());
    }

    /// Returns the metrics that exist only for queues.
    fn queue_families(&self, host: &str) -> [MetricFamily; 2] {
        let labels = |queue| pubsub::labels(host, "queues", "send", queue);
        let depth = self.queues.iter().map(|(queue, stats)| metric(MetricType::GAUGE, &labels(queue), stats.waiting));
        let aged = self.queues.iter().filter_map(|(queue, stats)| Some((queue, stats.oldest?)));
        let ages = aged.map(|(queue, age)| gauge_metric(&labels(queue), age.as_secs_f64()));
        let (help, age_help) =
            ("messages that are stored and not yet settled", "time since the oldest message in the queue was sent");
        [
            family("kubemq_queue_depth", help, MetricType::GAUGE, depth.collect()),
            family("kubemq_queue_oldest_age_seconds", age_help, MetricType::GAUGE, ages.collect()),
        ]
    }

    fn drop_family(&self, host: &str) -> MetricFamily {
        let metrics = self.drops.iter().map(|(queue, reason, count)| {
            let labels = pubsub::labels(host, "queues", "receive", queue);
            metric(MetricType::COUNTER, &[&labels[..], &[("reason", reason.name())]].concat(), *count)
        });
        let help = "messages dropped without being processed, by reason";
        family("kubemq_messages_dropped_total", help, MetricType::COUNTER, metrics.collect())
    }

    fn duplicate_family(&self, host: &str) -> MetricFamily {
        let metrics = self
            .duplicates
            .iter()
            .map(|(kind, count)| metric(MetricType::COUNTER, &pubsub::labels(host, kind.name(), "send", ""), *count));
        let help = "sends that stored nothing because a message with their de-duplication key was stored before";
        family("kubemq_messages_duplicate_total", help, MetricType::COUNTER, metrics.collect())
    }

    fn lag_family(&self) -> MetricFamily {
        let metrics = self
            .follower_lags
            .iter()
            .map(|(id, follower_lags)| metric(MetricType::GAUGE, &[("peer", &id.to_string())], *follower_lags));
        let help = "entries by which a follower lags behind; reported by the leader";
        family("kubemq_raft_follower_lag_entries", help, MetricType::GAUGE, metrics.collect())
    }

    fn subscriber_lag_family(&self, host: &str) -> MetricFamily {
        let metrics = self.lags.iter().map(|((channel, subscriber, kind), lag)| {
            let labels = [("node", host), ("channel", channel), ("reader", subscriber), ("type", kind)];
            metric(MetricType::GAUGE, &labels, *lag)
        });
        let help = "stored events that a client or consumer group of a channel has not received yet";
        family("kubemq_reader_lag_events", help, MetricType::GAUGE, metrics.collect())
    }

    fn message_families(&self, host: &str) -> Vec<MetricFamily> {
        type Read = fn(&ChannelStats) -> u64;
        let rows: [(&str, &str, MetricType, &str, Read); 7] = [
            (
                "kubemq_messages_expired",
                "expired messages, by node, type, side and channel",
                MetricType::COUNTER,
                "send",
                |stats| stats.totals.expired,
            ),
            (
                "kubemq_messages_delayed",
                "messages currently delayed, by node, type, side and channel",
                MetricType::GAUGE,
                "send",
                |stats| stats.totals.delayed,
            ),
            (
                "kubemq_messages_backing_off",
                "messages that wait for their next delivery after a failed one, by node, type, side and channel",
                MetricType::GAUGE,
                "send",
                |stats| stats.backing_off,
            ),
            (
                "kubemq_messages_pending",
                "messages that are stored and not yet settled, by node, type, side and channel",
                MetricType::GAUGE,
                "send",
                |stats| stats.waiting,
            ),
            (
                "kubemq_dead_letter_total",
                "messages moved to a dead-letter channel",
                MetricType::COUNTER,
                "receive",
                |stats| stats.totals.dead_lettered,
            ),
            (
                "kubemq_redelivered_total",
                "messages returned to the queue for redelivery",
                MetricType::COUNTER,
                "receive",
                |stats| stats.totals.redelivered,
            ),
            (
                CLIENTS_METRIC,
                "current subscriptions, by node, type, side and channel or channel pattern",
                MetricType::GAUGE,
                "receive",
                |stats| stats.subscribers,
            ),
        ];
        let mut families: Vec<MetricFamily> = Vec::new();
        for (name, help, kind, side, read) in rows {
            let queues = self.queues.iter().filter(|_| name != CLIENTS_METRIC).map(|stats| ("queues", stats));
            let stored = self.events_store.iter().filter(|_| EVENTS_STORE_METRICS.contains(&name));
            let all = queues.chain(stored.map(|stats| ("events_store", stats)));
            let metrics = all.map(|(pattern, (channel, stats))| {
                let labels =
                    [("node", host), ("client_id", ""), ("type", pattern), ("side", side), ("channel", channel)];
                metric(kind, &labels, read(stats))
            });
            match families.iter_mut().find(|family| family.name() == name) {
                Some(family) => family.mut_metric().extend(metrics),
                None => families.push(family(name, help, kind, metrics.collect())),
            }
        }
        families.retain(|family| !family.get_metric().is_empty());
        families
    }
}

impl ChannelStats {
    fn add(&mut self, totals: &Totals, waiting: u64, waiting_bytes: u64) {
        self.totals.delayed += totals.delayed;
        self.waiting += waiting;
        self.waiting_bytes += waiting_bytes;
    }
}

fn as_u64(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kubemq_node::types::traffic::Counts;
    use std::collections::BTreeSet;

    #[test]
    fn subscribers_beyond_the_label_limit_are_summed() {
        let mut all = SubscriberLags::new();
        for number in 0..MAX_LABELED_SUBSCRIBERS + 5 {
            add_lags(&mut all, "log", vec![Lag { name: number.to_string(), kind: "client", sequence: 0, lag: 2 }]);
        }
        assert_eq!(
            (all.len(), all[&(OTHER_LABEL.to_owned(), OTHER_LABEL.to_owned(), "")]),
            (MAX_LABELED_SUBSCRIBERS + 1, 10)
        );
    }

    fn sample() -> NodeStats {
        let totals = Totals { dead_lettered: 1, delayed: 2, ..Totals::default() };
        let row = |side, messages| {
            let counts = Counts { messages, bytes: 10, errors: 1, last_seen: 5_000_000 };
            ((Kind::Queue.into(), side, "orders".into(), "me".into()), counts)
        };
        let requests = Counts { messages: 2, bytes: 10, errors: 1, last_seen: 5_000_000 };
        let orders = ChannelStats { totals, waiting: 3, waiting_bytes: 99, ..ChannelStats::default() };
        let read = ChannelStats { subscribers: 2, ..orders };
        let mut stats = NodeStats {
            queues: [("orders".to_owned(), orders)].into(),
            events_store: [("log".to_owned(), read)].into(),
            traffic: [
                row(Side::Send, 7),
                row(Side::Receive, 3),
                ((Kind::Commands.into(), Side::Send, "c".into(), "".into()), requests),
            ]
            .into(),
            ..NodeStats::default()
        };
        stats.drops.push(("orders".to_owned(), DropReason::ReceiveLimit, 4));
        stats.log.fdatasync_latency.buckets[7] = 2;
        stats.log.fdatasync_latency.buckets[8] = 1;
        stats.log.fdatasync_latency.sum = Duration::from_micros(450);
        stats
    }

    fn render(stats: &NodeStats) -> String {
        TextEncoder::new().encode_to_string(&stats.families("node-a")).unwrap()
    }

    #[test]
    fn stats_are_rendered_with_their_names_and_labels() {
        let text = render(&sample());
        let labeled = |name: &str, client: &str, side: &str| {
            format!(
                "{name}{{node=\"node-a\",client_id=\"{client}\",type=\"queues\",side=\"{side}\",channel=\"orders\"}}"
            )
        };
        let queue = |name: &str, side: &str| labeled(name, "", side);
        let of_client = |name: &str, side: &str| labeled(name, "me", side);
        for line in [
            format!("{} 7", of_client("kubemq_messages_count", "send")),
            format!("{} 3", of_client("kubemq_messages_count", "receive")),
            format!("{} 10", of_client("kubemq_messages_volume", "send")),
            format!("{} 5", of_client("kubemq_messages_last_seen", "send")),
            "kubemq_errors_count{node=\"node-a\",client_id=\"\",type=\"commands\",side=\"send\",channel=\"c\"} 1".to_owned(),
            format!("{} 2", queue("kubemq_messages_delayed", "send")),
            format!("{} 3", queue("kubemq_messages_pending", "send")),
            format!("{} 1", queue("kubemq_dead_letter_total", "receive")),
            "kubemq_clients_count{node=\"node-a\",client_id=\"\",type=\"events_store\",side=\"receive\",channel=\"log\"} \
             2"
                .to_owned(),
            "kubemq_messages_pending{node=\"node-a\",client_id=\"\",type=\"events_store\",side=\"send\",channel=\"log\"} \
             3"
                .to_owned(),
            format!("{},reason=\"receive_limit\"}} 4", queue("kubemq_messages_dropped_total", "receive").trim_end_matches('}')),
            "# TYPE kubemq_messages_count counter".to_owned(),
            "# TYPE kubemq_messages_delayed gauge".to_owned(),
            "kubemq_log_fdatasync_seconds_bucket{le=\"0.000064\"} 0".to_owned(),
            "kubemq_log_fdatasync_seconds_bucket{le=\"0.000128\"} 2".to_owned(),
            "kubemq_log_fdatasync_seconds_bucket{le=\"+Inf\"} 3".to_owned(),
            "kubemq_log_fdatasync_seconds_sum 0.00045".to_owned(),
            "kubemq_log_fdatasync_seconds_count 3".to_owned(),
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn each_family_appears_once_and_has_help_text() {
        for stats in [sample(), NodeStats::default()] {
            let families = stats.families("n");
            let names: BTreeSet<&str> = families.iter().map(MetricFamily::name).collect();
            assert_eq!(names.len(), families.len());
            assert!(families.iter().all(|family| !family.help().is_empty() && family.name().starts_with("kubemq_")));
        }
    }
}
