# Tests for `promtool test rules`. Each checks all alerts that fire, so its healthy series must fire none.
rule_files: [../../deploy/monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: no leader, a leader without a majority, and no node at all; not a short election
    interval: 1m
    input_series:
      - {series: 'kubemq_build_info{job="none"}', values: 1x20}
      - {series: 'kubemq_build_info{job="cut-off"}', values: 1x20}
      - {series: 'kubemq_build_info{job="election"}', values: 1x20}
      - {series: 'kubemq_build_info{job="gone"}', values: 1 stale}
      - {series: 'kubemq_raft_leader{job="gone"}', values: 1 stale}
      - {series: 'kubemq_raft_leader{job="none"}', values: 0x20}
      - {series: 'kubemq_raft_leader{job="cut-off"}', values: 1x20}
      - {series: 'kubemq_ready{job="cut-off"}', values: 0x20}
      - {series: 'kubemq_raft_leader{job="election"}', values: 1 1 1 0 0 1x15}
    promql_expr_test:
      - eval_time: 1m
        expr: &firing max without (alertstate, severity) (ALERTS{alertstate="firing"})
      - eval_time: 4m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="none"}'}
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="cut-off"}'}
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="gone"}'}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="none"}'}
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="cut-off"}'}
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="gone"}'}
          - {value: 1, labels: '{alertname="KubeMQNodeNotReady", job="cut-off"}'}

  - name: clusters of the same name in two namespaces are separate
    interval: 1m
    input_series:
      - {series: 'kubemq_build_info{job="k", namespace="a"}', values: 1x5}
      - {series: 'kubemq_build_info{job="k", namespace="b"}', values: 1x5}
      - {series: 'kubemq_raft_leader{job="k", namespace="a"}', values: 1x5}
      - {series: 'kubemq_raft_leader{job="k", namespace="b"}', values: 0x5}
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQNoLeader", job="k", namespace="b"}'}

  - name: a missing member; not a standalone node or a restart
    interval: 1m
    input_series:
      - {series: 'kubemq_cluster_voters{job="three"}', values: 3x10}
      - {series: 'kubemq_cluster_tolerated_failures{job="three"}', values: 0x10}
      - {series: 'kubemq_cluster_voters{job="five"}', values: 5x10}
      - {series: 'kubemq_cluster_tolerated_failures{job="five"}', values: 1x10}
      - {series: 'kubemq_cluster_voters{job="whole"}', values: 3x10}
      - {series: 'kubemq_cluster_tolerated_failures{job="whole"}', values: 1x10}
      - {series: 'kubemq_cluster_voters{job="standalone"}', values: 1x10}
      - {series: 'kubemq_cluster_tolerated_failures{job="standalone"}', values: 0x10}
      - {series: 'kubemq_cluster_voters{job="restart"}', values: 3x10}
      - {series: 'kubemq_cluster_tolerated_failures{job="restart"}', values: 1 1 1 0 0 0 0 1x3}
    promql_expr_test:
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQMemberMissing", job="three"}'}
          - {value: 1, labels: '{alertname="KubeMQMemberMissing", job="five"}'}

  - name: a lagging follower, across a leader change
    interval: 1m
    input_series:
      - {series: 'kubemq_raft_follower_lag_entries{job="k", instance="a", peer="3"}', values: 5000x5 stale}
      - {series: 'kubemq_raft_follower_lag_entries{job="k", instance="b", peer="3"}', values: _x5 5000x10}
      - {series: 'kubemq_raft_follower_lag_entries{job="k", instance="a", peer="2"}', values: 9x15}
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
      - eval_time: 11m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQFollowerLagging", job="k", peer="3"}'}

  - name: a hung disk and a node that lags; not a short problem
    interval: 1m
    input_series:
      - {series: 'kubemq_node_problem{job="k", instance="a", problem="disk_stalled"}', values: 1x10}
      - {series: 'kubemq_node_problem{job="k", instance="a", problem="lagging"}', values: 0x10}
      - {series: 'kubemq_node_problem{job="k", instance="b", problem="lagging"}', values: 1x10}
      - {series: 'kubemq_node_problem{job="k", instance="c", problem="unreachable"}', values: 0 0 0 0 1 1 1 0x3}
    promql_expr_test:
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQDiskStalled", job="k", instance="a", problem="disk_stalled"}'}
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQDiskStalled", job="k", instance="a", problem="disk_stalled"}'}
          - {value: 1, labels: '{alertname="KubeMQNodeUnhealthy", job="k", instance="b", problem="lagging"}'}

  - name: a diverged directory until it is deleted
    interval: 1m
    input_series:
      - {series: 'kubemq_diverged_directories{job="k", instance="a"}', values: 0 1 1 0 0}
      - {series: 'kubemq_diverged_directories{job="k", instance="b"}', values: 0x4}
    promql_expr_test:
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQDivergedData", job="k", instance="a"}'}
      - eval_time: 4m
        expr: *firing
        exp_samples: []

  - name: clocks that differ; not by a fraction of a second, or briefly
    interval: 1m
    input_series:
      - {series: 'kubemq_clock_skew_seconds{job="k", instance="a"}', values: 30x10}
      - {series: 'kubemq_clock_skew_seconds{job="k", instance="b"}', values: 29x10}
      - {series: 'kubemq_clock_skew_seconds{job="close"}', values: 0.4x10}
      - {series: 'kubemq_clock_skew_seconds{job="corrected"}', values: 0 0 0 0 30 30 30 0x3}
    promql_expr_test:
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQClocksDiffer", job="k"}'}

  - name: a certificate, from two weeks before it expires until it is renewed
    interval: 1m
    input_series:
      - {series: 'kubemq_certificate_expiry_timestamp_seconds{job="k", certificate="peer"}', values: 1209900x8 9000000x3}
      - {series: 'kubemq_certificate_expiry_timestamp_seconds{job="k", certificate="peer_ca"}', values: 9000000x12}
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQCertificateExpiring", job="k", certificate="peer"}'}
      - eval_time: 10m
        expr: *firing

  - name: a hold that nobody ends
    interval: 1m
    input_series:
      - {series: 'kubemq_on_hold{job="k", instance="a"}', values: 1x70}
      - {series: 'kubemq_on_hold{job="k", instance="b"}', values: 1x70}
    promql_expr_test:
      - eval_time: 59m
        expr: *firing
      - eval_time: 61m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQOnHold", job="k"}'}

  - name: an old backup, also after a restart; not a cluster that has none, or a newer one from another node
    interval: 1h
    input_series:
      - {series: 'kubemq_backup_last_success_timestamp_seconds{job="k", instance="a"}', values: 60 0x28}
      - {series: 'kubemq_backup_last_success_timestamp_seconds{job="never"}', values: 0x29}
      - {series: 'kubemq_backup_last_success_timestamp_seconds{job="daily", instance="a"}', values: 60x29}
      - {series: 'kubemq_backup_last_success_timestamp_seconds{job="daily", instance="b"}', values: 0x23 86400x5}
      - {series: 'kubemq_backup_last_success_timestamp_seconds{job="scheduled"}', values: 60x29}
      - {series: 'kubemq_scheduled_backup_timestamp_seconds{job="scheduled"}', values: 60+3600x29}
    promql_expr_test:
      - eval_time: 25h
        expr: *firing
      - eval_time: 27h
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBackupTooOld", job="k"}'}

  - name: scheduled backups that keep failing or are late; not a single failure
    interval: 1m
    input_series:
      - {series: 'kubemq_scheduled_backup_failing{job="k", instance="a"}', values: 1x20}
      - {series: 'kubemq_scheduled_backup_failing{job="once"}', values: 0x14 1x5}
      - {series: 'kubemq_scheduled_backup_late{job="k", instance="a"}', values: 0x9 1x10}
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
      - eval_time: 17m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBackupFailing", job="k"}'}
          - {value: 1, labels: '{alertname="KubeMQBackupLate", job="k"}'}

  - name: a gap in a kept backup or in the offloaded events
    interval: 1m
    input_series:
      - {series: 'kubemq_scheduled_backups_incomplete{job="backup", instance="a"}', values: 0x4 2x10}
      - {series: 'kubemq_scheduled_backups_incomplete{job="events", instance="a"}', values: 0x15}
      - {series: 'kubemq_bucket_missing_objects{job="events", instance="a"}', values: 0x4 7x10}
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBackupIncomplete", job="backup"}'}
          - {value: 1, labels: '{alertname="KubeMQBackupIncomplete", job="events"}'}

  - name: disk and index
    interval: 1m
    input_series:
      - {series: 'kubemq_store_nearly_full{job="k", instance="a"}', values: 0x11 1x5}
      - {series: 'kubemq_store_free_bytes{job="k", instance="a"}', values: 19x20}
      - {series: 'kubemq_store_bytes{job="k", instance="a"}', values: 81x20}
      - {series: 'kubemq_store_free_bytes{job="k", instance="b"}', values: 21x20}
      - {series: 'kubemq_store_bytes{job="k", instance="b"}', values: 79x20}
      - {series: 'kubemq_buffer_used{job="k", instance="b", buffer="index_bytes"}', values: 89x5 91x15}
      - {series: 'kubemq_buffer_limit{job="k", instance="b", buffer="index_bytes"}', values: 100x20}
      - {series: 'kubemq_buffer_used{job="k", instance="a", buffer="key_bytes"}', values: 89x5 91x15}
      - {series: 'kubemq_buffer_limit{job="k", instance="a", buffer="key_bytes"}', values: 100x20}
      - {series: 'kubemq_buffer_used{job="k", instance="b", buffer="tail_cache_bytes"}', values: 100x20}
      - {series: 'kubemq_buffer_limit{job="k", instance="b", buffer="tail_cache_bytes"}', values: 100x20}
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
      - eval_time: 13m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQDiskFull", job="k", instance="a"}'}
          - {value: 1, labels: '{alertname="KubeMQDiskLow", job="k", instance="a"}'}
          - {value: 1, labels: '{alertname="KubeMQIndexNearlyFull", job="k", instance="b", buffer="index_bytes"}'}
          - {value: 1, labels: '{alertname="KubeMQKeysNearlyFull", job="k", instance="a", buffer="key_bytes"}'}

  - name: each sign of corruption, and failing snapshots
    interval: 1m
    input_series:
      - {series: 'kubemq_damaged{job="damaged"}', values: 0 0 1 1}
      - {series: 'kubemq_missing_bodies{job="missing_bodies"}', values: 0 0 1 1}
      - {series: 'kubemq_scrub_damaged{job="scrub_damaged"}', values: 0 0 1 1}
      - {series: 'kubemq_damaged_messages_total{job="damaged_messages_total"}', values: 0 0 1 1}
      - {series: 'kubemq_repaired_messages_total{job="repaired_messages_total"}', values: 0 0 1 1}
      - {series: 'kubemq_snapshot_failures_total{job="k", instance="a"}', values: 0 0 1 1}
      - {series: 'kubemq_snapshot_failures_total{job="k", instance="b"}', values: 3 3 3 3}
    promql_expr_test:
      - eval_time: 1m
        expr: *firing
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQCorruption", job="damaged"}'}
          - {value: 1, labels: '{alertname="KubeMQCorruption", job="missing_bodies"}'}
          - {value: 1, labels: '{alertname="KubeMQCorruption", job="scrub_damaged"}'}
          - {value: 1, labels: '{alertname="KubeMQCorruption", job="damaged_messages_total"}'}
          - {value: 1, labels: '{alertname="KubeMQCorruption", job="repaired_messages_total"}'}
          - {value: 1, labels: '{alertname="KubeMQSnapshotsFailing", job="k", instance="a"}'}

  - name: slow flushes
    interval: 1m
    input_series:
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="a", le="0.1"}', values: 0+90x20}
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="a", le="1"}', values: 0+100x20}
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="a", le="+Inf"}', values: 0+100x20}
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="b", le="0.1"}', values: 0+995x20}
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="b", le="1"}', values: 0+1000x20}
      - {series: 'kubemq_log_fdatasync_seconds_bucket{job="k", instance="b", le="+Inf"}', values: 0+1000x20}
    promql_expr_test:
      - eval_time: 9m
        expr: *firing
      - eval_time: 12m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQSlowFlushes", job="k", instance="a"}'}

  - name: an old backlog fires once for all nodes; not for dead letters or a limited queue
    interval: 1m
    input_series:
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="orders"}', values: 0+60x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="b", channel="orders"}', values: 0+60x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="undead"}', values: 0+60x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="copy.dead-letters"}', values: 0+60x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="orders-DLQ"}', values: 0+60x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="busy"}', values: 30x30}
      - {series: 'kubemq_queue_oldest_age_seconds{job="k", instance="a", channel="limited"}', values: 0+60x30}
      - {series: 'kubemq_queue_limited{job="k", instance="a", channel="limited"}', values: 0x30}
      - {series: 'kubemq_queue_limited{job="k", instance="b", channel="limited"}', values: 1x30}
      - {series: 'kubemq_queue_limited{job="k", instance="b", channel="orders"}', values: 0x30}
    promql_expr_test:
      - eval_time: 19m
        expr: *firing
      - eval_time: 22m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQOldBacklog", job="k", channel="orders"}'}
          - {value: 1, labels: '{alertname="KubeMQOldBacklog", job="k", channel="undead"}'}

  - name: dead letters, also in a new queue; not an old count from a new Prometheus or a replaced pod
    interval: 1m
    input_series:
      - {series: 'kubemq_build_info{job="k", instance="a"}', values: 1x60}
      - {series: 'kubemq_raft_leader{job="k", instance="a"}', values: 1x60}
      - {series: 'kubemq_dead_letter_total{job="k", instance="a", channel="orders"}', values: 0x19 1x40}
      - {series: 'kubemq_dead_letter_total{job="k", instance="a", channel="new"}', values: _x20 2x40}
      - {series: 'kubemq_dead_letter_total{job="k", instance="a", channel="old"}', values: 7x19 stale}
      - {series: 'kubemq_dead_letter_total{job="k", instance="b", channel="old"}', values: _x20 7x40}
    promql_expr_test:
      - eval_time: 5m
        expr: *firing
      - eval_time: 21m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQDeadLetters", job="k", channel="orders"}'}
          - {value: 1, labels: '{alertname="KubeMQDeadLetters", job="k", channel="new"}'}
      - eval_time: 40m
        expr: *firing

  - name: dropped messages; not a purge
    interval: 1m
    input_series:
      - {series: 'kubemq_build_info{job="k", instance="a"}', values: 1x60}
      - {series: 'kubemq_raft_leader{job="k", instance="a"}', values: 1x60}
      - series: 'kubemq_messages_dropped_total{job="k", instance="a", channel="a", reason="expired"}'
        values: 5x19 6x40
      - series: 'kubemq_messages_dropped_total{job="k", instance="a", channel="b", reason="receive_limit"}'
        values: _x20 1x40
      - series: 'kubemq_messages_dropped_total{job="k", instance="a", channel="c", reason="purged"}'
        values: _x20 1+1x40
    promql_expr_test:
      - eval_time: 5m
        expr: *firing
      - eval_time: 21m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQMessagesDropped", job="k", channel="a", reason="expired"}'}
          - {value: 1, labels: '{alertname="KubeMQMessagesDropped", job="k", channel="b", reason="receive_limit"}'}
      - eval_time: 40m
        expr: *firing

  - name: slow and lagging subscribers; the lags that the nodes report are not added up
    interval: 1m
    input_series:
      - {series: 'kubemq_subscribers_dropped_total{job="k", instance="a", channel="news"}', values: 0x14 9x5}
      - {series: 'kubemq_reader_lag_events{job="k", instance="a", channel="log", reader="far"}', values: 20000x20}
      - {series: 'kubemq_reader_lag_events{job="k", instance="a", channel="log", reader="near"}', values: 6000x20}
      - {series: 'kubemq_reader_lag_events{job="k", instance="b", channel="log", reader="near"}', values: 6000x20}
    promql_expr_test:
      - eval_time: 14m
        expr: *firing
      - eval_time: 16m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQSlowSubscriber", job="k", channel="news"}'}
          - {value: 1, labels: '{alertname="KubeMQSubscriberLagging", job="k", channel="log", reader="far"}'}

  - name: a binding that does not run, on any node; not a paused one
    interval: 1m
    input_series:
      - {series: 'kubemq_targets_ready{job="k", instance="a", binding="down"}', values: 0x10}
      - {series: 'kubemq_targets_paused{job="k", instance="a", binding="down"}', values: 0x10}
      - {series: 'kubemq_sources_ready{job="k", instance="a", binding="hook"}', values: 1x10}
      - {series: 'kubemq_sources_ready{job="k", instance="b", binding="hook"}', values: 0x10}
      - {series: 'kubemq_bridges_ready{job="k", instance="a", binding="paused"}', values: 0x10}
      - {series: 'kubemq_bridges_paused{job="k", instance="a", binding="paused"}', values: 1x10}
      - {series: 'kubemq_bridges_ready{job="k", instance="a", binding="fine"}', values: 1x10}
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
      - eval_time: 6m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBindingNotRunning", job="k", binding="down"}'}
          - {value: 1, labels: '{alertname="KubeMQBindingNotRunning", job="k", binding="hook"}'}

  - name: a binding's first and later dead letters
    interval: 1m
    input_series:
      - {series: 'kubemq_build_info{job="k", instance="a"}', values: 1x60}
      - {series: 'kubemq_raft_leader{job="k", instance="a"}', values: 1x60}
      - {series: 'kubemq_targets_dead_letters_total{job="k", instance="a", binding="later"}', values: 3x19 4x40}
      - {series: 'kubemq_bridges_dead_letters_total{job="k", instance="a", binding="first"}', values: _x20 1x40}
    promql_expr_test:
      - eval_time: 5m
        expr: *firing
      - eval_time: 21m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBindingDeadLetters", job="k", binding="later"}'}
          - {value: 1, labels: '{alertname="KubeMQBindingDeadLetters", job="k", binding="first"}'}
      - eval_time: 40m
        expr: *firing

  # Aiven-Open/tiered-storage-for-apache-kafka#820: uploads hung for ever, and nothing said so.
  - name: a bucket that keeps failing, and not a short outage
    interval: 1m
    input_series:
      - {series: 'kubemq_bucket_problem{job="k"}', values: 1x30}
      - {series: 'kubemq_bucket_problem{job="short"}', values: 0x20 1x9}
      - {series: 'kubemq_packing_lag_seconds{job="k", task="offloading"}', values: 0+60x30}
      - {series: 'kubemq_packing_lag_seconds{job="short", task="cleanup"}', values: 0+60x30}
    promql_expr_test:
      - eval_time: 25m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQBucketProblem", job="k"}'}
          - {value: 1, labels: '{alertname="KubeMQOffloadingBehind", job="k"}'}

  - name: conditions that last; a binding's tenth rejection and not its ninth
    interval: 1m
    input_series:
      - {series: 'kubemq_condition{job="k", channel="x", code="sends_rejected"}', values: 1x70}
      - {series: 'kubemq_condition{job="k", channel="x", code="consumers_stuck"}', values: 1x70}
      - {series: 'kubemq_condition{job="k", channel="x", code="group_behind"}', values: 1x70}
      - {series: 'kubemq_condition{job="k", channel="x", code="job_waiting"}', values: 1x70}
      - {series: 'kubemq_transaction_oldest_age_seconds{job="k"}', values: 0+60x70}
      - {series: 'kubemq_condition{job="k", channel="x", code="packing_behind"}', values: 1x70}
      - {series: 'kubemq_queue_paused{job="k", channel="x"}', values: 1x70}
      - {series: 'kubemq_quota_bytes{job="k", quota="large"}', values: 81x70}
      - {series: 'kubemq_quota_limit_bytes{job="k", quota="large"}', values: 100x70}
      - {series: 'kubemq_quota_bytes{job="k", quota="fine"}', values: 80x70}
      - {series: 'kubemq_quota_limit_bytes{job="k", quota="fine"}', values: 100x70}
      - {series: 'kubemq_quota_throttled{job="k", quota="shop", client="c", limit="maxSendRate"}', values: 1x70}
      - {series: 'kubemq_quota_channels{job="k", quota="many"}', values: 9x70}
      - {series: 'kubemq_quota_limit_channels{job="k", quota="many"}', values: 10x70}
      - {series: 'kubemq_schedule_waiting{job="k", schedule="x"}', values: 1x70}
      - {series: 'kubemq_targets_rejected_in_a_row{job="k", binding="nine"}', values: 9x70}
      - {series: 'kubemq_targets_rejected_in_a_row{job="k", binding="ten"}', values: 0x5 10x64}
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
      - eval_time: 62m
        expr: *firing
        exp_samples:
          - {value: 1, labels: '{alertname="KubeMQSendsRejected", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQConsumersStuck", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQGroupBehind", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQTransactionOpen", job="k"}'}
          - {value: 1, labels: '{alertname="KubeMQJobWaiting", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQPackingBehind", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQQueuePaused", job="k", channel="x"}'}
          - {value: 1, labels: '{alertname="KubeMQClientThrottled", job="k", quota="shop", client="c", limit="maxSendRate"}'}
          - {value: 1, labels: '{alertname="KubeMQQuotaNearlyFull", job="k", quota="large"}'}
          - {value: 1, labels: '{alertname="KubeMQQuotaNearlyFull", job="k", quota="many"}'}
          - {value: 1, labels: '{alertname="KubeMQScheduleWaiting", job="k", schedule="x"}'}
          - {value: 1, labels: '{alertname="KubeMQBindingFailing", job="k", binding="ten"}'}
