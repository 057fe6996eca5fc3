//! The replicated record of the backups, from which any leader continues. Its times are cluster times.
//!
//! A leader of version 0.7.0 drops the fields that it does not know.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kubemq_broker::{BACKUPS, Documents, OperationError};
use kubemq_formats::document::UnreadableDocument;
use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::{BackupId, Inventory};
use kubemq_replica::catalog::CatalogError;
use kubemq_runtime::{Backoff, chain};
use serde::{Deserialize, Serialize};

use super::BackupState;
use super::gaps::Gap;
use crate::backup::{BackupError, Manifest};

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5 * 60));
/// The bounds of the time for which a backup may be overdue before it counts as late.
const MIN_GRACE: Duration = Duration::from_secs(60);
const MAX_GRACE: Duration = Duration::from_secs(3600);
const MAX_REASON_CHARS: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) inventory: Inventory,
    /// Whether the inventory has been compared with the bucket. Version 0.7.0 left deleted and failed backups in it.
    pub(super) is_surveyed: bool,
    /// The backups that are to be deleted. One that is not in the inventory has no manifest, but may have pieces.
    pub(super) expired: BTreeSet<BackupId>,
    /// Those of them that the store's retention policy protected at the last attempt.
    pub(super) retained: BTreeSet<BackupId>,
    /// What each incomplete backup lacks.
    pub(super) gaps: BTreeMap<BackupId, Gap>,
    /// For a backup from before a start of the whole cluster, the time of that start.
    pub(super) protected: BTreeMap<BackupId, u64>,
    /// How many objects of the current state the bucket lacks.
    pub(super) missing_objects: u64,
    /// Whether that number has risen since all kept backups were checked.
    pub(super) needs_full_check: bool,

    /// The bucket's URL, the latest adoption, the latest start and `backup.keep`, as far as the record reflects them.
    pub(super) url: String,
    pub(super) adopted_at: u64,
    pub(super) started_at: u64,
    pub(super) keep: usize,
    /// The latest request for a backup that has ended, and the revision of the latest request for deletions.
    pub(super) served: Option<Served>,
    pub(super) deletions: u64,

    /// The manifest of the running backup, once all its pieces are in the bucket.
    pub(super) uploaded: Option<Manifest>,
    /// The newest whole backup.
    pub(super) last: Option<Manifest>,
    /// Whether a backup is needed before the interval has passed.
    pub(super) is_wanted: bool,
    last_started: u64,
    last_took: u64,
    /// When the last attempt ended, and how long it took.
    ended: u64,
    took: u64,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
    /// Whether the bucket did not store one of its objects.
    pub(super) has_failed_write: bool,
    failures_in_a_row: u32,
    /// Why expired backups remain.
    pub(super) deletion_error: Option<String>,
}

/// The result of the attempt that followed an operator's request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    pub(super) request: u64,
    pub(super) result: Result<Manifest, String>,
}

impl Record {
    pub(super) fn read(documents: &Documents) -> Result<Self, UnreadableDocument> {
        Ok(kubemq_formats::document::decode(documents, BACKUPS)?.unwrap_or_default())
    }

    pub(super) fn state_of(&self, id: BackupId) -> BackupState {
        if self.retained.contains(&id) {
            BackupState::Retained
        } else if self.expired.contains(&id) {
            BackupState::Expired
        } else if self.inventory.inherited.contains_key(&id) {
            BackupState::Inherited
        } else if self.inventory.running == Some(id) {
            BackupState::Running
        } else {
            self.gaps.get(&id).map_or(BackupState::Whole, |gap| BackupState::Incomplete(gap.to_string()))
        }
    }

    pub(super) fn is_in_use(&self, interval: Option<Duration>) -> bool {
        interval.is_some() || self.served.is_some()
    }

    /// Starts a backup that follows all others.
    pub(super) fn begin(&mut self, random: u32, now: u64) -> BackupId {
        debug_assert_eq!(self.inventory.running, None);
        let newest = self.inventory.ids().chain(self.expired.iter().copied()).map(|id| id.number).max();
        let id = BackupId { number: newest.unwrap_or(0).saturating_add(1), random };

        self.inventory.started.insert(id, now);
        self.inventory.running = Some(id);
        id
    }

