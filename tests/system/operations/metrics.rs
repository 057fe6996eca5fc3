//! Guarantee: `/metrics` has exactly the metrics that the manual documents, and traffic changes their values.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_proto::kubemq::request::RequestType;
use kubemq_proto::kubemq::subscribe::SubscribeType;
use kubemq_proto::kubemq::{
    Event, QueueMessage, QueueMessagePolicy, QueuesDownstreamRequest, QueuesDownstreamRequestType,
    QueuesUpstreamRequest, ReceiveQueueMessagesRequest, Request, Response, StreamQueueMessagesRequest,
    StreamRequestType, Subscribe,
};
use kubemq_tests::client::{
    attributes, get, legacy_receive, legacy_request, message, message_with, receive_request, settle,
};
use kubemq_tests::http::http_get;
use kubemq_tests::process::Options;
use kubemq_tests::pubsub::{event, executed, request, subscribe};
use kubemq_tests::stored::{from_first, stored};
use kubemq_tests::wait::WAIT_TIMEOUT;
use kubemq_tests::{Client, Server, connected_with, wait_until};

/// Metrics that a short single-node test cannot change, so only their presence is checked.
const UNCHANGED_METRICS: &[&str] = &[
    // Tested in `api/conditions.rs`.
    "kubemq_condition",
    "kubemq_events_compacted_total",
    // Tested in `kafka/transactions_operators.rs`.
    "kubemq_transactions_open",
    "kubemq_transaction_oldest_age_seconds",
    "kubemq_transactions_total",
    "kubemq_transactional_ids",
    // Tested in `settings/store.rs`.
    "kubemq_events_original_bytes",
    "kubemq_events_stored_bytes",
    "kubemq_events_unpacked_bytes",
    // Tested in `bucket`.
    "kubemq_events_offloaded_bytes",
    "kubemq_bucket_owned",
    "kubemq_bucket_problem",
    "kubemq_bucket_retired_objects",
    "kubemq_bucket_requests_total",
    "kubemq_bucket_request_failures_total",
    "kubemq_bucket_transferred_bytes_total",
    // Nothing is due here; see the unit test beside its code.
    "kubemq_packing_lag_seconds",
    // There are no channel rules here; see `api/rules.rs`.
    "kubemq_messages_backing_off",
    "kubemq_messages_duplicate_total",
    // Tested in `api/keys.rs`.
    "kubemq_messages_limited",
    "kubemq_queue_limited",
    "kubemq_queue_paused_keys",
    // Tested in `api/stuck_work.rs` and `delivery/processing_timeout.rs`.
    "kubemq_messages_behind_key",
    "kubemq_queue_paused",
    "kubemq_processing_timeouts_total",
    "kubemq_late_settlements_total",
    // Tested in `cluster/runbooks.rs` and `cluster/membership.rs`.
    "kubemq_backup_last_success_timestamp_seconds",
    "kubemq_cluster_tolerated_failures",
    "kubemq_on_hold",
    // Tested in `operations/scheduled_backups.rs`.
    "kubemq_scheduled_backup_timestamp_seconds",
    "kubemq_scheduled_backup_bytes",
    "kubemq_scheduled_backup_failing",
    "kubemq_scheduled_backup_late",
    // Tested in `bucket/backups.rs`.
    "kubemq_scheduled_backups_incomplete",
    "kubemq_bucket_missing_objects",
    // Tested in `cluster/resync.rs`.
    "kubemq_backup_sent_bytes_total",
    // Tested in `cluster/health.rs`.
    "kubemq_node_problem",
    "kubemq_clock_skew_seconds",
    // Tested in `settings/workers.rs`.
    "kubemq_worker_threads",
    "kubemq_worker_busy_ratio",
    // Tested in `cluster/identity.rs`.
    "kubemq_diverged_directories",
    // Tracing is off here; see traces.rs.
    "kubemq_spans_exported_total",
    "kubemq_spans_dropped_total",
    // Constant.
    "kubemq_build_info",
    "kubemq_durability_info",
    // Authentication is off here; see the `security` tests.
    "kubemq_refused_callers_total",
    // The log is read in full here; see blocked_log.rs.
    "kubemq_log_lines_dropped_total",
    // The disk is healthy here; see the `durability` tests.
    "kubemq_store_nearly_full",
    "kubemq_damaged_messages_total",
    "kubemq_missing_bodies",
    "kubemq_damaged",
    "kubemq_repaired_messages_total",
    "kubemq_snapshot_failures_total",
    "kubemq_scrub_read_bytes_total",
    "kubemq_scrub_damaged",
    "kubemq_scrub_last_pass_seconds",
    "kubemq_index_came_back_total",
    "kubemq_index_left_memory_total",
    "kubemq_index_refused_total",
    // Counts whole seconds only.
    "process_cpu_seconds_total",
    // Nothing here is large enough; see large_uploads.rs.
    "kubemq_index_blocks",
    "kubemq_index_disk_bytes",
    "kubemq_ingest_bytes",
    "kubemq_ingest_waiting",
    // Acknowledged messages are already synced here; see interval_sync.rs.
    "kubemq_log_unflushed_bytes",
    // These return to zero too quickly to be observed reliably.
    "kubemq_stream_unanswered_requests",
    "kubemq_stream_unanswered_bytes",
    "kubemq_readers_waiting_events",
];
/// Only clusters and brokers with exchanges, quotas, schedules or certificates have these. See `amqp_admin`,
/// `api/quotas.rs`, `api/schedules.rs` and `security/certificate_expiry.rs`.
const OPTIONAL_METRICS: [&str; 13] = [
    "kubemq_messages_unroutable_total",
    "kubemq_quota_throttled",
    "kubemq_quota_bytes",
    "kubemq_quota_limit_bytes",
    "kubemq_quota_channels",
    "kubemq_quota_limit_channels",
    "kubemq_resync_remaining_messages",
    "kubemq_resync_failed_attempts",
    "kubemq_condition",
    "kubemq_certificate_expiry_timestamp_seconds",
    "kubemq_raft_follower_lag_entries",
    "kubemq_schedule_waiting",
    "kubemq_schedule_last_tick_timestamp_seconds",
];

