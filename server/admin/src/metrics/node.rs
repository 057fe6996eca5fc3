//! The metrics of a node's messages, clients, storage and cluster.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kubemq_broker::Kind;
use kubemq_gateway::settle::TimeoutCounts;
use kubemq_status::traffic::{Side, TrafficKind};
use kubemq_storage::log::{Stats as LogStats, SyncPolicy};
use kubemq_telemetry::StateStats;
use prometheus::proto::{MetricFamily, MetricType};

use super::families::{counter, family, gauge, histogram, metric, seconds};
use super::pubsub::{self, PubSubStats};
use super::{MetricSources, as_u64, channels, packing, traffic};

/// The statistics by channel and by pattern. They are read once per scrape, because several families share them.
#[derive(Clone, Debug, Default)]
struct MessageStats {
    state: StateStats,
    timeouts: BTreeMap<String, TimeoutCounts>,
    pubsub: PubSubStats,
    /// Rejected messages and requests, by pattern and direction.
    rejected: Vec<(TrafficKind, Side, u64)>,
    /// Sends that stored nothing because of their de-duplication key, by pattern.
    duplicates: Vec<(Kind, u64)>,
}

impl MessageStats {
    async fn read(sources: &MetricSources) -> Self {
        let gateway = &sources.gateway;
        let mut state = StateStats::read(gateway, &mut *sources.channel_sums.lock().await).await;
        state.count_backlogs(gateway).await;
        for (queue, age) in sources.ages.read(gateway).await {
            if let Some(stats) = state.queues.get_mut(&queue) {
                stats.oldest = Some(Duration::from_nanos(age));
            }
        }

        Self {
            state,
            pubsub: PubSubStats::read(gateway.pubsub(), &mut sources.dropped.lock()),
            timeouts: gateway.settlements().timeout_counts(),
            rejected: gateway.counters().rejected(),
            duplicates: [Kind::Queue, Kind::EventsStore].map(|kind| (kind, gateway.counters().duplicates(kind))).into(),
        }
    }

    fn families(&self, host: &str) -> Vec<MetricFamily> {
        let mut families = traffic::families(&self.state.traffic, host);
        families.extend(channels::message_families(&self.state, host));
        self.pubsub.add_to(&mut families, host);
        self.add_rejected(&mut families, host);
        families.extend(channels::queue_families(&self.state, host));
        families.extend(channels::timeout_families(&self.state, &self.timeouts, host));
        families.extend(packing::channel_families(&self.state, host));
        families.push(channels::drop_family(&self.state, host));
        families.push(self.duplicate_family(host));
        families
    }

    /// Adds rejections to the error counter.
    fn add_rejected(&self, families: &mut Vec<MetricFamily>, host: &str) {
        let metrics = self.rejected.iter().map(|(pattern, side, count)| {
            metric(MetricType::COUNTER, &pubsub::labels(host, pattern.name(), side.name(), ""), *count)
        });
        pubsub::add(families, pubsub::ERRORS_METRIC, pubsub::ERRORS_HELP, MetricType::COUNTER, metrics.collect());
    }

    fn duplicate_family(&self, host: &str) -> MetricFamily {
        let metrics = self
            .duplicates
            .iter()
            .map(|(kind, count)| metric(MetricType::COUNTER, &pubsub::labels(host, kind.name(), "send", ""), *count));
        let help = "sends that stored nothing because a message with their de-duplication key was stored before";
        family("kubemq_messages_duplicate_total", help, MetricType::COUNTER, metrics.collect())
    }
}

pub(super) fn build_family() -> MetricFamily {
    gauge("kubemq_build_info", "version of the program", &[("version", env!("CARGO_PKG_VERSION"))], 1)
}

fn fsync_family(log: &LogStats) -> MetricFamily {
    histogram("kubemq_log_fdatasync_seconds", "latency of log fsyncs", &[(Vec::new(), log.fdatasync_latency)])
}

