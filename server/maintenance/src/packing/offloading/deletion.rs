//! Deletes retired objects once their delay has passed and no backup in the bucket can name them.

use futures_util::future::join_all;
use kubemq_broker::limits::MAX_FORGOTTEN_OBJECTS;
use kubemq_broker::{ChannelId, Feature, ObjectId, PackOperation, RetiredObject, State};
use kubemq_replica::bucket::BucketHandle;
use kubemq_status::PackJob;
use kubemq_storage::bucket::{Bucket as _, BucketError};

use super::MAX_WAIT_FACTOR;
use crate::backups::{Inventory, list};
use crate::ownership::DELETE_DELAY;
use crate::packing::error::PackingError;
use crate::packing::writer::propose;
use crate::packing::{Packer, Topic};

/// How many objects are deleted at once, after one check of the ownership.
const CONCURRENT_DELETIONS: usize = 16;

impl Packer {
    pub(super) async fn publish_delete_delay(&self, bucket: &BucketHandle) {
        self.catalog.keep_published(DELETE_DELAY, &bucket.delete_delay()).await;
    }

    pub(super) async fn keep_deleting(&self, bucket: &BucketHandle) {
        loop {
            let interval = self.offload_interval();
            let interval = bucket.delete_delay().clamp(interval, interval * MAX_WAIT_FACTOR);

            self.wait_for_next_check(interval, &[PackJob::Deletion]).await;
            self.delete_once(bucket).await;
        }
    }

    /// Rewrites sparse objects, abandons old uploads, and deletes all objects that are due.
    pub async fn delete_once(&self, bucket: &BucketHandle) {
        let mut failed = Box::pin(self.rewrite_sparse_objects(bucket)).await;

        if let Err(error) = Box::pin(self.delete_due_objects(bucket)).await {
            let subject = Topic { id: ChannelId::default(), name: "unused objects".into() };
            self.report(PackJob::Deletion, &subject, &error);
            failed.push(subject.id);
        }
        self.node_status.packing().retain(PackJob::Deletion, |topic| failed.contains(&topic));
    }

    async fn delete_due_objects(&self, bucket: &BucketHandle) -> Result<(), PackingError> {
        let before = self.time_ago(self.offloading.options.upload_timeout);
        let oldest = self.shared_state.read(|state| state.packs().unused_objects().uploads().first().copied());
        if oldest.is_some_and(|upload| upload.time < before) {
            propose(&self.catalog, &self.proposer, PackOperation::AbandonUploads { before }, Vec::new()).await?;
        }

        loop {
            let due = self.due_for_deletion(bucket).await?;
            let mut deleted = 0;
            for ids in due.chunks(CONCURRENT_DELETIONS) {
                deleted += self.delete_objects(bucket, ids).await?;
            }
            if deleted == 0 || due.len() < MAX_FORGOTTEN_OBJECTS {
                return Ok(());
            }
        }
    }

    /// Returns the oldest objects that may be deleted.
    async fn due_for_deletion(&self, bucket: &BucketHandle) -> Result<Vec<ObjectId>, PackingError> {
        let owner = &self.owner;
        let Ok(delay) = owner.delete_delay() else { return Ok(Vec::new()) };
        let cutoff = self.time_ago(delay);
        let is_due = |object: &RetiredObject| object.time <= cutoff;
        let has_due = |state: &State| state.packs().unused_objects().retired().iter().any(is_due);

        // The previous owner's backup files may name objects that this cluster retired long ago.
        if owner.adopted_at() > cutoff || !self.shared_state.read(has_due) {
            return Ok(Vec::new());
        }

        let listed = list(bucket).await.map_err(PackingError::UnknownBackups)?;
        Ok(self.shared_state.read(|state| {
            let documents = state.documents();
            let horizon = Inventory::read(documents).ok().and_then(|inventory| inventory.horizon(&listed));
            let Some(horizon) = horizon else { return Vec::new() };

            let window = if documents.supports(Feature::BackupInventory) { usize::MAX } else { MAX_FORGOTTEN_OBJECTS };
            let retired = state.packs().unused_objects().retired().iter().take(window);
            let unneeded = retired.filter(|object| is_due(object) && horizon.releases(object));
            unneeded.map(|object| object.id).take(MAX_FORGOTTEN_OBJECTS).collect()
        }))
    }

    /// Returns how many were deleted.
    async fn delete_objects(&self, bucket: &BucketHandle, ids: &[ObjectId]) -> Result<usize, PackingError> {
        self.owner.confirm().await?;

        let deletions: Vec<_> = ids.iter().map(|id| delete_object(bucket, *id)).collect();
        let results = join_all(deletions).await;

        let deleted: Vec<ObjectId> = results.iter().flatten().flatten().copied().collect();
        let count = deleted.len();
        if !deleted.is_empty() {
            propose(&self.catalog, &self.proposer, PackOperation::ForgetObjects(deleted), Vec::new()).await?;
        }
        results.into_iter().find_map(Result::err).map_or(Ok(count), Err)
    }
}

/// Returns `None` if the bucket's retention policy still protects the object, which then stays retired.
async fn delete_object(bucket: &BucketHandle, id: ObjectId) -> Result<Option<ObjectId>, PackingError> {
    match bucket.delete(&id.name()).await {
        Ok(()) => Ok(Some(id)),
        Err(BucketError::Retained(_)) => Ok(None),
        Err(error) => Err(PackingError::object("delete", id, &error)),
    }
}