/// One scrape of `/metrics`: a value for each name and label set.
struct Scrape(BTreeMap<String, f64>);

impl Scrape {
    fn of(server: &Server) -> Self {
        let (status, text) = http_get(&server.http(), "/metrics").unwrap();
        assert_eq!(status, 200, "{text}");
        assert_each_family_appears_once_with_help(&text);

        let lines = text.lines().filter(|line| !line.starts_with('#'));
        Self(
            lines
                .map(|line| line.rsplit_once(' ').unwrap())
                .map(|(key, value)| (key.to_owned(), value.parse().unwrap()))
                .collect(),
        )
    }

    /// Returns the sum of a metric over all series that have each of `labels`.
    fn sum(&self, name: &str, labels: &[&str]) -> f64 {
        let named = self.0.iter().filter(|(key, _)| key.split('{').next() == Some(name));
        named.filter(|(key, _)| labels.iter().all(|label| key.contains(label))).map(|(_, value)| value).sum()
    }

    /// Returns the metric names, counting each histogram once.
    fn names(&self) -> BTreeSet<String> {
        let name = |key: &str| key.split('{').next().unwrap().to_owned();
        let mut names: BTreeSet<String> = self.0.keys().map(|key| name(key)).collect();
        let histograms: Vec<String> =
            names.iter().filter_map(|name| name.strip_suffix("_bucket")).map(str::to_owned).collect();
        for histogram in histograms {
            for part in ["_bucket", "_sum", "_count"] {
                names.remove(&format!("{histogram}{part}"));
            }
            names.insert(histogram);
        }
        names
    }
}

fn assert_each_family_appears_once_with_help(text: &str) {
    let mut names = BTreeSet::new();

    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let (name, _) = line.split_once(' ').unwrap();
        assert!(names.insert(name), "{name} appears twice");
        assert!(text.contains(&format!("# HELP {name} ")), "{name} has no help text");
    }
}

/// Returns the metric names in the manual's monitoring page.
fn documented() -> BTreeSet<String> {
    let page = include_str!("../../../deploy/manual/monitoring.md");
    let quoted = page.split('`').skip(1).step_by(2);
    quoted.filter(|word| word.starts_with("kubemq_") || word.starts_with("process_")).map(str::to_owned).collect()
}

/// Tracks which metrics were seen to change.
struct MetricsWatcher {
    server: Server,
    before: Scrape,
    changed: BTreeSet<String>,
}