impl MetricSources {
    /// Returns the families of this module that are not empty.
    pub(super) async fn node_families(&self, host: &str) -> Vec<MetricFamily> {
        let messages = MessageStats::read(self).await;

        let mut families = messages.families(host);
        families.push(build_family());
        families.extend(self.client_families(&messages.state));
        families.extend(self.corruption_families());
        families.extend(self.storage_families(&messages.state));
        families.extend(self.cluster_families());
        families.push(channels::subscriber_lag_family(&messages.state, host));
        families.extend(self.snapshot_families());
        families.push(fsync_family(&self.log.stats()));

        families.retain(|family| !family.get_metric().is_empty());
        families
    }

    fn client_families(&self, state: &StateStats) -> Vec<MetricFamily> {
        let (pending_requests, pending_bytes) = self.gateway.pending_requests();
        let connections = self.connections.iter();
        let connections =
            connections.map(|(interface, count)| metric(MetricType::GAUGE, &[("interface", *interface)], count.open()));

        vec![
            family("kubemq_connections", "open client connections", MetricType::GAUGE, connections.collect()),
            counter(
                "kubemq_refused_callers_total",
                "failed authentications",
                &[],
                self.admission.security.failures().count(),
            ),
            counter(
                "kubemq_log_lines_dropped_total",
                "log lines dropped because standard error was not being read",
                &[],
                self.lines.dropped(),
            ),
            gauge("kubemq_channels", "channels of all kinds", &[], state.channels),
            gauge(
                "kubemq_queue_inflight",
                "queue messages that are delivered but not yet settled",
                &[],
                state.in_flight,
            ),
            gauge("kubemq_queue_polls", "consumers waiting for queue messages", &[], state.polls),
            gauge(
                "kubemq_readers_waiting_events",
                "stored events prefetched for subscribers",
                &[],
                state.prefetched_events,
            ),
            gauge(
                "kubemq_stream_unanswered_requests",
                "stream requests waiting for their result",
                &[],
                as_u64(pending_requests),
            ),
            gauge(
                "kubemq_stream_unanswered_bytes",
                "bytes to be stored by stream requests waiting for their result",
                &[],
                as_u64(pending_bytes),
            ),
            counter(
                "kubemq_operations_total",
                "messages and settlements committed for clients",
                &[],
                self.gateway.operations(),
            ),
            gauge("kubemq_ingest_bytes", "memory reserved by large incoming requests", &[], as_u64(self.ingest.used())),
            gauge(
                "kubemq_ingest_waiting",
                "large requests waiting for ingest memory",
                &[],
                as_u64(self.ingest.waiting()),
            ),
        ]
    }

    fn corruption_families(&self) -> Vec<MetricFamily> {
        let repairs = self.gateway.status().corruption().repairs();
        let scrub = self.scrubber.stats();

        vec![
            counter(
                "kubemq_damaged_messages_total",
                "stored messages that were skipped because they are corrupt on this node",
                &[],
                self.gateway.status().corruption().skipped(),
            ),
            gauge(
                "kubemq_missing_bodies",
                "stored messages whose bodies are missing from this node's log",
                &[],
                self.raft.missing_bodies(),
            ),
            gauge(
                "kubemq_damaged",
                "1 while the node neither votes nor leads because its data is corrupt",
                &[],
                u64::from(repairs.is_corrupt),
            ),
            counter(
                "kubemq_repaired_messages_total",
                "corrupt messages that were repaired from another node",
                &[],
                repairs.messages,
            ),
            counter("kubemq_scrub_read_bytes_total", "bytes read and verified by the scrubber", &[], scrub.bytes),
            gauge("kubemq_scrub_damaged", "corrupt locations found by the scrubber", &[], scrub.corruptions),
            gauge(
                "kubemq_scrub_last_pass_seconds",
                "Unix time of the last completed scrub; 0 if there has been none",
                &[],
                scrub.last_pass,
            ),
        ]
    }

