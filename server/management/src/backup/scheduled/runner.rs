//! The leader's task that saves a backup whenever one is due.

use std::sync::Arc;
use std::time::Duration;

use kubemq_node::backups::{BackupId, list};
use kubemq_node::catalog::{CatalogError, HOLD};
use kubemq_node::session::Gateway;
use kubemq_node::types::bucket::NotOwner;
use kubemq_runtime::chain;
use kubemq_storage::bucket::{Bucket, BucketError};

use super::BackupSchedule;
use super::expiry::{delete_pieces, expire};
use super::record::Draft;
use super::upload::upload;
use crate::backup::BackupError;
use crate::backup::manifest::{Manifest, piece_name};

/// How often the leader checks whether it may save a backup that is due.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Cluster time also passes while the host is suspended, so a long wait is made in steps.
const MAX_SLEEP: Duration = Duration::from_secs(60);

/// Runs until the node stops.
pub(crate) async fn run_backups(gateway: Gateway, bucket: Arc<dyn Bucket>, schedule: BackupSchedule) {
    let catalog = gateway.catalog();
    let runner = Runner { gateway: gateway.clone(), bucket, schedule };

    loop {
        catalog.wait_until_active_leader().await;
        let losses = gateway.leadership().losses();

        tokio::select! {
            biased;
            () = gateway.leadership().lost_since(losses) => {}
            () = catalog.wait_for(|documents| documents.get(HOLD).is_some()) => {}
            () = Box::pin(runner.lead()) => {}
        }
        gateway.runtime().clock.sleep(POLL_INTERVAL).await;
    }
}

struct Runner {
    gateway: Gateway,
    bucket: Arc<dyn Bucket>,
    schedule: BackupSchedule,
}

impl Runner {
    async fn lead(&self) {
        while self.gateway.leadership().is_leader() {
            let wait = self.step().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "could not update the record of the backups; will retry");
                POLL_INTERVAL
            });
            self.gateway.runtime().clock.sleep(wait.min(MAX_SLEEP)).await;
        }
    }

    /// Saves a backup if one is due. Returns how long to wait before the next step.
    async fn step(&self) -> Result<Duration, CatalogError> {
        let mut draft = Draft::read(&self.gateway).await?;
        let Some(interval) = self.schedule.interval else {
            // An interrupted backup must not hold back the deletion of objects for ever.
            if draft.record.times.running.take().is_some() {
                draft.record.uploaded = None;
                draft.commit(&self.gateway).await?;
            }
            return Ok(MAX_SLEEP);
        };

        let started = self.gateway.time().now().0;
        let due = draft.record.next_attempt(interval);
        if started < due {
            return Ok(Duration::from_nanos(due - started));
        }

        // Neither a first start nor a rolling upgrade is a failure. If it lasts, the backup is reported as late.
        if matches!(self.gateway.bucket_owner().ownership(), Err(NotOwner::Unconfirmed | NotOwner::NotUpgraded)) {
            return Ok(POLL_INTERVAL);
        }

        let error = self.attempt(&mut draft).await.err().map(|error| chain(&error).to_string());
        if let Some(error) = &error {
            tracing::warn!(%error, "a scheduled backup failed; will retry");
        }

        draft.record.end_attempt(started, self.gateway.time().now().0, error.as_deref());
        match draft.commit(&self.gateway).await {
            Ok(()) => Ok(Duration::ZERO),
            // The backoff could not be stored, for example because the catalog is full.
            Err(_) => Ok(interval),
        }
    }

    async fn attempt(&self, draft: &mut Draft) -> Result<(), BackupError> {
        let gateway = &self.gateway;
        let bucket = &*self.bucket;
        gateway.bucket_owner().confirm().await?;
        self.complete_interrupted(draft).await?;

        let mut complete = list(bucket).await?;
        let id = draft.record.begin(&complete, gateway.runtime().random.u64() as u32, gateway.time().now().0);
        draft.commit(gateway).await?;

        // A bucket that denies deletions still gets its backup. The expiry below reports the error.
        delete_pieces(bucket, &complete, id).await.ok();

        let manifest = upload(gateway, &self.bucket, id, self.schedule.piece_bytes).await?;
        gateway.bucket_owner().confirm().await?;
        draft.record.uploaded = Some(manifest.clone());
        draft.commit(gateway).await?;

        manifest.write(bucket).await?;
        tracing::info!(backup = %id, bytes = manifest.bytes, "saved a backup into the bucket");
        draft.record.complete(manifest);

        complete.push(id);
        self.expire(&complete).await.map_err(|error| BackupError::Expiry(Box::new(error)))
    }

    async fn expire(&self, complete: &[BackupId]) -> Result<(), BackupError> {
        self.gateway.bucket_owner().confirm().await?;

        expire(&*self.bucket, complete, self.schedule.keep).await
    }

    /// Writes the manifest that an earlier attempt has committed.
    async fn complete_interrupted(&self, draft: &mut Draft) -> Result<(), BackupError> {
        let Some(manifest) = draft.record.uploaded.clone() else { return Ok(()) };
        let bucket = &*self.bucket;

        match bucket.get(&piece_name(manifest.id, 0), 0..1).await {
            Ok(_) => {}
            // This state is from an old copy of the data, and the backup has expired since.
            Err(BucketError::NotFound) => return Ok(()),
            Err(error) => return Err(error.into()),
        }

        if !Manifest::read(bucket, manifest.id).await.is_ok_and(|stored| stored == manifest) {
            manifest.write(bucket).await?;
        }
        draft.record.complete(manifest);
        Ok(())
    }
}