impl MetricsWatcher {
    /// Waits until the predicate holds for a metric's initial sum and its current sum.
    async fn until(&mut self, name: &str, labels: &[&str], predicate: impl Fn(f64, f64) -> bool) {
        let before = self.before.sum(name, labels);
        let what = format!("{name} {labels:?}, which was {before}");
        wait_until(&what, WAIT_TIMEOUT, async || {
            predicate(before, Scrape::of(&self.server).sum(name, labels)).then_some(())
        })
        .await;
        self.changed.insert(name.to_owned());
    }

    /// Waits until the metric has increased by exactly `by`.
    async fn increases_by(&mut self, name: &str, labels: &[&str], by: f64) {
        self.until(name, labels, |before, now| now == before + by).await;
    }

    /// Waits until the metric has increased.
    async fn grows(&mut self, name: &str, labels: &[&str]) {
        self.until(name, labels, |before, now| now > before).await;
    }

    /// Waits until the metric is positive.
    async fn positive(&mut self, name: &str, labels: &[&str]) {
        self.until(name, labels, |_, now| now > 0.0).await;
    }
}

async fn queues(watcher: &mut MetricsWatcher, client: &Client) {
    let of = ["type=\"queues\"", "channel=\"m.q\""];
    let side = |side| [of[0], of[1], side];
    let (send, receive) = (side("side=\"send\""), side("side=\"receive\""));
    client.fill("m.q", ["1", "2", "3", "4"]).await;
    client.take("m.q", 1).await;
    watcher.increases_by("kubemq_messages_count", &send, 4.0).await;
    watcher.increases_by("kubemq_messages_count", &receive, 1.0).await;
    watcher.grows("kubemq_messages_volume", &send).await;
    watcher.grows("kubemq_messages_volume", &receive).await;
    watcher.increases_by("kubemq_messages_pending", &send, 3.0).await;
    watcher.increases_by("kubemq_queue_depth", &of, 3.0).await;
    watcher.positive("kubemq_messages_last_seen", &of).await;
    watcher.positive("kubemq_queue_oldest_age_seconds", &of).await;
    let oldest = Scrape::of(&watcher.server).sum("kubemq_queue_oldest_age_seconds", &of);
    watcher.until("kubemq_queue_oldest_age_seconds", &of, |_, now| now > oldest && now < 600.0).await;

    let mut stream = client.downstream().await;
    let (transaction, _) = stream.hold("m.q", 3).await;
    watcher.increases_by("kubemq_queue_inflight", &[], 3.0).await;
    stream.send(settle(QueuesDownstreamRequestType::NAckAll, &transaction)).await;
    watcher.increases_by("kubemq_redelivered_total", &of, 3.0).await;

    let policy = QueueMessagePolicy { delay_seconds: 3600, ..QueueMessagePolicy::default() };
    client.send(message_with("m.q", "later", policy)).await;
    watcher.increases_by("kubemq_messages_delayed", &of, 1.0).await;
    watcher.increases_by("kubemq_timers", &[], 1.0).await;
    let policy = QueueMessagePolicy { expiration_seconds: 1, ..QueueMessagePolicy::default() };
    client.send(message_with("m.x", "short", policy)).await;
    kubemq_tests::sleep(Duration::from_millis(1200)).await;
    assert!(client.receive("m.x", 1, 1).await.messages.is_empty());
    watcher.increases_by("kubemq_messages_expired", &["type=\"queues\"", "channel=\"m.x\""], 1.0).await;
    watcher.increases_by("kubemq_messages_dropped_total", &["channel=\"m.x\"", "reason=\"expired\""], 1.0).await;
    let policy = QueueMessagePolicy { max_receive_count: 1, max_receive_queue: "m.d".into(), ..Default::default() };
    client.send(message_with("m.l", "letter", policy)).await;
    let (transaction, _) = stream.hold("m.l", 1).await;
    stream.send(settle(QueuesDownstreamRequestType::NAckAll, &transaction)).await;
    watcher.increases_by("kubemq_dead_letter_total", &["channel=\"m.l\""], 1.0).await;
    assert!(client.send(message("m q", "refused")).await.is_error);
    watcher.increases_by("kubemq_errors_count", &["type=\"queues\"", "side=\"send\""], 1.0).await;
    assert!(client.receive("m q", 1, 1).await.is_error);
    assert!(stream.get(get("m q", 1, 1)).await.is_error);
    assert!(stream.round_trip(settle(QueuesDownstreamRequestType::AckAll, "unknown")).await.is_error);
    watcher.increases_by("kubemq_errors_count", &["type=\"queues\"", "side=\"receive\""], 3.0).await;
    // Long enough to be observed on a busy machine.
    let polling = client.receive("m.empty", 1, 10);
    tokio::join!(watcher.positive("kubemq_queue_polls", &[]), polling);
}

