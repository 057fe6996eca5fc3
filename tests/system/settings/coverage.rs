//! Checks that no setting lacks a test. The KubeMQ keys that are ignored are not settings: the server warns of them.

use kubemq_tests::api::Api;
use kubemq_tests::sources::{Setting, rust_files, tests_named};

use super::start;

/// The settings whose effect a system test outside this folder sees.
const TESTED_ELSEWHERE: &[(&str, &str)] = &[
    ("amqp.enable", "the_port_is_off_until_it_is_enabled"),
    ("amqp.maxMessageBytes", "a_message_may_have_the_configured_size"),
    ("amqp.port", "the_port_is_off_until_it_is_enabled"),
    ("amqp.virtualHosts", "a_virtual_host_is_a_prefix_of_names"),
    ("api.hosts", "foreign_hosts_and_origins_are_rejected_on_every_port"),
    ("authentication.adminPassword", "users_are_managed_with_the_command_line"),
    ("authentication.users", "users_are_managed_with_the_command_line"),
    ("authentication.identityClaim", "the_client_id_comes_from_the_brokers_identity_claim"),
    ("authorization.filePath", "open_streams_and_bindings_lose_access_with_a_new_policy"),
    ("authorization.policyData", "purging_or_deleting_a_queue_that_the_policy_hides_fails"),
    ("backup.interval", "a_cluster_that_lost_all_disks_returns_from_its_scheduled_backups"),
    ("backup.keep", "a_cluster_that_lost_all_disks_returns_from_its_scheduled_backups"),
    ("bindings", "the_last_node_fails_receives_and_ends_its_connections_on_every_port"),
    ("bucket.deleteDelay", "a_copied_directory_reads_the_objects_and_deletes_them_only_after_an_adoption"),
    ("channels", "a_delayed_message_is_canceled_by_its_key"),
    ("cluster.electionTimeoutMilliseconds", "a_silent_leader_stays_for_the_configured_election_timeout"),
    ("cluster.protocol", "what_an_older_member_would_ignore_waits_for_the_upgrade"),
    ("cluster.replica", "replica_serves_clients_and_is_not_part_of_the_quorum"),
    ("cluster.routes", "a_single_pod_founds_a_cluster_and_listens_for_peers"),
    ("cluster.secondarySecret", "secret_is_rotated_under_load"),
    ("cluster.size", "a_single_pod_founds_a_cluster_and_listens_for_peers"),
    ("cluster.tls.ca", "node_is_rejected_until_it_has_a_certificate_from_the_cluster_ca"),
    ("cluster.tls.cert", "node_is_rejected_until_it_has_a_certificate_from_the_cluster_ca"),
    ("cluster.tls.key", "node_is_rejected_until_it_has_a_certificate_from_the_cluster_ca"),
    ("compatibility", "s_24_strict_mode_rejects_a_second_subscription_of_a_client"),
    ("connectors.files", "a_file_shadows_a_definition_and_is_never_changed"),
    ("connectors.secretsDir", "a_binding_checks_the_host_the_key_and_the_rate"),
    ("durability", "messages_are_acknowledged_before_the_fsync_and_survive_a_kill"),
    ("grpc.bodyLimit", "oversized_request_gets_a_readable_error_on_every_port"),
    ("grpc.reportedVersion", "w_02b_ping_reports_the_configured_version"),
    ("health.stallTimeoutSeconds", "a_leader_whose_disk_hangs_is_reported_and_hands_over"),
    ("kafka.advertisedHost", "settings_reach_the_clients_and_the_ready_line"),
    ("kafka.advertisedPort", "settings_reach_the_clients_and_the_ready_line"),
    ("kafka.autoCreateTopics", "settings_reach_the_clients_and_the_ready_line"),
    ("kafka.defaultPartitions", "topics_get_the_configured_partitions_and_batch_size"),
    ("kafka.externalAdvertisedHost", "each_kafka_port_advertises_its_own_addresses"),
    ("kafka.externalAdvertisedPort", "each_kafka_port_advertises_its_own_addresses"),
    ("kafka.externalPort", "each_kafka_port_advertises_its_own_addresses"),
    ("kafka.maxMessageBytes", "topics_get_the_configured_partitions_and_batch_size"),
    ("kafka.maxTransactionTimeout", "a_transaction_is_aborted_after_its_timeout_which_the_broker_limits"),
    ("limits.answers", "stalled_consumers_stay_within_the_limit_and_starve_no_others"),
    ("limits.index", "sends_are_rejected_at_the_limit_until_settlements_free_memory"),
    ("limits.ingest", "uploads_on_every_port_wait_for_one_budget"),
    ("limits.keys", "at_the_limit_of_keys_only_keyed_sends_are_rejected"),
    ("limits.pendingRequests", "requests_beyond_the_pending_limit_are_rejected"),
    ("limits.subscriber", "stalled_subscriber_has_a_bounded_buffer_and_others_lose_nothing"),
    ("metrics.clientLabels", "client_labels_beyond_the_limit_are_aggregated"),
    ("metrics.open", "metrics_and_bindings_show_only_what_the_policy_allows"),
    ("queries.cacheSize", "c_26_without_a_cache_every_query_reaches_a_responder"),
    ("rest.bodyLimit", "oversized_request_gets_a_readable_error_on_every_port"),
    ("rest.readTimeout", "silent_connections_and_half_requests_are_closed_on_every_port"),
    ("routing.filePath", "the_routing_table_is_reloaded_from_its_file"),
    ("shutdown.graceSeconds", "stopping_takes_no_longer_than_configured"),
    ("store.flushIntervalMilliseconds", "messages_are_acknowledged_before_the_fsync_and_survive_a_kill"),
    ("store.maxQueues", "the_limit_on_channels_is_a_setting"),
    ("store.packAfter", "packing_frees_disk_and_index_and_deleting_a_channel_frees_its_packs"),
    ("store.offloadAfter", "events_are_offloaded_at_the_configured_age_and_deleted_after_the_longest_delay"),
    ("bucket.deleteDelay", "events_are_offloaded_at_the_configured_age_and_deleted_after_the_longest_delay"),
    ("store.retention", "stored_events_are_kept_by_age_number_and_size"),
    ("store.segmentSize", "long_backlog_and_many_connections_do_not_stop_the_node"),
    ("store.snapshotIdle", "everything_settled_leaves_two_segments"),
    ("store.subscriptions", "s_25b_strict_subscriptions_match_version_2_4"),
    ("workerThreads", "the_number_of_worker_threads_is_configurable"),
];

#[tokio::test]
async fn every_setting_is_set_by_a_test_of_the_real_program() {
    let settings = Setting::all();
    let server = start(&[]).await;
    assert_eq!(Api::of(&server).get("/config").await["total"], settings.len(), "the source code lists every key");

    let this_folder = rust_files(&["tests/system/settings"]).concat();
    let system_tests = rust_files(&["tests/system"]);
    let is_tested = |setting: &Setting| match TESTED_ELSEWHERE.iter().find(|(key, _)| *key == setting.names[0]) {
        Some((_, test)) => tests_named(&system_tests, test).iter().any(|code| setting.is_set_by(code)),
        None => setting.is_set_by(&this_folder),
    };

    let untested: Vec<&String> = settings.iter().filter(|it| !is_tested(it)).map(|it| &it.names[0]).collect();
    assert!(untested.is_empty(), "add a test that sees the effect of {untested:?}, or name it in TESTED_ELSEWHERE");
}
