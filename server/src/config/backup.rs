//! The settings of scheduled backups.

use std::path::{Path, PathBuf};

use kubemq_management::backup::BackupSchedule;

use super::bucket::BucketSettings;
use super::checked::Checked;
use super::keys;
use super::load::Problem;
use super::urls::Location;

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

/// Rejects a bucket that would be lost together with the data directory, or when a restore empties that.
pub(super) fn bucket_in_data_directory(checked: &Checked) -> Option<Problem> {
    let url = checked.text(&keys::BUCKET_URL);
    let Ok(Location::Directory(bucket)) = BucketSettings::read(checked).locate(&url) else { return None };
    let data = resolve(Path::new(&checked.text(&keys::DATA)))?;

    resolve(&bucket)?.starts_with(&data).then(|| Problem {
        location: format!("`{}`", keys::BUCKET_URL.name),
        text: format!(
            "the bucket is inside the data directory {}, so it would be lost with the node's data; move it to another \
             disk, and add that path to the service's ReadWritePaths=",
            data.display()
        ),
    })
}

/// Makes a path absolute, and resolves the symbolic links in the part of it that exists.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;

    path.ancestors().find_map(|existing| Some(existing.canonicalize().ok()?.join(path.strip_prefix(existing).ok()?)))
}
