//! An operator's check of all backups in the bucket, inherited ones included.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::BackupId;
use kubemq_storage::bucket::{Bucket, list_all};

use super::gaps::inspect;
use super::record::{Draft, Record};
use crate::backup::BackupError;
use crate::backup::manifest::{PIECE_FOLDER, parse_piece_name};
use crate::backup::offloaded::exists;

/// Describes what each incomplete backup lacks.
pub(crate) async fn find_incomplete(
    gateway: &Gateway,
    bucket: &Arc<dyn Bucket>,
) -> Result<BTreeMap<BackupId, String>, BackupError> {
    let mut incomplete = BTreeMap::new();
    for id in restorable(&Draft::read(gateway).await?.record) {
        if let Err(gap) = inspect(bucket, id, gateway.runtime()).await? {
            incomplete.insert(id, gap.to_string());
        }
    }

    // The leader may have deleted some meanwhile.
    let remaining = restorable(&Draft::read(gateway).await?.record);
    incomplete.retain(|id, _| remaining.contains(id));
    Ok(incomplete)
}

fn restorable(record: &Record) -> BTreeSet<BackupId> {
    record.inventory.ids().filter(|id| record.inventory.running != Some(*id) && !record.expired.contains(id)).collect()
}

/// Returns the sizes of the pieces that belong to no backup, such as those of a cluster that was lost during an upload.
pub(crate) async fn find_stray_pieces(
    gateway: &Gateway,
    bucket: &dyn Bucket,
    max: usize,
) -> Result<BTreeMap<String, u64>, BackupError> {
    let mut pieces = BTreeMap::<BackupId, Vec<(String, u64)>>::new();
    for object in list_all(bucket, PIECE_FOLDER, max).await? {
        if let Some((id, _)) = parse_piece_name(&object.name) {
            pieces.entry(id).or_default().push((object.name, object.bytes));
        }
    }

    // A backup is recorded before its first piece is written, so the record must be read after the listing.
    let record = Draft::read(gateway).await?.record;
    let mut stray = BTreeMap::new();
    for (id, pieces) in pieces {
        let is_recorded = record.inventory.contains(id) || record.expired.contains(&id);
        if !is_recorded && !exists(bucket, &id.manifest_name()).await? {
            stray.extend(pieces);
        }
    }
    Ok(stray)
}
