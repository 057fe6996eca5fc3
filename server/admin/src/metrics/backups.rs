//! The metrics of scheduled backups. They come from the catalog, so every node reports the same, also after a restart.

use kubemq_management::backup::BackupStatus;
use prometheus::proto::MetricFamily;

use super::families::gauge;

/// Without a bucket, all are 0.
pub(super) fn families(status: Option<&BackupStatus>) -> [MetricFamily; 6] {
    // A timestamp silences the alert about old backup files, so there is none without a schedule.
    let last = status.filter(|status| status.interval.is_some()).and_then(|status| status.last.as_ref());

    [
        gauge(
            "kubemq_scheduled_backup_timestamp_seconds",
            "Unix time at which the newest complete backup in the bucket started; 0 if there is none",
            &[],
            last.map_or(0, |manifest| manifest.header.saved_at),
        ),
        gauge(
            "kubemq_scheduled_backup_bytes",
            "size of the newest complete backup in the bucket, without offloaded events",
            &[],
            last.map_or(0, |manifest| manifest.bytes),
        ),
        gauge(
            "kubemq_scheduled_backup_failing",
            "1 if the last attempt at a scheduled backup failed",
            &[],
            status.is_some_and(|status| status.error.is_some()).into(),
        ),
        gauge(
            "kubemq_scheduled_backup_late",
            "1 if a newer scheduled backup should be complete by now",
            &[],
            status.is_some_and(|status| status.is_late).into(),
        ),
        gauge(
            "kubemq_scheduled_backups_incomplete",
            "kept backups that name something that the bucket lacks",
            &[],
            status.map_or(0, |status| status.gaps().count() as u64),
        ),
        gauge(
            "kubemq_bucket_missing_objects",
            "objects of offloaded events that the bucket lacked at the leader's latest check",
            &[],
            status.map_or(0, |status| status.missing_objects),
        ),
    ]
}
