# Prometheus alert rules for kubemq. deploy/manual/alerts.md says what to do about each alert.
#
# A cluster is the targets with the same `job` and, if they have one, `namespace`. Every selector has the same matcher
# for `job`, which selects all clusters; the Helm chart replaces it with the matchers for its own release.
groups:
  - name: kubemq-cluster
    rules:
      # This also fires if no node can be scraped, for an hour after the last one was.
      - alert: KubeMQNoLeader
        expr: |
          max by (namespace, job) (max_over_time(kubemq_build_info{job=~".+"}[1h]))
          unless on (namespace, job) (kubemq_raft_leader{job=~".+"} == 1 unless kubemq_ready{job=~".+"} == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no working leader
          description: "No node of {{ $labels.job }} leads a majority, so messages are neither stored nor delivered."
      - alert: KubeMQMemberMissing
        expr: |
          max by (namespace, job) (kubemq_cluster_tolerated_failures{job=~".+"})
          < floor((max by (namespace, job) (kubemq_cluster_voters{job=~".+"}) - 1) / 2)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A voting member is unreachable or unhealthy
          description: "{{ $labels.job }} tolerates {{ $value }} more failures. Run `kubemq cluster status`."
      - alert: KubeMQNodeNotReady
        expr: kubemq_ready{job=~".+"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node runs but does not serve clients
          description: "{{ $labels.instance }} has no connection to a leader, its disk hangs, or it is repairing corrupt files."
      - alert: KubeMQFollowerLagging
        expr: max by (namespace, job, peer) (kubemq_raft_follower_lag_entries{job=~".+"}) > 1000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A follower does not keep up with the leader
          description: "The node with id {{ $labels.peer }} is {{ $value }} log entries behind."
      - alert: KubeMQNodeUnhealthy
        expr: kubemq_node_problem{job=~".+", problem=~"disk_full|lagging|unreachable|no_leader_connection|no_peer_connection|no_keys_or_policy"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A node runs but does not keep up with the leader, or connections to or from it fail
          description: "{{ $labels.instance }} has the problem {{ $labels.problem }}. Run `kubemq cluster status`."
      - alert: KubeMQClocksDiffer
        expr: max by (namespace, job) (kubemq_clock_skew_seconds{job=~".+"}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The clocks of the nodes differ
          description: "Two clocks of {{ $labels.job }} differ by {{ $value | humanizeDuration }}."
      - alert: KubeMQCertificateExpiring
        expr: kubemq_certificate_expiry_timestamp_seconds{job=~".+"} - time() < 14 * 24 * 3600
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within two weeks, or has expired
          description: "Renew the {{ $labels.certificate }} certificate of {{ $labels.instance }}."
      - alert: KubeMQOnHold
        expr: max by (namespace, job) (kubemq_on_hold{job=~".+"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The cluster is still on hold
          description: "{{ $labels.job }} runs no bindings, retention or expiry until `kubemq cluster resume`."
      # A node forgets its last backup when it restarts, hence the long range.
      - alert: KubeMQBackupTooOld
        expr: |
          time() - max by (namespace, job) (
            max_over_time(kubemq_backup_last_success_timestamp_seconds{job=~".+"}[14d]) > 0
          ) > 26 * 3600
          unless on (namespace, job) kubemq_scheduled_backup_timestamp_seconds{job=~".+"} > 0
        labels: {severity: warning}
        annotations:
          summary: The last backup is more than a day old
          description: "The last complete backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
      - alert: KubeMQBackupFailing
        expr: max by (namespace, job) (kubemq_scheduled_backup_failing{job=~".+"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Scheduled backups are failing
          description: "{{ $labels.job }} cannot save backups into its bucket, or delete old ones. Its overview says why."
      - alert: KubeMQBackupLate
        expr: max by (namespace, job) (kubemq_scheduled_backup_late{job=~".+"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A scheduled backup is late
          description: "{{ $labels.job }} has no backup in its bucket as recent as `backup.interval` requires."
      - alert: KubeMQBackupIncomplete
        expr: |
          max by (namespace, job) (kubemq_scheduled_backups_incomplete{job=~".+"}) > 0
          or max by (namespace, job) (kubemq_bucket_missing_objects{job=~".+"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Objects are missing from the bucket
          description: "The bucket of {{ $labels.job }} lacks offloaded events or a part of a backup. Its overview names them."

  - name: kubemq-storage
    rules:
      - alert: KubeMQDiskFull
        expr: kubemq_store_nearly_full{job=~".+"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node's disk has no space for sends
          description: "Consume or purge messages, or grow the disk of {{ $labels.instance }}."
      - alert: KubeMQDiskLow
        expr: |
          kubemq_store_free_bytes{job=~".+"}
          / (kubemq_store_free_bytes{job=~".+"} + kubemq_store_bytes{job=~".+"}) < 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The log has used most of the disk space that it can get
          description: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of that space left."
      - alert: KubeMQIndexNearlyFull
        expr: |
          kubemq_buffer_used{job=~".+", buffer="index_bytes"} / kubemq_buffer_limit{job=~".+", buffer="index_bytes"}
          > 0.9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The message index is near its memory limit, at which sends are rejected
          description: "The index of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of `limits.index`."
      - alert: KubeMQKeysNearlyFull
        expr: |
          kubemq_buffer_used{job=~".+", buffer="key_bytes"} / kubemq_buffer_limit{job=~".+", buffer="key_bytes"}
          > 0.9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The keys of channel rules are near their memory limit, at which sends with a key are rejected
          description: "Keys on {{ $labels.instance }} use {{ $value | humanizePercentage }} of `limits.keys`."
      - alert: KubeMQCorruption
        expr: |
          kubemq_damaged{job=~".+"} > 0
          or kubemq_missing_bodies{job=~".+"} > 0
          or delta(kubemq_scrub_damaged{job=~".+"}[1h]) > 0
          or increase(kubemq_damaged_messages_total{job=~".+"}[1h]) > 0
          or increase(kubemq_repaired_messages_total{job=~".+"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: A node found corrupt data
          description: "The log of {{ $labels.instance }} names the files and messages. Check its disk."
      - alert: KubeMQDivergedData
        expr: kubemq_diverged_directories{job=~".+"} > 0
        labels: {severity: critical}
        annotations:
          summary: A node has set aside messages that the cluster may lack
          description: "On {{ $labels.instance }}, run `kubemq doctor export --data DIR/diverged-N`, then delete it."
      - alert: KubeMQSnapshotsFailing
        expr: increase(kubemq_snapshot_failures_total{job=~".+"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A node cannot write snapshots, so it reclaims no disk space
          description: "The log of {{ $labels.instance }} has the error."
      - alert: KubeMQDiskStalled
        expr: kubemq_node_problem{job=~".+", problem="disk_stalled"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A node's disk hangs
          description: "A write to the log of {{ $labels.instance }} does not return, so the node stores nothing."
      - alert: KubeMQSlowFlushes
        expr: histogram_quantile(0.99, rate(kubemq_log_fdatasync_seconds_bucket{job=~".+"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A node's disk is slow
          description: "One flush in a hundred on {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more."

  # `increase` misses the first value of a new series, and these counters appear with their channel or their first
  # count. The second half of such a rule catches that, unless Prometheus has only just started to scrape the cluster.
  - name: kubemq-messages
    rules:
      # Dead letters are meant to wait, so queues with the usual names for them are left out. So are queues whose
      # messages wait only for a limit, a wait or a paused key.
      - alert: KubeMQOldBacklog
        expr: |
          max by (namespace, job, channel) (
            kubemq_queue_oldest_age_seconds{job=~".+", channel!~"(?i)(.*[._-])?(dead[._-]?letters?|dead|dlq)"}
          ) > 15 * 60
          unless on (namespace, job, channel) max_over_time(kubemq_queue_limited{job=~".+", channel!="_other"}[5m]) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Messages wait too long in a queue
          description: "The oldest message in {{ $labels.channel }} is {{ $value | humanizeDuration }} old."
      - alert: KubeMQDeadLetters
        expr: |
          max by (namespace, job, channel) (increase(kubemq_dead_letter_total{job=~".+"}[15m])) > 0
          or (
            max by (namespace, job, channel) (kubemq_dead_letter_total{job=~".+"}) > 0
            unless on (namespace, job, channel) kubemq_dead_letter_total{job=~".+"} offset 15m
          ) and on (namespace, job) kubemq_build_info{job=~".+"} offset 15m
        labels: {severity: warning}
        annotations:
          summary: Messages were moved to a dead-letter queue
          description: "Messages in {{ $labels.channel }} reached their receive limit in the last 15 minutes."
      - alert: KubeMQMessagesDropped
        expr: |
          sum by (namespace, job, channel, reason) (
            increase(kubemq_messages_dropped_total{job=~".+", reason=~"expired|receive_limit|overflow"}[15m]) > 0
            or (
              kubemq_messages_dropped_total{job=~".+", reason=~"expired|receive_limit|overflow"} > 0
              unless kubemq_messages_dropped_total{job=~".+"} offset 15m
            ) and on (namespace, job) kubemq_build_info{job=~".+"} offset 15m
          )
        labels: {severity: warning}
        annotations:
          summary: Queue messages were dropped without being processed
          description: "{{ $labels.channel }} dropped messages in the last 15 minutes: {{ $labels.reason }}."
      - alert: KubeMQSlowSubscriber
        expr: sum by (namespace, job, type, channel) (increase(kubemq_subscribers_dropped_total{job=~".+"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A subscriber lost messages because it reads too slowly
          description: "A subscriber of {{ $labels.channel }} lost {{ $labels.type }} in the last 15 minutes."
      - alert: KubeMQSubscriberLagging
        expr: max by (namespace, job, channel, type, reader) (kubemq_reader_lag_events{job=~".+"}) > 10000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A subscriber to stored events is far behind
          description: "{{ $labels.reader }} has not received {{ $value }} events of {{ $labels.channel }}."
      - alert: KubeMQSendsRejected
        expr: max by (namespace, job, type, channel) (kubemq_condition{job=~".+", code="sends_rejected"}) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Sends are being rejected
          description: "Sends to {{ $labels.channel }} are rejected. The overview shows why."
      - alert: KubeMQConsumersStuck
        expr: max by (namespace, job, type, channel) (kubemq_condition{job=~".+", code="consumers_stuck"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Consumers hold messages without settling them
          description: "The consumers of {{ $labels.channel }} have left messages unsettled for minutes."
      - alert: KubeMQGroupBehind
        expr: max by (namespace, job, type, channel) (kubemq_condition{job=~".+", code="group_behind"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A consumer group is falling behind
          description: "The lag of a group in {{ $labels.channel }} keeps growing."
      - alert: KubeMQTransactionOpen
        expr: max by (namespace, job) (kubemq_transaction_oldest_age_seconds{job=~".+"}) > 600
        labels: {severity: warning}
        annotations:
          summary: A Kafka transaction has been open for 10 minutes
          description: "Readers cannot pass it. `kubemq transactions list` names it."
      - alert: KubeMQJobWaiting
        expr: max by (namespace, job, type, channel) (kubemq_condition{job=~".+", code="job_waiting"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job cannot go on
          description: "The job on {{ $labels.channel }} is waiting. `kubemq jobs list` shows why."
      - alert: KubeMQPackingBehind
        expr: max by (namespace, job, type, channel) (kubemq_condition{job=~".+", code="packing_behind"}) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The packing, compaction or offloading of stored events fails or lags
          description: "{{ $labels.channel }} takes more disk space than it should. The overview shows why."
      - alert: KubeMQBucketProblem
        expr: max by (namespace, job) (kubemq_bucket_problem{job=~".+"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The bucket fails, or the cluster does not own it
          description: "{{ $labels.job }} may neither offload events nor make backups. The overview shows why."
      - alert: KubeMQOffloadingBehind
        expr: max by (namespace, job) (kubemq_packing_lag_seconds{job=~".+", task="offloading"}) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Events are not reaching the bucket
          description: "Offloading in {{ $labels.job }} is {{ $value | humanizeDuration }} behind, so its disks fill up."
      - alert: KubeMQQueuePaused
        expr: max by (namespace, job, channel) (kubemq_queue_paused{job=~".+"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: A queue is still paused
          description: "{{ $labels.channel }} delivers nothing until it is resumed."
      - alert: KubeMQQuotaNearlyFull
        expr: |
          max by (namespace, job, quota) (
            kubemq_quota_bytes{job=~".+"} / kubemq_quota_limit_bytes{job=~".+"} > 0.8
            or kubemq_quota_channels{job=~".+"} / kubemq_quota_limit_channels{job=~".+"} > 0.8
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A quota is nearly full
          description: "{{ $labels.quota }} is above 80% of a limit. `kubemq quotas list` shows its usage."

      - alert: KubeMQClientThrottled
        expr: max by (namespace, job, quota, client, limit) (kubemq_quota_throttled{job=~".+"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A quota keeps throttling a client
          description: "{{ $labels.client }} is at the {{ $labels.limit }} of the quota {{ $labels.quota }}."

      - alert: KubeMQScheduleWaiting
        expr: max by (namespace, job, schedule) (kubemq_schedule_waiting{job=~".+"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A schedule cannot send its ticks
          description: "{{ $labels.schedule }} is waiting. `kubemq schedules list` shows why."

  - name: kubemq-bindings
    rules:
      - alert: KubeMQBindingNotRunning
        expr: |
          min by (namespace, job, binding) (
            {job=~".+", __name__=~"kubemq_(targets|sources|bridges)_ready"}
            unless {job=~".+", __name__=~"kubemq_(targets|sources|bridges)_paused"} == 1
          ) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A binding does not move messages
          description: "{{ $labels.binding }} is waiting or invalid. `kubemq bindings list` shows why."
      - alert: KubeMQBindingDeadLetters
        expr: |
          sum by (namespace, job, binding) (
            increase({job=~".+", __name__=~"kubemq_(targets|sources|bridges)_dead_letters_total"}[15m]) > 0
            or (
              {job=~".+", __name__=~"kubemq_(targets|sources|bridges)_dead_letters_total"}
              unless {job=~".+", __name__=~"kubemq_(targets|sources|bridges)_dead_letters_total"} offset 15m
            ) and on (namespace, job) kubemq_build_info{job=~".+"} offset 15m
          )
        labels: {severity: warning}
        annotations:
          summary: A binding gave up on messages
          description: "The target of {{ $labels.binding }} rejected messages for good in the last 15 minutes."
      - alert: KubeMQBindingFailing
        expr: |
          max by (namespace, job, binding) (
            {job=~".+", __name__=~"kubemq_(targets|sources|bridges)_rejected_in_a_row"}
          ) >= 10
        labels: {severity: warning}
        annotations:
          summary: The target of a binding rejects every message
          description: "The target of {{ $labels.binding }} rejected {{ $value }} messages in a row."
