//! Backups in the bucket, which the leader saves, checks and deletes.
//!
//! Three rules decide what is deleted, and the replicated [record](record::Record) applies them:
//!
//! 1. A backup is deleted only after the record has marked it as expired. A listing never removes one from the record.
//! 2. Only an operator expires the backups of another cluster, or those from before an adoption. Those from before a
//!    start of the whole cluster stay for `bucket.deleteDelay`, because that start may be a clone's.
//! 3. Only a whole backup counts toward `backup.keep`. The largest setting of all members applies.
//!
//! | Step of a backup | If the leader fails after it, the next one |
//! |---|---|
//! | Commit the backup's id and time, which holds back the deletion of offloaded objects | Starts another backup |
//! | Upload the pieces, and read them back | Deletes them |
//! | Commit the manifest | Continues with the next step |
//! | Check what the backup names, and write the manifest | Repeats that |
//! | Commit which backups have expired, and delete them | Deletes what is left of those |
//!
//! Each commit fails if another leader has changed the record. So a deposed leader cannot write a manifest for pieces
//! that its successor deletes.

mod deletion;
mod gaps;
mod record;
mod requests;
mod retention;
mod review;
mod runner;
mod shortage;
mod upkeep;
mod upload;

use std::collections::BTreeMap;
use std::time::Duration;

use kubemq_broker::{BACKUPS, Documents};
use kubemq_formats::document::{UnreadableDocument, check};
use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::BackupId;
use kubemq_replica::bucket::NotOwner;
use kubemq_runtime::Instant;

use self::record::Record;
pub use self::requests::RequestError;
pub(crate) use self::review::{find_incomplete, find_stray_pieces};
pub(crate) use self::runner::run_backups;
use super::manifest::{Manifest, PIECE_BYTES};

/// The max value of `backup.keep`.
pub const MAX_KEPT_BACKUPS: usize = 1_000;
/// The leader checks one kept backup at this interval, or at `backup.interval` if that is shorter.
pub const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// The settings of scheduled backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    /// The time from the start of one backup to the start of the next. `None` means off.
    pub interval: Option<Duration>,
    /// How many backups stay in the bucket; at least 1.
    pub keep: usize,
    /// The size of a piece, up to [`PIECE_BYTES`].
    pub piece_bytes: usize,
}

impl Default for BackupSchedule {
    fn default() -> Self {
        Self { interval: None, keep: 24, piece_bytes: PIECE_BYTES }
    }
}

/// What the cluster knows about one backup in its bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupState {
    /// It is being saved.
    Running,
    /// Everything that it names existed at its latest check.
    Whole,
    /// It lacks this.
    Incomplete(String),
    /// It is from another cluster or from before an adoption, and stays until an operator deletes it.
    Inherited,
    /// It is about to be deleted.
    Expired,
    /// It is deleted once the store's retention policy allows that.
    Retained,
}

/// The state of the backups in the bucket, which every node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStatus {
    /// This node's `backup.interval`.
    pub interval: Option<Duration>,
    /// This node's `backup.keep`.
    pub keep: usize,
    /// Whether backups are scheduled, or one has been requested.
    pub is_in_use: bool,
    /// The newest whole backup.
    pub last: Option<Manifest>,
    /// Whether a backup is being saved.
    pub is_running: bool,
    /// Whether a newer backup should be complete by now.
    pub is_late: bool,
    /// Why the last attempt failed, or why expired backups remain.
    pub error: Option<String>,
    /// Only the latter.
    pub deletion_error: Option<String>,
    /// All backups.
    pub backups: BTreeMap<BackupId, BackupState>,
    /// How many objects of the cluster's offloaded events the bucket lacked at the latest check.
    pub missing_objects: u64,
}

impl BackupStatus {
    /// Returns the incomplete backups with what they lack, the oldest first.
    pub fn gaps(&self) -> impl Iterator<Item = (BackupId, &str)> {
        self.backups.iter().filter_map(|(id, state)| match state {
            BackupState::Incomplete(gap) => Some((*id, gap.as_str())),
            _ => None,
        })
    }
}

/// Reports on the backups in the bucket, and takes operators' requests to the leader.
#[derive(Clone)]
pub struct ScheduledBackups {
    gateway: Gateway,
    schedule: BackupSchedule,
    node_started: Instant,
}

impl ScheduledBackups {
    pub(crate) fn new(gateway: &Gateway, schedule: BackupSchedule) -> Self {
        Self { gateway: gateway.clone(), schedule, node_started: gateway.runtime().clock.now() }
    }

    /// Returns their state, or `None` if this node has no bucket.
    #[must_use]
    pub fn status(&self) -> Option<BackupStatus> {
        self.gateway.bucket()?;
        let catalog = self.gateway.catalog();
        let (record, unreadable) = match Record::read(&catalog.documents()) {
            Ok(record) => (record, None),
            Err(error) => (Record::default(), Some(error.to_string())),
        };
        let interval = self.schedule.interval;
        let is_in_use = record.is_in_use(interval) || unreadable.is_some();

        let now = self.gateway.time().now().0;
        let uptime = self.gateway.runtime().clock.now().since(self.node_started);
        // Such a bucket is probably not the one that the record describes.
        let lacks_marker = self.gateway.bucket_owner().ownership() == Err(NotOwner::MarkerMissing);

        Some(BackupStatus {
            interval,
            keep: self.schedule.keep,
            is_in_use,
            is_running: record.is_running() && !catalog.is_on_hold(),
            is_late: interval.is_some_and(|interval| record.is_late(interval, now, uptime)),
            backups: record.inventory.ids().map(|id| (id, record.state_of(id))).collect(),
            missing_objects: record.missing_objects,
            last: record.last.filter(|_| !lacks_marker),
            error: unreadable.or(record.error).filter(|_| is_in_use).or_else(|| record.deletion_error.clone()),
            deletion_error: record.deletion_error,
        })
    }
}

/// Checks a document, if it is one of the backups'.
pub(crate) fn check_document(documents: &Documents, name: &str) -> Result<(), UnreadableDocument> {
    match name {
        BACKUPS => check::<Record>(documents, name),
        requests::DELETIONS => check::<Vec<BackupId>>(documents, name),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