/// The duration of each request on a stream is recorded, including the time that a poll waits.
async fn streams(watcher: &mut MetricsWatcher, client: &Client) {
    let of = |method: &str, request: &str| [format!("method=\"{method}\""), format!("request=\"{request}\"")];
    let before = Scrape::of(&watcher.server);
    let more = async |method: &str, request: &str, requests: f64, seconds: f64| {
        let labels = of(method, request);
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        let what = format!("{requests} more of {labels:?}");
        wait_until(&what, WAIT_TIMEOUT, async || {
            let now = Scrape::of(&watcher.server);
            let by = |name: &str| now.sum(name, &labels) - before.sum(name, &labels);
            let is_counted = by("kubemq_request_duration_seconds_count") == requests;
            let took = by("kubemq_request_duration_seconds_sum");
            (is_counted && took >= seconds && took < seconds + 20.0).then_some(())
        })
        .await;
    };
    let mut upstream = client.upstream().await;
    for number in 0..3 {
        let messages = vec![message("m.up", "1"), message("m.up", "2")];
        let request_id = number.to_string();
        assert!(!upstream.round_trip(QueuesUpstreamRequest { request_id, messages }).await.is_error);
    }
    more("QueuesUpstream", "send", 3.0, 0.0).await;
    let events = client.events_stream().await;
    for _ in 0..5 {
        events.send(event("m.up", "unheard")).await;
    }
    let mut stored_events = client.try_publish().await.unwrap();
    stored_events.send(stored("m.us", "kept")).await;
    assert!(stored_events.next().await.sent);
    more("SendEventsStream", "send", 6.0, 0.0).await;
    let mut downstream = client.downstream().await;
    let (transaction, _) = downstream.hold("m.up", 5).await;
    downstream.send(settle(QueuesDownstreamRequestType::AckAll, &transaction)).await;
    assert!(downstream.get(get("m.nothing", 1, 1000)).await.messages.is_empty());
    more("QueuesDownstream", "get", 2.0, 1.0).await;
    more("QueuesDownstream", "settle", 1.0, 0.0).await;
    let mut old_stream = client.stream().await;
    let held = old_stream.round_trip(legacy_receive("m.up", 60, 10)).await.message.unwrap();
    let sequence = attributes(&held).sequence;
    let ack =
        StreamQueueMessagesRequest { ref_sequence: sequence, ..legacy_request(StreamRequestType::AckMessage, "m.up") };
    assert!(!old_stream.round_trip(ack).await.is_error);
    let mut waits = client.stream().await;
    assert!(waits.round_trip(legacy_receive("m.nothing", 60, 1)).await.is_error);
    more("StreamQueueMessage", "get", 2.0, 1.0).await;
    more("StreamQueueMessage", "settle", 1.0, 0.0).await;
}

async fn stored_events(watcher: &mut MetricsWatcher, client: &Client) {
    let of = ["type=\"events_store\"", "channel=\"m.s\""];
    let side = |side| [of[0], of[1], side];
    let (send, receive) = (side("side=\"send\""), side("side=\"receive\""));
    let mut stream = client.try_publish().await.unwrap();
    // More than the tail cache holds.
    for _ in 0..40 {
        stream.send(stored("m.s", vec![7; 64 * 1024])).await;
    }
    for _ in 0..40 {
        assert!(stream.next().await.sent);
    }
    watcher.increases_by("kubemq_messages_count", &send, 40.0).await;
    let mut reading = client.read(from_first("m.s", "c")).await;
    assert_eq!(reading.sequences(40).await.len(), 40);
    watcher.increases_by("kubemq_clients_count", &of, 1.0).await;
    watcher.increases_by("kubemq_messages_count", &receive, 40.0).await;
    watcher.grows("kubemq_messages_volume", &receive).await;
    watcher.increases_by("kubemq_messages_pending", &of, 40.0).await;
    watcher
        .increases_by("kubemq_reader_lag_events", &["channel=\"m.s\"", "reader=\"c\"", "type=\"client\""], 0.0)
        .await;
    watcher.positive("kubemq_messages_last_seen", &of).await;
    watcher.grows("kubemq_log_file_reads_total", &[]).await;
    stream.send(stored("m s", "refused")).await;
    assert!(!stream.next().await.sent);
    watcher.increases_by("kubemq_errors_count", &["type=\"events_store\"", "side=\"send\""], 1.0).await;
    assert!(client.try_read(from_first("m s", "c")).await.is_err());
    watcher.increases_by("kubemq_errors_count", &["type=\"events_store\"", "side=\"receive\""], 1.0).await;
    drop(reading);
    watcher.increases_by("kubemq_clients_count", &of, 0.0).await;
}

