//! The settings of scheduled backups.

use kubemq_management::backup::BackupSchedule;

use super::check::Checked;
use super::keys;
use super::load::Problem;

pub(super) fn schedule(checked: &Checked) -> BackupSchedule {
    BackupSchedule {
        interval: keys::duration_or_off(&checked.text(&keys::BACKUP_INTERVAL)).unwrap_or_default(),
        keep: checked.size(&keys::BACKUP_KEEP),
        ..BackupSchedule::default()
    }
}

/// Rejects a schedule without a bucket, which would silently save nothing.
pub(super) fn problem(checked: &Checked) -> Option<Problem> {
    // An invalid URL has no origin, and is reported by itself.
    let lacks_bucket = checked.origin(&keys::BUCKET_URL).is_some() && checked.text(&keys::BUCKET_URL).is_empty();
    if schedule(checked).interval.is_none() || !lacks_bucket {
        return None;
    }

    Some(Problem {
        location: format!("`{}` ({})", keys::BACKUP_INTERVAL.name, checked.origin(&keys::BACKUP_INTERVAL)?),
        text: "backups need a bucket: set `bucket.url`, such as s3://NAME/PREFIX or file:///var/backups/kubemq"
            .to_owned(),
    })
}