    fn storage_families(&self, state: &StateStats) -> Vec<MetricFamily> {
        let index = self.index.stats();
        let (index_evictions, index_reloads) = self.gateway.status().index_memory().evictions_and_reloads();
        let log = self.log.stats();
        let segments = self.log.segments();
        let durability = if self.log.sync_policy() == SyncPolicy::EveryGroup { "group" } else { "interval" };

        vec![
            gauge("kubemq_timers", "delayed messages that are not yet released", &[], state.timers),
            gauge("kubemq_index_memory_bytes", "memory used by the message index", &[], state.index_memory),
            gauge("kubemq_index_disk_bytes", "disk space used by the message index", &[], index.disk_bytes),
            gauge("kubemq_index_blocks", "index blocks on disk", &[], index.blocks),
            counter("kubemq_index_left_memory_total", "index blocks evicted from memory", &[], index_evictions),
            counter("kubemq_index_came_back_total", "index blocks loaded back into memory", &[], index_reloads),
            counter("kubemq_index_refused_total", "blocks that the on-disk index rejected", &[], index.rejected),
            gauge("kubemq_store_bytes", "disk space used by the log", &[], segments.iter().map(|it| it.bytes).sum()),
            gauge("kubemq_store_free_bytes", "free disk space", &[], self.log.free_bytes().unwrap_or(0)),
            gauge(
                "kubemq_durability_info",
                "the durability mode, which determines what an acknowledgment guarantees",
                &[("mode", durability)],
                1,
            ),
            gauge(
                "kubemq_log_unflushed_bytes",
                "bytes that are acknowledged but not yet fsynced",
                &[],
                log.unsynced_bytes,
            ),
            gauge(
                "kubemq_store_nearly_full",
                "1 while this node's disk has no space for sends",
                &[],
                u64::from(self.log.is_nearly_full()),
            ),
            gauge("kubemq_store_segments", "log segment files", &[], as_u64(segments.len())),
            counter("kubemq_log_written_bytes_total", "bytes written to the log", &[], log.bytes),
            counter("kubemq_log_entries_total", "entries written to the log", &[], log.entries),
            counter("kubemq_log_groups_total", "write groups, each with one fsync", &[], log.groups),
            counter("kubemq_log_fdatasync_total", "fsyncs of the log", &[], log.fdatasyncs),
            counter("kubemq_log_file_reads_total", "log reads that missed the in-memory cache", &[], log.file_reads),
            gauge("kubemq_log_tail_bytes", "memory used to cache the newest part of the log", &[], log.tail_bytes),
        ]
    }

    fn cluster_families(&self) -> Vec<MetricFamily> {
        let status = self.raft.status();
        let committed = status.committed.map_or(0, |id| id.index);
        let applied = status.applied.map_or(0, |id| id.index);

        // A removed node remembers the old members, which would mislead the alerts.
        let is_removed = self.admission.is_removed();
        let voters = if is_removed { 0 } else { as_u64(status.voters.len()) };
        let tolerated_failures = if is_removed { 0 } else { self.gateway.status().tolerated_failures() };

        vec![
            gauge("kubemq_raft_term", "current Raft term", &[], status.term),
            gauge("kubemq_raft_leader", "1 if this node is the leader", &[], u64::from(status.is_leader())),
            gauge(
                "kubemq_ready",
                "1 while the node has a leader and serves clients",
                &[],
                u64::from(self.admission.is_ready()),
            ),
            gauge("kubemq_cluster_voters", "voting members of the cluster; 1 if standalone", &[], voters),
            gauge(
                "kubemq_cluster_tolerated_failures",
                "how many more voters may fail before writes stop, as this node sees it",
                &[],
                tolerated_failures,
            ),
            gauge(
                "kubemq_on_hold",
                "1 from a restore or --hold until `kubemq cluster resume`",
                &[],
                u64::from(self.gateway.catalog().is_on_hold()),
            ),
            gauge(
                "kubemq_backup_last_success_timestamp_seconds",
                "Unix time of the last complete backup from this node; 0 if there was none since it started",
                &[],
                self.last_backup.load(Ordering::Relaxed),
            ),
            counter(
                "kubemq_backup_sent_bytes_total",
                "bytes of backups that this node has sent",
                &[],
                self.backup_bytes.load(Ordering::Relaxed),
            ),
            gauge("kubemq_raft_committed_index", "index of the last entry known to be committed", &[], committed),
            gauge("kubemq_raft_applied_index", "index of the last entry applied on this node", &[], applied),
            counter(
                "kubemq_raft_leader_changes_total",
                "times that this node became the leader",
                &[],
                self.gateway.leadership().leaderships(),
            ),
            self.lag_family(),
        ]
    }