/// The test's own connection exists already, but the first scrape may not have counted it.
async fn connections(watcher: &mut MetricsWatcher) {
    let other = Client::connect(&watcher.server.grpc()).await;
    watcher.until("kubemq_connections", &[], |_, now| now == 2.0).await;
    drop(other);
    watcher.until("kubemq_connections", &[], |_, now| now == 1.0).await;
}

async fn events(watcher: &mut MetricsWatcher, client: &Client) {
    let of = ["type=\"events\"", "channel=\"m.e\""];
    let mut subscribed = client.events("m.e", "").await;
    let stalled = Client::connect(&watcher.server.grpc()).await.events("m.e", "").await;
    client.publish("m.e", ["1", "2", "3"]).await;
    subscribed.take(3).await;
    watcher.increases_by("kubemq_messages_count", &[of[0], of[1], "side=\"send\""], 3.0).await;
    watcher.increases_by("kubemq_messages_count", &[of[0], of[1], "side=\"receive\""], 6.0).await;
    watcher.increases_by("kubemq_clients_count", &of, 2.0).await;
    // More data than the stalled subscriber's connection and buffer can hold.
    let stream = client.events_stream().await;
    for _ in 0..24 {
        stream.send(event("m.e", vec![7; 1 << 20])).await;
        subscribed.take(1).await;
    }
    watcher.positive("kubemq_subscribers_dropped_total", &of).await;
    watcher.positive("kubemq_subscribers_waiting_bytes", &[]).await;
    watcher.positive("kubemq_buffer_used", &["buffer=\"subscribers_bytes\""]).await;
    assert!(client.send_event(event("m e", "refused")).await.is_err());
    watcher.increases_by("kubemq_errors_count", &["type=\"events\"", "side=\"send\""], 1.0).await;
    assert!(client.try_events(subscribe(SubscribeType::Events, "", "")).await.is_err());
    watcher.increases_by("kubemq_errors_count", &["type=\"events\"", "side=\"receive\""], 1.0).await;
    drop((subscribed, stalled));
    watcher.increases_by("kubemq_clients_count", &of, 0.0).await;
}

async fn requests(watcher: &mut MetricsWatcher, client: &Client) {
    for (kind, subscribe_type, name) in [
        (RequestType::Command, SubscribeType::Commands, "type=\"commands\""),
        (RequestType::Query, SubscribeType::Queries, "type=\"queries\""),
    ] {
        let channel = if kind == RequestType::Query { "m.y" } else { "m.c" };
        let responder = client.respond(subscribe_type, channel, "", |request| executed(&request)).await;
        let request = request(kind, channel, "b", 10_000);
        client.send_request(Request { cache_key: "k".into(), cache_ttl: 60, ..request }).await.unwrap();
        watcher.increases_by("kubemq_messages_count", &[name, "side=\"send\""], 1.0).await;
        watcher.increases_by("kubemq_messages_count", &[name, "side=\"receive\""], 1.0).await;
        watcher.increases_by("kubemq_clients_count", &[name], 1.0).await;
        drop(responder);
        watcher.increases_by("kubemq_clients_count", &[name], 0.0).await;
    }
    watcher.increases_by("kubemq_messages_count", &["type=\"responses\""], 2.0).await;
    watcher.increases_by("kubemq_query_cache_entries", &[], 1.0).await;
    watcher.positive("kubemq_query_cache_bytes", &[]).await;
    watcher.increases_by("kubemq_query_cache_misses_total", &[], 1.0).await;
    // There is no responder, but the cache serves the query and it still counts as sent.
    let cached = Request { cache_key: "k".into(), cache_ttl: 60, ..request(RequestType::Query, "m.y", "b", 10_000) };
    assert!(client.send_request(cached).await.unwrap().cache_hit);
    watcher.increases_by("kubemq_query_cache_hits_total", &[], 1.0).await;
    watcher.increases_by("kubemq_messages_count", &["type=\"queries\"", "side=\"send\""], 2.0).await;
    for (kind, subscribe_type, name) in [
        (RequestType::Command, SubscribeType::Commands, "type=\"commands\""),
        (RequestType::Query, SubscribeType::Queries, "type=\"queries\""),
    ] {
        assert!(client.send_request(request(kind, "m c", "refused", 10_000)).await.is_err());
        watcher.increases_by("kubemq_errors_count", &[name, "channel=\"\"", "side=\"send\""], 1.0).await;
        assert!(client.try_requests(subscribe(subscribe_type, "", "")).await.is_err());
        watcher.increases_by("kubemq_errors_count", &[name, "side=\"receive\""], 1.0).await;
    }
    let waits = client.send_request(request(RequestType::Query, "m.nobody", "b", 10_000));
    let (response, ()) = tokio::join!(waits, watcher.increases_by("kubemq_requests_pending", &[], 1.0));
    assert!(response.is_err());
    watcher.increases_by("kubemq_errors_count", &["type=\"queries\"", "channel=\"m.nobody\""], 1.0).await;
}

