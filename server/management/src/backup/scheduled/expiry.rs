//! Deletes old backups, and the pieces of those that were never completed.

use kubemq_node::backups::BackupId;
use kubemq_storage::bucket::Bucket;

use crate::backup::BackupError;
use crate::backup::manifest::{LIST_PAGE_SIZE, PIECE_FOLDER, backup_of_piece};

/// Deletes all but the last `keep` of the `complete` backups. Manifests go first, so a listed backup is always whole.
pub(super) async fn expire(bucket: &dyn Bucket, complete: &[BackupId], keep: usize) -> Result<(), BackupError> {
    let (expired, kept) = complete.split_at(complete.len().saturating_sub(keep));
    let Some(newest) = kept.last() else { return Ok(()) };

    for id in expired {
        delete(bucket, &id.manifest_name()).await?;
    }
    delete_pieces(bucket, kept, *newest).await
}

/// Deletes the pieces of the backups before `own` that are not `kept`. Later ones may be a new leader's.
pub(super) async fn delete_pieces(bucket: &dyn Bucket, kept: &[BackupId], own: BackupId) -> Result<(), BackupError> {
    let is_unneeded = |id: BackupId| id.number < own.number && !kept.contains(&id);
    let mut after = String::new();

    loop {
        let page = bucket.list(PIECE_FOLDER, &after, LIST_PAGE_SIZE).await?;
        let is_last_page = page.len() < LIST_PAGE_SIZE;

        for piece in page {
            if backup_of_piece(&piece.name).is_some_and(is_unneeded) {
                delete(bucket, &piece.name).await?;
            }
            after = piece.name;
        }
        if is_last_page {
            return Ok(());
        }
    }
}

async fn delete(bucket: &dyn Bucket, name: &str) -> Result<(), BackupError> {
    bucket.delete(name).await.map_err(BackupError::object("delete", name))
}
