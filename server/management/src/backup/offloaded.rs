//! The offloaded objects that a backup names but does not contain, and whether a bucket has what is named.

use std::collections::BTreeMap;

use kubemq_broker::State;
use kubemq_gateway::Gateway;
use kubemq_storage::bucket::{Bucket, BucketError, ObjectInfo};
use serde::{Deserialize, Serialize};

use super::manifest::LIST_PAGE_SIZE;

/// Once reads have confirmed this many missing objects, the listing is believed for the rest.
const MAX_CONFIRMED_GAPS: usize = 100;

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
        for object in state.packs().objects() {
            totals.objects += 1;
            totals.bytes += object.bytes();
        }

        (totals.objects > 0).then_some(totals)
    }
}

pub(super) fn objects(state: &State) -> Vec<ObjectInfo> {
    state.packs().objects().map(|object| ObjectInfo { name: object.id.name(), bytes: object.bytes() }).collect()
}

/// Returns the names of those `objects` that the bucket lacks, or has with another size. They must be in one folder.
///
/// # Errors
///
/// [`BucketError`] if a request fails.
pub async fn missing_objects(bucket: &dyn Bucket, objects: &[ObjectInfo]) -> Result<Vec<String>, BucketError> {
    let mut missing = Vec::new();

    // A store may list too little.
    for (name, bytes) in unlisted(bucket, objects).await? {
        if missing.len() >= MAX_CONFIRMED_GAPS || !has_size(bucket, &name, bytes).await? {
            missing.push(name);
        }
    }
    Ok(missing)
}

/// Returns the objects of this node's current state that the bucket lacks.
pub(crate) async fn missing_from_state(gateway: &Gateway, bucket: &dyn Bucket) -> Result<Vec<String>, BucketError> {
    let needed = gateway.state().read_local(objects);
    let missing = missing_objects(bucket, &needed).await?;
    if missing.is_empty() {
        return Ok(missing);
    }

    // Objects are retired and deleted meanwhile.
    let still_needed = gateway.state().read_local(objects).into_iter().map(|object| object.name);
    Ok(still_needed.filter(|name| missing.binary_search(name).is_ok()).collect())
}

/// Returns whether a read finds an object.
pub(super) async fn exists(bucket: &dyn Bucket, name: &str) -> Result<bool, BucketError> {
    match bucket.get(name, 0..1).await {
        Ok(_) => Ok(true),
        Err(BucketError::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

async fn has_size(bucket: &dyn Bucket, name: &str, bytes: u64) -> Result<bool, BucketError> {
    match bucket.get(name, bytes.saturating_sub(1)..bytes + 1).await {
        Ok(end) => Ok(end.len() == 1),
        Err(BucketError::NotFound) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns those `objects` that a listing does not show with their size. It lists only the range of their names.
async fn unlisted(bucket: &dyn Bucket, objects: &[ObjectInfo]) -> Result<BTreeMap<String, u64>, BucketError> {
    let mut unlisted: BTreeMap<String, u64> =
        objects.iter().map(|object| (object.name.clone(), object.bytes)).collect();

    // Without its last character, a name sorts before itself.
    let mut after = unlisted.keys().next().cloned().unwrap_or_default();
    let folder = after.rsplit_once('/').map_or("", |(folder, _)| folder).to_owned();
    after.pop();

    while unlisted.keys().next_back().is_some_and(|last| *last > after) {
        let page = bucket.list(&folder, &after, LIST_PAGE_SIZE).await?;
        if page.is_empty() {
            break;
        }

        for object in page {
            if unlisted.get(&object.name) == Some(&object.bytes) {
                unlisted.remove(&object.name);
            }
            after = object.name;
        }
    }
    Ok(unlisted)
}