#[tokio::test]
async fn every_documented_metric_exists_and_changes() {
    let options = Options::of(&["LIMITS_TAIL_CACHE=1MiB", "limits.subscriber=4MiB", "store.snapshotIdle=1"]);
    let (server, client) = connected_with(options).await;
    let before = Scrape::of(&server);
    let mut watcher = MetricsWatcher { server, before, changed: BTreeSet::new() };
    connections(&mut watcher).await;
    queues(&mut watcher, &client).await;
    streams(&mut watcher, &client).await;
    stored_events(&mut watcher, &client).await;
    events(&mut watcher, &client).await;
    requests(&mut watcher, &client).await;
    for name in [
        "kubemq_channels",
        "kubemq_operations_total",
        "kubemq_log_written_bytes_total",
        "kubemq_log_entries_total",
        "kubemq_log_groups_total",
        "kubemq_log_fdatasync_total",
        "kubemq_log_fdatasync_seconds_count",
        "kubemq_commit_seconds_count",
        "kubemq_raft_committed_index",
        "kubemq_raft_applied_index",
        "kubemq_index_memory_bytes",
    ] {
        watcher.grows(name, &[]).await;
    }
    for (method, calls) in [("SendQueueMessagesBatch", 1.0), ("SendQueueMessage", 4.0), ("SendRequest", 6.0)] {
        watcher.increases_by("kubemq_request_duration_seconds_count", &[&format!("method=\"{method}\"")], calls).await;
    }
    for name in [
        "kubemq_store_bytes",
        "kubemq_store_free_bytes",
        "kubemq_store_segments",
        "kubemq_log_tail_bytes",
        "kubemq_snapshot_age_seconds",
        "kubemq_snapshot_bytes",
        "kubemq_snapshot_write_seconds",
        "kubemq_buffer_limit",
        "kubemq_raft_term",
        "kubemq_raft_leader",
        "kubemq_ready",
        "kubemq_cluster_voters",
        "kubemq_raft_leader_changes_total",
        "process_resident_memory_bytes",
        "process_threads",
        "process_start_time_seconds",
        "process_open_fds",
        "process_max_fds",
    ] {
        watcher.positive(name, &[]).await;
    }
    let fill = Scrape::of(&watcher.server);
    for buffer in ["outbox_operations", "outbox_bytes", "batcher_operations", "batcher_bytes", "ingest_bytes"]
        .into_iter()
        .chain([
            "answers_bytes",
            "subscribers_bytes",
            "requests_pending",
            "query_cache_bytes",
            "page_cache_bytes",
            "tail_cache_bytes",
            "index_bytes",
            "key_bytes",
            "channels",
        ])
    {
        let label = format!("buffer=\"{buffer}\"");
        let [used, limit] = ["used", "limit"].map(|what| fill.sum(&format!("kubemq_buffer_{what}"), &[&label]));
        assert!(limit > 0.0 && used <= limit, "{buffer}: {used} of {limit}");
    }

    let documented = documented();
    let shown = fill.names();
    let undocumented: Vec<_> = shown.difference(&documented).collect();
    assert!(undocumented.is_empty(), "deploy/manual/monitoring.md does not document {undocumented:?}");
    let missing: Vec<_> =
        documented.iter().filter(|name| !shown.contains(*name) && !OPTIONAL_METRICS.contains(&name.as_str())).collect();
    assert!(missing.is_empty(), "/metrics lacks {missing:?}");
    let moved = |name: &String| watcher.changed.contains(name) || watcher.changed.contains(&format!("{name}_count"));
    let untouched: Vec<_> =
        shown.iter().filter(|name| !moved(name) && !UNCHANGED_METRICS.contains(&name.as_str())).collect();
    assert!(untouched.is_empty(), "no traffic in this test changes {untouched:?}");
}

