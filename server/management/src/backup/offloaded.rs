//! The offloaded objects that a backup names but does not contain.

use std::collections::BTreeMap;

use kubemq_broker::{OBJECT_FOLDER, State};
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use serde::{Deserialize, Serialize};

use super::manifest::LIST_PAGE_SIZE;

/// How much of a backup's events is in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffloadedTotals {
    /// The number of objects.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
}

impl OffloadedTotals {
    /// Returns `None` if the state names no object.
    #[must_use]
    pub fn of(state: &State) -> Option<Self> {
        let mut totals = Self { objects: 0, bytes: 0 };
        for object in state.objects() {
            totals.objects += 1;
            totals.bytes += object.bytes();
        }

        (totals.objects > 0).then_some(totals)
    }
}

pub(super) fn objects(state: &State) -> Vec<ObjectInfo> {
    state.objects().map(|object| ObjectInfo { name: object.id.name(), bytes: object.bytes() }).collect()
}

/// Returns the names of those `objects` that the bucket lacks, or has with another size.
///
/// # Errors
///
/// [`BucketError`] if the bucket cannot be listed.
pub async fn missing_objects(bucket: &dyn Bucket, objects: &[ObjectInfo]) -> Result<Vec<String>, BucketError> {
    let mut missing: BTreeMap<String, u64> = objects.iter().map(|object| (object.name.clone(), object.bytes)).collect();
    let mut after = String::new();

    while !missing.is_empty() {
        let page = bucket.list(OBJECT_FOLDER, &after, LIST_PAGE_SIZE).await?;
        if page.is_empty() {
            break;
        }

        for object in page {
            if missing.get(&object.name) == Some(&object.bytes) {
                missing.remove(&object.name);
            }
            after = object.name;
        }
    }
    Ok(missing.into_keys().collect())
}
