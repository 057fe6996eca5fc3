//! Adopting the bucket, and comparing its objects with the state.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kubemq_broker::{Kind, OBJECT_FOLDER, ObjectId, PackObject, State};
use kubemq_gateway::{Error, Gateway, Session};
use kubemq_maintenance::backups::{BackupId, Inventory};
use kubemq_replica::Unavailable;
use kubemq_replica::bucket::{BucketHandle, NotOwner};
use kubemq_runtime::chain;
use kubemq_storage::bucket::{Bucket, BucketError, list_all};

use crate::audit::{self, AuditEvent};
use crate::backup::{self, BackupError};

/// The max number of objects that a check compares.
pub const MAX_CHECKED_OBJECTS: usize = 2_000_000;
/// A check starts no more deletions after this time, so that it can respond before its request times out.
const DELETION_TIME: Duration = Duration::from_secs(30);
/// This many objects are deleted at once, after one check of the ownership.
const DELETIONS_PER_ROUND: usize = 16;

/// Why an adoption or a check failed.
#[derive(Debug, thiserror::Error)]
pub enum BucketOperationError {
    /// The caller is no admin.
    #[error(transparent)]
    Session(#[from] Error),
    /// There is no leader.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The node has no bucket, or the cluster does not own it.
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    /// A request to the bucket failed.
    #[error(transparent)]
    Bucket(#[from] BucketError),
    /// A kept backup is unreadable, so it may need any object.
    #[error("could not find out which objects the kept backups need: {0}")]
    Backup(String),
}

impl From<BackupError> for BucketOperationError {
    fn from(error: BackupError) -> Self {
        Self::Backup(chain(&error).to_string())
    }
}

/// An object that holds stored events.
#[derive(Clone, Debug)]
pub struct NeededObject {
    /// Its id and size.
    pub object: PackObject,
    /// The channel of its events.
    pub channel: Arc<str>,
    /// Their sequences.
    pub sequences: Range<u64>,
}

/// The result of a check.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// The needed objects that are missing or have another size, with that size.
    pub faulty: Vec<(NeededObject, Option<u64>)>,
    /// The sizes of the remaining objects that neither the state nor a kept backup knows, by name.
    pub unknown: BTreeMap<String, u64>,
    /// What each incomplete backup lacks. Only the bucket's owner knows which backups there should be.
    pub incomplete_backups: BTreeMap<BackupId, String>,
    /// The number of objects that only a kept backup knows.
    pub kept_for_backups: usize,
    /// The number of unknown objects that were deleted.
    pub deleted: usize,
}

/// Makes this cluster the owner of its bucket. Returns how many objects of its offloaded events the bucket lacks.
///
/// # Errors
///
/// [`BucketOperationError`] if the caller is no admin, or the bucket or the leader is unavailable.
pub async fn adopt(session: &Session) -> Result<usize, BucketOperationError> {
    session.require_admin()?;
    let gateway = session.gateway();
    let bucket = gateway.bucket().ok_or(NotOwner::NoBucket)?;
    gateway.state().read(|_| ()).await?;

    // Even a failed attempt may have replaced the marker.
    let result = gateway.bucket_owner().adopt().await;
    audit::record(session, AuditEvent::new("bucket.adopt", bucket.url()).with("owned", result.is_ok())).await;
    result?;

    Ok(backup::missing_from_state(gateway, bucket).await?.len())
}

/// Compares the bucket's listing with the state, and optionally deletes the unknown objects.
///
/// # Errors
///
/// As [`adopt`], and if objects are to be deleted from a bucket that this cluster does not own.
pub async fn check(session: &Session, delete_unknown: bool) -> Result<Comparison, BucketOperationError> {
    session.require_admin()?;
    let gateway = session.gateway();
    let bucket = gateway.bucket().ok_or(NotOwner::NoBucket)?;
    let deadline = gateway.runtime().clock.now() + DELETION_TIME;
    if delete_unknown {
        gateway.bucket_owner().confirm().await?;
    }

    let mut comparison = compare(gateway, bucket).await?;
    if gateway.bucket_owner().ownership().is_ok() {
        let shared: Arc<dyn Bucket> = Arc::new(bucket.clone());
        comparison.incomplete_backups = Box::pin(backup::find_incomplete(gateway, &shared)).await?;
        comparison.unknown.extend(backup::find_stray_pieces(gateway, bucket, MAX_CHECKED_OBJECTS).await?);
    }

    let event = AuditEvent::new("bucket.check", bucket.url())
        .with("faulty", comparison.faulty.len())
        .with("unknown", comparison.unknown.len())
        .with("deleteUnknown", delete_unknown);
    audit::record(session, event).await;

    while delete_unknown && !comparison.unknown.is_empty() {
        delete_round(gateway, bucket, &mut comparison).await?;
        if gateway.runtime().clock.now() >= deadline {
            break;
        }
    }
    Ok(comparison)
}

/// Objects come and go during the listing, so the state is read before and after it.
async fn compare(gateway: &Gateway, bucket: &BucketHandle) -> Result<Comparison, BucketOperationError> {
    let before = gateway.state().read(KnownObjects::of).await?;
    let listing = list_all(bucket, OBJECT_FOLDER, MAX_CHECKED_OBJECTS).await?;
    let after = gateway.state().read(KnownObjects::of).await?;

    // An object with another form of name is not a broker's.
    let mut sizes: BTreeMap<ObjectId, u64> =
        listing.into_iter().filter_map(|object| Some((ObjectId::from_name(&object.name)?, object.bytes))).collect();
    let still_needed: BTreeSet<ObjectId> = after.needed.iter().map(|needed| needed.object.id).collect();

    let mut faulty = Vec::new();
    for needed in before.needed {
        let size = sizes.remove(&needed.object.id);
        if size != Some(needed.object.bytes()) && still_needed.contains(&needed.object.id) {
            faulty.push((needed, size));
        }
    }
    for id in before.unused.iter().chain(&after.unused).chain(&still_needed) {
        sizes.remove(id);
    }

    let not_in_state = sizes.len();
    if not_in_state > 0 {
        let inventory = gateway.state().read(|state| Inventory::read(state.documents())).await?;
        let inventory = inventory.map_err(|error| BucketOperationError::Backup(error.to_string()))?;

        let named = backup::named_objects(Arc::new(bucket.clone()), inventory.ids().collect(), gateway.runtime());
        let named = Box::pin(named).await?;
        sizes.retain(|id, _| !named.contains(&id.name()));
    }

    let kept_for_backups = not_in_state - sizes.len();
    let unknown = sizes.into_iter().map(|(id, bytes)| (id.name(), bytes)).collect();
    Ok(Comparison { faulty, unknown, kept_for_backups, ..Comparison::default() })
}

async fn delete_round(
    gateway: &Gateway,
    bucket: &BucketHandle,
    comparison: &mut Comparison,
) -> Result<(), BucketOperationError> {
    gateway.bucket_owner().confirm().await?;

    let names: Vec<String> = comparison.unknown.keys().take(DELETIONS_PER_ROUND).cloned().collect();
    let deletions: Vec<_> = names.iter().map(|name| bucket.delete(name)).collect();
    for result in join_all(deletions).await {
        result?;
        comparison.unknown.pop_first();
        comparison.deleted += 1;
    }
    Ok(())
}

/// The objects that the state knows.
struct KnownObjects {
    needed: Vec<NeededObject>,
    unused: Vec<ObjectId>,
}

impl KnownObjects {
    fn of(state: &State) -> Self {
        let mut needed = Vec::new();
        for channel in state.channels(Kind::EventsStore) {
            for pack in channel.packs().list() {
                if let Some(object) = pack.object {
                    let sequences = pack.summary.first..pack.summary.end;
                    needed.push(NeededObject { object, channel: Arc::clone(channel.name()), sequences });
                }
            }
        }
        debug_assert_eq!(needed.len(), state.packs().objects().count());

        Self { needed, unused: state.packs().unused_objects().ids().collect() }
    }
}