#[tokio::test]
async fn snapshots_that_cannot_be_written_are_counted() {
    let server = Server::start_with(Options { errors_expected: true, ..Options::of(&["store.snapshotIdle=1"]) }).await;
    let client = Client::connect(&server.grpc()).await;
    std::fs::remove_dir_all(server.data().join("snapshots")).unwrap();
    client.fill("f.q", ["1"]).await;
    server.wait_for_metric("kubemq_snapshot_failures_total", |count| count > 0.0).await;
    assert!(!Scrape::of(&server).names().contains("kubemq_snapshot_age_seconds"), "no snapshot exists yet");
}

/// Waits until a client's metric for one side of one channel has the given value. All five labels must match.
async fn wait_for_count(server: &Server, name: &str, [client, kind, side, channel]: [&str; 4], messages: f64) {
    let labels = format!("client_id=\"{client}\",type=\"{kind}\",side=\"{side}\",channel=\"{channel}\"}}");
    let mut last = 0.0;
    let what = format!("{messages} of {name} {labels}");
    wait_until(&what, WAIT_TIMEOUT, async || {
        last = Scrape::of(server).sum(name, &["{node=\"", &labels]);
        (last == messages).then_some(())
    })
    .await;
}

async fn queue_messages(client: &Client, from: &str, channel: &str, count: usize) {
    let by = |message: QueueMessage| QueueMessage { client_id: from.into(), ..message };
    let response = client.batch((0..count).map(|_| by(message(channel, "x")))).await;
    assert!(!response.have_errors);
}