    /// Records that the running backup's manifest is in the bucket.
    pub(super) fn complete(&mut self, id: BackupId) {
        self.last_started = self.inventory.started.get(&id).copied().unwrap_or(0);
        self.is_wanted = false;
        self.end_upload();
    }

    /// Makes the running backup a kept one.
    pub(super) fn end_upload(&mut self) {
        self.inventory.running = None;
        self.uploaded = None;
    }

    /// Expires the running backup, unless its manifest is committed. Such a manifest may still appear in the bucket.
    ///
    /// Only the bucket's owner may do this: in the state that a backup holds, that very backup is running.
    pub(super) fn abandon(&mut self) {
        if self.uploaded.is_none()
            && let Some(id) = self.inventory.running.take()
        {
            self.forget(id);
            self.expired.insert(id);
        }
    }

    /// Records that everything that a backup names exists.
    pub(super) fn record_whole(&mut self, manifest: &Manifest) {
        self.gaps.remove(&manifest.id);
        if self.last.as_ref().is_none_or(|last| last.id < manifest.id) {
            self.last = Some(manifest.clone());
        }
    }

    /// Records what a backup lacks. Returns whether it had counted as whole.
    pub(super) fn record_gap(&mut self, id: BackupId, gap: Gap) -> bool {
        self.last.take_if(|last| last.id == id);
        self.gaps.insert(id, gap).is_none()
    }

    /// Records how many objects of the current state are missing. Any kept backup may name a newly missing one.
    pub(super) fn record_missing_objects(&mut self, count: usize) {
        if count as u64 > self.missing_objects {
            self.last = None;
            self.needs_full_check = true;
        }
        self.missing_objects = count as u64;
    }

    /// Makes a backup due now, whatever the earlier attempts were.
    pub(super) fn start_over(&mut self) {
        self.last = None;
        self.is_wanted = true;
        self.last_started = 0;
        self.ended = 0;
        self.took = 0;
        self.error = None;
        self.failures_in_a_row = 0;
    }

    pub(super) fn end_attempt(&mut self, started: u64, now: u64, error: Option<&BackupError>) {
        self.ended = now;
        self.took = now.saturating_sub(started);
        if error.is_none() {
            self.last_took = self.took;
        }

        self.failures_in_a_row = if error.is_some() { self.failures_in_a_row.saturating_add(1) } else { 0 };
        self.has_failed_write = matches!(error, Some(BackupError::Write { .. }));
        self.error = error.map(describe);
    }

    pub(super) fn is_running(&self) -> bool {
        let started = self.inventory.running.and_then(|id| self.inventory.started.get(&id));

        started.is_some_and(|started| *started >= self.ended)
    }

    /// Returns when the next attempt is due. A backup pauses packing and reclamation, so they get as much time after it.
    pub(super) fn next_attempt(&self, interval: Option<Duration>) -> Option<u64> {
        let scheduled = if self.is_wanted || !self.has_saved() { 0 } else { self.last_started + nanos(interval?) };
        let backoff = if self.error.is_some() {
            RETRY_BACKOFF.delay_after(self.failures_in_a_row).min(interval.unwrap_or(Duration::MAX))
        } else {
            Duration::ZERO
        };

        self.is_in_use(interval).then(|| scheduled.max(self.ended + self.took.max(nanos(backoff))))
    }

    /// Returns whether a backup should be complete by now. The first one has been due for the node's `uptime`.
    pub(super) fn is_late(&self, interval: Duration, now: u64, uptime: Duration) -> bool {
        let due_for = if self.has_saved() {
            Duration::from_nanos(now.saturating_sub(self.last_started)).saturating_sub(interval)
        } else {
            uptime
        };

        due_for > interval.clamp(MIN_GRACE, MAX_GRACE) + Duration::from_nanos(self.last_took).min(interval)
    }

