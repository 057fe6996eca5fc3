//! Deletes the backups that the committed record has marked as expired.

use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::BackupId;
use kubemq_storage::bucket::{Bucket, BucketError};

use super::record::Record;
use crate::backup::BackupError;
use crate::backup::manifest::{LIST_PAGE_SIZE, PIECE_FOLDER, parse_piece_name, piece_name};
use crate::backup::offloaded::exists;

/// Deletes all that it can, the oldest first, and returns the first error. A retention policy is no error.
pub(super) async fn delete_expired(
    gateway: &Gateway,
    bucket: &dyn Bucket,
    record: &mut Record,
) -> Result<(), BackupError> {
    let mut result = Ok(());

    for id in record.expired.clone() {
        gateway.bucket_owner().confirm().await?;

        match delete_backup(bucket, record, id).await {
            Ok(()) => {
                record.retained.remove(&id);
            }
            Err(BackupError::Object { source: BucketError::Retained(_), .. }) => {
                record.retained.insert(id);
            }
            // The store may lock only this backup.
            Err(error @ BackupError::Object { source: BucketError::Denied(_), .. }) => result = result.and(Err(error)),
            Err(error) => return result.and(Err(error)),
        }
    }
    result
}

/// The manifest goes first, so a listed backup is always whole.
async fn delete_backup(bucket: &dyn Bucket, record: &mut Record, id: BackupId) -> Result<(), BackupError> {
    if record.inventory.contains(id) {
        delete(bucket, &id.manifest_name()).await?;
        record.forget(id);
    } else if exists(bucket, &id.manifest_name()).await? {
        // This cluster is a clone, and its source has completed the backup. It is inherited then.
        record.expired.remove(&id);
        return Ok(());
    }

    // A write may take effect late, so the backup stays expired until a later round finds nothing of it.
    let pieces = count_pieces(bucket, id).await?;
    if pieces == 0 {
        record.expired.remove(&id);
    }

    // In this order, the pieces that an interruption leaves are found without a listing.
    for index in (0..pieces).rev() {
        delete(bucket, &piece_name(id, index)).await?;
    }
    Ok(())
}

/// Returns the index after a backup's last piece. A listing skips missing pieces, and reads find unlisted ones.
async fn count_pieces(bucket: &dyn Bucket, id: BackupId) -> Result<u32, BucketError> {
    let page = bucket.list(PIECE_FOLDER, &format!("{PIECE_FOLDER}/{id}"), LIST_PAGE_SIZE).await?;
    let listed = page.iter().filter_map(|object| parse_piece_name(&object.name)).filter(|(backup, _)| *backup == id);

    let mut count = listed.map(|(_, index)| index.saturating_add(1)).max().unwrap_or(0);
    while exists(bucket, &piece_name(id, count)).await? {
        count += 1;
    }
    Ok(count)
}

async fn delete(bucket: &dyn Bucket, name: &str) -> Result<(), BackupError> {
    bucket.delete(name).await.map_err(BackupError::object("delete", name))
}