#[tokio::test]
async fn messages_are_counted_per_client() {
    let server = Server::start().await;
    let client = Client::connect(&server.grpc()).await;
    const COUNT: &str = "kubemq_messages_count";

    queue_messages(&client, "batch", "l.q", 3).await;
    assert!(!client.send(QueueMessage { client_id: "alone".into(), ..message("l.q", "x") }).await.is_error);
    let messages = ["up", "up", "up too"].map(|from| QueueMessage { client_id: from.into(), ..message("l.q", "x") });
    let mut upstream = client.upstream().await;
    let request = QueuesUpstreamRequest { request_id: "r".into(), messages: messages.into() };
    assert!(!upstream.round_trip(request).await.is_error);
    for (from, messages) in [("batch", 3.0), ("alone", 1.0), ("up", 2.0), ("up too", 1.0)] {
        wait_for_count(&server, COUNT, [from, "queues", "send", "l.q"], messages).await;
    }
    let receive = ReceiveQueueMessagesRequest { client_id: "receiver".into(), ..receive_request("l.q", 2, 5) };
    assert_eq!(
        client.receive_with(ReceiveQueueMessagesRequest { is_peak: true, ..receive.clone() }).await.messages_received,
        2
    );
    assert_eq!(client.receive_with(receive).await.messages_received, 2);
    let mut downstream = client.downstream().await;
    for (to, auto_ack) in [("down", false), ("auto", true)] {
        let get = QueuesDownstreamRequest { client_id: to.into(), auto_ack, ..get("l.q", 1, 5_000) };
        assert_eq!(downstream.get(get).await.messages.len(), 1);
    }
    let old_receive = StreamQueueMessagesRequest { client_id: "old".into(), ..legacy_receive("l.q", 60, 5) };
    assert!(client.stream().await.round_trip(old_receive).await.message.is_some());
    for (to, messages) in [("receiver", 2.0), ("down", 1.0), ("auto", 1.0), ("old", 1.0)] {
        wait_for_count(&server, COUNT, [to, "queues", "receive", "l.q"], messages).await;
    }

    let by = |from: &str, event: Event| Event { client_id: from.into(), ..event };
    assert!(client.store_event(by("one", stored("l.s", "x"))).await.sent);
    let mut stream = client.try_publish().await.unwrap();
    for _ in 0..2 {
        stream.send(by("many", stored("l.s", "x"))).await;
        assert!(stream.next().await.sent);
    }
    let mut reading = client.read(from_first("l.s", "reader")).await;
    assert_eq!(reading.sequences(3).await.len(), 3);
    wait_for_count(&server, COUNT, ["one", "events_store", "send", "l.s"], 1.0).await;
    wait_for_count(&server, COUNT, ["many", "events_store", "send", "l.s"], 2.0).await;
    wait_for_count(&server, COUNT, ["reader", "events_store", "receive", "l.s"], 3.0).await;

    // Rule s97: three events, two subscribers.
    let by_client = |client: &str, kind| Subscribe { client_id: client.into(), ..subscribe(kind, "l.e", "") };
    let mut first = client.try_events(by_client("first", SubscribeType::Events)).await.unwrap();
    let mut second = client.try_events(by_client("second", SubscribeType::Events)).await.unwrap();
    let stream = client.events_stream().await;
    for from in ["publisher", "publisher", "another"] {
        stream.send(by(from, event("l.e", "x"))).await;
    }
    first.take(3).await;
    second.take(3).await;
    for (from, messages) in [("publisher", 2.0), ("another", 1.0)] {
        wait_for_count(&server, COUNT, [from, "events", "send", "l.e"], messages).await;
    }
    for to in ["first", "second"] {
        wait_for_count(&server, COUNT, [to, "events", "receive", "l.e"], 3.0).await;
    }

    let response = |request: &Request| Response { client_id: "answers".into(), ..executed(request) };
    let _responder = client.respond(SubscribeType::Queries, "l.y", "", move |request| response(&request)).await;
    let named_query = |channel| Request { client_id: "asks".into(), ..query_for(channel) };
    client.send_request(named_query("l.y")).await.unwrap();
    assert!(client.send_request(named_query("l.nobody")).await.is_err());
    wait_for_count(&server, COUNT, ["asks", "queries", "send", "l.y"], 1.0).await;
    wait_for_count(&server, COUNT, ["answers", "responses", "send", ""], 1.0).await;
    wait_for_count(&server, "kubemq_errors_count", ["asks", "queries", "send", "l.nobody"], 1.0).await;
    wait_for_count(&server, "kubemq_errors_count", ["asks", "queries", "send", "l.y"], 0.0).await;
}

fn query_for(channel: &str) -> Request {
    request(RequestType::Query, channel, "b", 500)
}

#[tokio::test]
async fn client_labels_beyond_the_limit_are_aggregated() {
    let count = "kubemq_messages_count";
    let labels = |max: &str| Options::of(&[&format!("metrics.clientLabels={max}")]);
    let server = Server::start_with(labels("3")).await;
    let client = Client::connect(&server.grpc()).await;
    for from in ["a", "b", "a", "c", "d", "e"] {
        queue_messages(&client, from, "b.q", 2).await;
    }
    queue_messages(&client, "a", "b.r", 1).await;
    for (client, channel, messages) in
        [("a", "b.q", 4.0), ("b", "b.q", 2.0), ("c", "b.q", 2.0), ("_other", "b.q", 4.0), ("_other", "b.r", 1.0)]
    {
        wait_for_count(&server, count, [client, "queues", "send", channel], messages).await;
    }
    let scrape = Scrape::of(&server);
    let [used, limit] =
        ["used", "limit"].map(|what| scrape.sum(&format!("kubemq_buffer_{what}"), &["buffer=\"client_labels\""]));
    assert_eq!((used, limit), (3.0, 3.0));
    drop(server);

    let (server, client) = connected_with(labels("0")).await;
    for from in ["a", "b"] {
        queue_messages(&client, from, "b.q", 2).await;
    }
    wait_for_count(&server, count, ["", "queues", "send", "b.q"], 4.0).await;
    assert!(!Scrape::of(&server).0.keys().any(|key| key.contains("client_id=\"a\"") || key.contains("_other")));
}