    fn has_saved(&self) -> bool {
        self.last_started > 0 || self.last.is_some()
    }
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Returns an error's text, short enough for the record.
pub(super) fn describe(error: &BackupError) -> String {
    chain(error).to_string().chars().take(MAX_REASON_CHARS).collect()
}

/// A copy of the record that can be stored only while no other leader has changed it.
pub(super) struct Draft {
    pub(super) record: Record,
    /// The catalog as of the latest read or commit.
    pub(super) documents: Documents,
}

impl Draft {
    pub(super) async fn read(gateway: &Gateway) -> Result<Self, CatalogError> {
        let documents = gateway.state().read(|state| state.documents().clone()).await?;

        Ok(Self { record: Record::read(&documents)?, documents })
    }

    /// Stores the record if it has changed.
    pub(super) async fn commit(&mut self, gateway: &Gateway) -> Result<(), CatalogError> {
        if self.record == Record::read(&self.documents)? {
            return Ok(());
        }
        gateway.catalog().put(BACKUPS, Some(self.documents.revision(BACKUPS)), Some(&self.record)).await?;

        let stored = Self::read(gateway).await?;
        if stored.record != self.record {
            return Err(OperationError::Conflict.into());
        }
        self.documents = stored.documents;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::limits::MAX_BACKUP_RECORD_BYTES;
    use kubemq_maintenance::backups::MAX_LISTED_BACKUPS;

    use super::*;
    use crate::backup::Header;

    const MINUTE: u64 = 60_000_000_000;
    const HOURLY: Duration = Duration::from_secs(3600);

    fn after_backup(started: u64, ended: u64) -> Record {
        let mut record = Record::default();
        let id = record.begin(0, started);

        record.complete(id);
        record.record_whole(&Manifest { id, header: Header::default(), bytes: 1, pieces: 1, piece_bytes: 1 });
        record.end_attempt(started, ended, None);
        record
    }

    #[test]
    fn the_next_backup_waits_for_the_interval_and_as_long_as_the_last_took() {
        assert_eq!(Record::default().next_attempt(None), None);
        assert_eq!(Record::default().next_attempt(Some(HOURLY)), Some(0));
        assert_eq!(after_backup(10 * MINUTE, 11 * MINUTE).next_attempt(Some(HOURLY)), Some(70 * MINUTE));
        assert_eq!(after_backup(10 * MINUTE, 50 * MINUTE).next_attempt(Some(HOURLY)), Some(90 * MINUTE));
    }

    #[test]
    fn failed_attempts_back_off_and_do_not_hide_that_a_backup_is_late() {
        let mut record = after_backup(0, MINUTE);
        for _ in 0..20 {
            record.end_attempt(119 * MINUTE, 119 * MINUTE, Some(&BackupError::Canceled));
        }

        assert_eq!(record.next_attempt(Some(HOURLY)), Some(124 * MINUTE));
        assert!(!record.is_late(HOURLY, 121 * MINUTE, HOURLY * 9));
        assert!(record.is_late(HOURLY, 122 * MINUTE, Duration::ZERO));
        assert!(!Record::default().is_late(HOURLY, 999 * MINUTE, HOURLY));
        assert!(Record::default().is_late(HOURLY, 0, HOURLY * 2));
    }

    #[test]
    fn the_record_fits_into_its_document_although_no_backup_is_deleted() {
        let gap = Gap::Objects { count: 1_000_000, first: kubemq_broker::ObjectId::default().name() };
        let mut record = after_backup(0, 0);
        for number in 0..MAX_LISTED_BACKUPS as u32 {
            let id = BackupId { number, random: 0 };
            record.inventory.started.insert(id, u64::MAX);
            record.protected.insert(id, u64::MAX);
            record.record_gap(id, gap.clone());
        }
        record.end_attempt(0, 0, Some(&BackupError::CorruptObject("\0".repeat(100_000))));

        assert!(serde_json::to_vec(&record).unwrap().len() < MAX_BACKUP_RECORD_BYTES);
    }
}
