//! Brings the record up to date with the bucket, the settings and operators' requests, and checks the kept backups.

use kubemq_maintenance::backups::{BackupId, list};

use super::deletion::delete_expired;
use super::gaps::{Gap, inspect};
use super::record::{Draft, Record, describe, nanos};
use super::requests::{DELETIONS, requested_deletions};
use super::runner::{KEEP, Runner};
use crate::backup::manifest::piece_name;
use crate::backup::offloaded::exists;
use crate::backup::{BackupError, missing_from_state};

impl Runner {
    /// Precedes every backup and every check. Afterwards no backup is running, and the record is committed.
    pub(super) async fn update(&self, draft: &mut Draft) -> Result<(), BackupError> {
        let owner = self.gateway.bucket_owner();
        owner.confirm().await?;

        let record = &mut draft.record;
        record.follow_bucket(&self.url, owner.adopted_at());
        record.abandon();

        // Until this node has owned the bucket, the claim may not have the latest start. An upgrade counts as a start too.
        let now = self.gateway.time().now().0;
        let started_at = if self.has_owned && record.is_surveyed { owner.started_at() } else { now };
        record.protect(started_at, self.schedule.keep);

        self.survey(record).await?;
        self.expire_and_delete(draft).await?;

        if let Some(manifest) = draft.record.uploaded.clone() {
            match self.finish(&mut draft.record, manifest).await {
                Ok(_) | Err(BackupError::Incomplete { .. }) => draft.commit(&self.gateway).await?,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Adds the listed backups that the record lacks, and reads the manifests that the listing lacks.
    async fn survey(&self, record: &mut Record) -> Result<(), BackupError> {
        let bucket = &*self.bucket;
        let listed = list(bucket).await?;
        let now = self.gateway.time().now().0;

        for id in &listed {
            if !record.inventory.contains(*id) && !record.expired.contains(id) {
                record.inventory.inherited.insert(*id, now);
            }
        }

        let mut expected = record.kept();
        expected.extend(record.inventory.inherited.keys().filter(|id| !record.expired.contains(*id)));
        for id in expected {
            if listed.binary_search(&id).is_err() && !exists(bucket, &id.manifest_name()).await? {
                self.record_missing_manifest(record, id).await?;
            }
        }

        record.is_surveyed = true;
        Ok(())
    }

    async fn record_missing_manifest(&self, record: &mut Record, id: BackupId) -> Result<(), BackupError> {
        let is_own = record.inventory.started.contains_key(&id);
        let is_wanted = is_own && record.is_in_use(self.schedule.interval);

        if is_own && !record.is_surveyed {
            record.expire(id);
        } else if !is_wanted && !exists(&*self.bucket, &piece_name(id, 0)).await? {
            // An operator has removed it from the bucket.
            record.forget(id);
        } else if is_own {
            report_gap(record, id, &Gap::Manifest);
        }
        Ok(())
    }

    /// Commits which backups have expired, and then deletes them. A failed deletion is only recorded, so a bucket that
    /// denies deletions still gets its backups.
    pub(super) async fn expire_and_delete(&self, draft: &mut Draft) -> Result<(), BackupError> {
        let record = &mut draft.record;
        let deletions = draft.documents.revision(DELETIONS);
        // A request that is unreadable stays pending.
        if record.deletions != deletions
            && let Ok(requested) = requested_deletions(&draft.documents)
        {
            record.deletions = deletions;
            for id in requested {
                if record.inventory.contains(id) && record.inventory.running != Some(id) {
                    record.expire(id);
                }
            }
        }

        if let Some(keep) = self.largest_keep().filter(|_| record.is_in_use(self.schedule.interval))
            && let Ok(delay) = self.gateway.bucket_owner().delete_delay()
        {
            record.apply_retention(keep, self.gateway.time().now().0.saturating_sub(nanos(delay)));
        }
        draft.commit(&self.gateway).await?;

        let deleted = delete_expired(&self.gateway, &*self.bucket, &mut draft.record).await;
        let error = deleted.err().map(|error| format!("old backups were not deleted: {}", describe(&error)));
        if let Some(error) = error.as_ref().filter(|_| draft.record.deletion_error.is_none()) {
            tracing::warn!(%error, "could not delete expired backups; will retry");
        }

        draft.record.deletion_error = error;
        Ok(draft.commit(&self.gateway).await?)
    }

    /// Returns the largest `backup.keep` of all members, or `None` while that of a member with a bucket is unknown.
    fn largest_keep(&self) -> Option<usize> {
        let mut settings = self.gateway.catalog().of_members::<usize>(KEEP);
        settings.insert(self.gateway.node_id(), self.schedule.keep);

        let is_known = self.gateway.bucket_owner().members_with_bucket().iter().all(|id| settings.contains_key(id));
        settings.into_values().max().filter(|_| is_known)
    }

    /// Checks the next kept backup, or all after objects were lost. A round goes from the newest to the oldest, and also
    /// checks the current state.
    pub(super) async fn check_next(&mut self, draft: &mut Draft) -> Result<(), BackupError> {
        self.update(draft).await?;

        let kept = draft.record.kept();
        let older = self.last_checked.and_then(|last| kept.iter().copied().find(|id| *id < last));
        self.last_checked = older.or(kept.first().copied());

        if older.is_none() || draft.record.missing_objects > 0 {
            self.check_state(&mut draft.record).await?;
        }

        let due = if draft.record.needs_full_check { kept } else { Vec::from_iter(self.last_checked) };
        for id in due {
            let inspected = inspect(&self.bucket, id, self.gateway.runtime()).await?;
            // A bucket that has lost its marker too is another problem, such as a missing mount.
            self.gateway.bucket_owner().confirm().await?;

            match inspected {
                Ok(manifest) => draft.record.record_whole(&manifest),
                Err(gap) => report_gap(&mut draft.record, id, &gap),
            }
        }

        draft.record.needs_full_check = false;
        Ok(draft.commit(&self.gateway).await?)
    }

    async fn check_state(&self, record: &mut Record) -> Result<(), BackupError> {
        let missing = missing_from_state(&self.gateway, &*self.bucket).await?;

        if let Some(first) = missing.first().filter(|_| record.missing_objects == 0) {
            tracing::error!(
                count = missing.len(),
                %first,
                "the bucket lacks objects of offloaded events; `kubemq bucket check` lists them"
            );
        }
        record.record_missing_objects(missing.len());
        Ok(())
    }
}

/// Records a gap in a kept backup. A new gap makes another backup due.
fn report_gap(record: &mut Record, id: BackupId, gap: &Gap) {
    if record.record_gap(id, gap.clone()) {
        tracing::warn!(backup = %id, %gap, "a kept backup is incomplete; check what deletes objects from the bucket");
        record.is_wanted = true;
    }
}
