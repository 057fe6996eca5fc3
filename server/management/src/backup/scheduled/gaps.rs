//! Finds out whether the bucket has everything that a backup names. It reads the backup's state, but no messages.

use std::sync::Arc;

use kubemq_maintenance::backups::BackupId;
use kubemq_runtime::Runtime;
use kubemq_storage::bucket::{Bucket, BucketError};
use serde::{Deserialize, Serialize};

use crate::backup::download::objects_of;
use crate::backup::{BackupError, Download, Manifest, missing_objects};

/// What a backup lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Gap {
    #[error("its manifest is missing or corrupt")]
    Manifest,
    #[error("{0} is missing or has another size")]
    Piece(String),
    #[error("its state is corrupt")]
    State,
    /// Everything but these offloaded objects can be restored.
    #[error("offloaded objects are missing: {count}, from {first}")]
    Objects { count: usize, first: String },
}

/// Checks a kept backup. Returns its manifest if it is whole.
pub(super) async fn inspect(
    bucket: &Arc<dyn Bucket>,
    id: BackupId,
    runtime: &Runtime,
) -> Result<Result<Manifest, Gap>, BackupError> {
    // One bad read is no evidence.
    let manifest = match Manifest::read(&**bucket, id).await {
        Err(error) if is_loss(&error) => Manifest::read(&**bucket, id).await,
        read => read,
    };

    match manifest {
        Ok(manifest) => Ok(find_gap(bucket, &manifest, runtime).await?.map_or(Ok(manifest), Err)),
        Err(error) if is_loss(&error) => Ok(Err(Gap::Manifest)),
        Err(error) => Err(error),
    }
}

/// Checks the pieces and the offloaded objects of a backup, whose manifest need not be in the bucket yet.
pub(super) async fn find_gap(
    bucket: &Arc<dyn Bucket>,
    manifest: &Manifest,
    runtime: &Runtime,
) -> Result<Option<Gap>, BackupError> {
    if let Some(piece) = missing_objects(&**bucket, &manifest.piece_objects()).await?.pop() {
        return Ok(Some(Gap::Piece(piece)));
    }
    if manifest.header.offloaded.is_none() {
        return Ok(None);
    }

    let read_objects = || objects_of(Download::start(Arc::clone(bucket), manifest.clone(), runtime));
    let objects = match read_objects().await {
        Err(error) if is_loss(&error) => read_objects().await,
        read => read,
    };
    let objects = match objects {
        Err(error) if is_loss(&error) => return Ok(Some(Gap::State)),
        read => read?,
    };

    let missing = missing_objects(&**bucket, &objects).await?;
    Ok(missing.first().map(|first| Gap::Objects { count: missing.len(), first: first.clone() }))
}

/// Returns whether the bucket responded, but not with what was stored.
fn is_loss(error: &BackupError) -> bool {
    matches!(
        error,
        BackupError::Object { source: BucketError::NotFound, .. }
            | BackupError::CorruptObject(_)
            | BackupError::Format(_)
            | BackupError::State(_)
    )
}
