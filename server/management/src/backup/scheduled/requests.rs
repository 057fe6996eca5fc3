//! What operators ask of the leader. A request is a document of its own, so it never conflicts with the leader's record.

use std::collections::BTreeSet;

use kubemq_broker::{Documents, Feature};
use kubemq_gateway::{Error, Session};
use kubemq_maintenance::backups::BackupId;
use kubemq_replica::bucket::NotOwner;
use kubemq_replica::catalog::CatalogError;

use super::ScheduledBackups;
use super::record::{Draft, Record};
use crate::audit::{self, AuditEvent};
use crate::backup::Manifest;

/// The document whose revision is the number of the latest request for a backup.
pub(super) const REQUEST: &str = "cluster/backup-request";
/// The document with the backups that operators have deleted.
pub(super) const DELETIONS: &str = "cluster/backup-deletions";

/// Why a request was rejected.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The caller is no admin.
    #[error(transparent)]
    Session(#[from] Error),
    /// It could not be committed.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The node has no bucket, or the cluster does not own it.
    #[error(transparent)]
    NotOwner(#[from] NotOwner),
    /// An older leader would ignore it.
    #[error("this needs protocol version {}, which is enabled once all nodes are upgraded", Feature::BackupInventory.level())]
    NotUpgraded,
    /// No leader would act on it.
    #[error("the leader has not reported a bucket; give every node the same bucket.url")]
    LeaderWithoutBucket,
    /// No request has this number.
    #[error("there is no such request for a backup")]
    UnknownRequest,
    /// The backup is not in the record, or is still being saved.
    #[error("the cluster keeps no backup {0}")]
    UnknownBackup(BackupId),
}

/// Returns the backups that operators have asked to delete.
pub(super) fn requested_deletions(documents: &Documents) -> Result<BTreeSet<BackupId>, CatalogError> {
    Ok(kubemq_formats::document::decode(documents, DELETIONS)?.unwrap_or_default())
}

impl ScheduledBackups {
    /// Asks the leader for a backup that holds everything acknowledged so far. Returns the number of the request.
    ///
    /// # Errors
    ///
    /// [`RequestError`] if the leader would not save one.
    pub async fn request(&self, session: &Session) -> Result<u64, RequestError> {
        self.admit(session).await?;

        let event = AuditEvent::new("backup.request", "cluster");
        audit::put_document(session, REQUEST, None, Some(&true), event).await?;
        Ok(Draft::read(&self.gateway).await?.documents.revision(REQUEST))
    }

    /// Returns the backup that has served a request, or why the attempt failed. `None` means that it has not ended.
    ///
    /// # Errors
    ///
    /// [`RequestError`] if there is no such request, or the leader would not serve it now.
    pub async fn result(
        &self,
        session: &Session,
        request: u64,
    ) -> Result<Option<Result<Manifest, String>>, RequestError> {
        session.require_admin()?;
        let draft = Draft::read(&self.gateway).await?;
        if request == 0 || request > draft.documents.revision(REQUEST) {
            return Err(RequestError::UnknownRequest);
        }

        match draft.record.served {
            Some(served) if served.request >= request => Ok(Some(served.result)),
            _ => self.require_active_leader(&draft.documents).map(|()| None),
        }
    }

    /// Decides that these backups are to be deleted. The leader then deletes them.
    ///
    /// # Errors
    ///
    /// [`RequestError`] if nothing was decided.
    pub async fn delete(&self, session: &Session, ids: &[BackupId]) -> Result<(), RequestError> {
        let documents = self.admit(session).await?;
        let inventory = Record::read(&documents).map_err(CatalogError::from)?.inventory;
        if let Some(id) = ids.iter().find(|id| !inventory.contains(**id) || inventory.running == Some(**id)) {
            return Err(RequestError::UnknownBackup(*id));
        }

        // The leader may not have read the previous request yet.
        let mut all = requested_deletions(&documents)?;
        all.retain(|id| inventory.contains(*id));
        all.extend(ids);

        let names: Vec<String> = ids.iter().map(BackupId::to_string).collect();
        let event = AuditEvent::new("backup.delete", "cluster").with("backups", names.join(", "));
        Ok(audit::put_document(session, DELETIONS, Some(documents.revision(DELETIONS)), Some(&all), event).await?)
    }

    /// Checks that the caller may make a request, and that the leader would act on it. Returns the current catalog.
    async fn admit(&self, session: &Session) -> Result<Documents, RequestError> {
        session.require_admin()?;
        self.gateway.bucket_owner().confirm().await?;

        let documents = Draft::read(&self.gateway).await?.documents;
        self.require_active_leader(&documents)?;
        Ok(documents)
    }

    fn require_active_leader(&self, documents: &Documents) -> Result<(), RequestError> {
        if !documents.supports(Feature::BackupInventory) {
            return Err(RequestError::NotUpgraded);
        }
        if self.gateway.catalog().is_on_hold() {
            return Err(NotOwner::OnHold.into());
        }

        let other_leader = self.gateway.status().raft().leader.filter(|leader| *leader != self.gateway.node_id());
        if other_leader.is_some_and(|leader| !self.gateway.bucket_owner().members_with_bucket().contains(&leader)) {
            return Err(RequestError::LeaderWithoutBucket);
        }
        Ok(())
    }
}