    fn snapshot_families(&self) -> Vec<MetricFamily> {
        let snapshots = self.raft.snapshot_stats();
        let age = Duration::from_nanos(self.gateway.time().now().0.saturating_sub(snapshots.time));
        let age = (snapshots.bytes > 0).then_some(age);

        vec![
            seconds("kubemq_snapshot_age_seconds", "age of the state in the newest snapshot", age),
            gauge("kubemq_snapshot_bytes", "size of the newest snapshot", &[], snapshots.bytes),
            seconds(
                "kubemq_snapshot_write_seconds",
                "time taken to write the last snapshot",
                Some(snapshots.last_duration),
            ),
            counter("kubemq_snapshot_failures_total", "snapshots that could not be written", &[], snapshots.failures),
        ]
    }

    fn lag_family(&self) -> MetricFamily {
        let status = self.raft.status();
        let followers = status.matched.iter().filter(|(id, _)| **id != status.node);
        let metrics = followers.map(|(id, matched)| {
            let lag = status.last.unwrap_or(0).saturating_sub(matched.unwrap_or(0));
            metric(MetricType::GAUGE, &[("peer", &id.to_string())], lag)
        });

        let help = "entries by which a follower lags behind; reported by the leader";
        family("kubemq_raft_follower_lag_entries", help, MetricType::GAUGE, metrics.collect())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kubemq_broker::DropReason;
    use kubemq_status::traffic::Counts;
    use kubemq_telemetry::ChannelStats;
    use prometheus::TextEncoder;

    use super::*;

    fn sample() -> MessageStats {
        let row = |side, messages| {
            let counts = Counts { messages, bytes: 10, errors: 1, last_seen: 5_000_000 };
            ((Kind::Queue.into(), side, "orders".into(), "me".into()), counts)
        };
        let requests = Counts { messages: 2, bytes: 10, errors: 1, last_seen: 5_000_000 };
        let orders = ChannelStats { dead_lettered: 1, delayed: 2, waiting: 3, ..ChannelStats::default() };
        let read = ChannelStats { subscribers: 2, ..orders.clone() };
        let state = StateStats {
            queues: [("orders".to_owned(), orders)].into(),
            events_store: [("log".to_owned(), read)].into(),
            traffic: [
                row(Side::Send, 7),
                row(Side::Receive, 3),
                ((Kind::Commands.into(), Side::Send, "c".into(), "".into()), requests),
            ]
            .into(),
            drops: vec![("orders".to_owned(), DropReason::ReceiveLimit, 4)],
            ..StateStats::default()
        };
        MessageStats { state, ..MessageStats::default() }
    }

    fn render(stats: &MessageStats) -> String {
        let mut log = LogStats::default();
        log.fdatasync_latency.buckets[7] = 2;
        log.fdatasync_latency.buckets[8] = 1;
        log.fdatasync_latency.sum = Duration::from_micros(450);

        let mut families = stats.families("node-a");
        families.push(fsync_family(&log));
        families.retain(|family| !family.get_metric().is_empty());
        TextEncoder::new().encode_to_string(&families).unwrap()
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
        for stats in [sample(), MessageStats::default()] {
            let mut families = stats.families("n");
            families.retain(|family| !family.get_metric().is_empty());

            let names: BTreeSet<&str> = families.iter().map(MetricFamily::name).collect();
            assert_eq!(names.len(), families.len());
            assert!(families.iter().all(|family| !family.help().is_empty() && family.name().starts_with("kubemq_")));
        }
    }
}
