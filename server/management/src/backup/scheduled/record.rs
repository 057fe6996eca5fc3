//! The replicated record of the scheduled backups, from which any leader continues. Its times are cluster times.

use std::time::Duration;

use kubemq_broker::OperationError;
use kubemq_node::backups::{BACKUPS, BackupId, BackupTimes};
use kubemq_node::catalog::{self, CatalogError};
use kubemq_node::session::Gateway;
use kubemq_runtime::Backoff;
use serde::{Deserialize, Serialize};

use super::MAX_KEPT_BACKUPS;
use crate::backup::Manifest;

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(5 * 60));
/// The bounds of the time for which a backup may be overdue before it counts as late.
const MIN_GRACE: Duration = Duration::from_secs(60);
const MAX_GRACE: Duration = Duration::from_secs(3600);
const MAX_REASON_CHARS: usize = 1_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) times: BackupTimes,
    /// The manifest of the running backup, once all its pieces are in the bucket.
    pub(super) uploaded: Option<Manifest>,
    /// The newest complete backup.
    pub(super) last: Option<Manifest>,
    last_started: u64,
    last_took: u64,
    /// When the last attempt ended, and how long it took.
    ended: u64,
    took: u64,
    /// Why the last attempt failed.
    pub(super) error: Option<String>,
    failures_in_a_row: u32,
}

impl Record {
    /// Starts a backup that follows all `kept` ones, and forgets those that are gone.
    pub(super) fn begin(&mut self, kept: &[BackupId], random: u32, now: u64) -> BackupId {
        let newest = kept.iter().chain(self.times.started.keys()).map(|id| id.number).max();
        let id = BackupId { number: newest.unwrap_or(0).saturating_add(1), random };

        // More than these exist only while deletions fail.
        let recent = &kept[kept.len().saturating_sub(MAX_KEPT_BACKUPS)..];
        self.times.started.retain(|id, _| recent.contains(id));
        self.times.started.insert(id, now);
        self.times.running = Some(id);
        self.uploaded = None;
        id
    }

    /// Records that a backup's manifest is in the bucket.
    pub(super) fn complete(&mut self, manifest: Manifest) {
        self.last_started = self.times.started.get(&manifest.id).copied().unwrap_or(0);
        self.last = Some(manifest);
        self.uploaded = None;
    }

    pub(super) fn end_attempt(&mut self, started: u64, now: u64, error: Option<&str>) {
        // A manifest whose write has failed may still appear.
        if self.uploaded.is_none() {
            self.times.running = None;
        }

        self.ended = now;
        self.took = now.saturating_sub(started);
        if error.is_none() {
            self.last_took = self.took;
        }

        self.failures_in_a_row = if error.is_some() { self.failures_in_a_row.saturating_add(1) } else { 0 };
        self.error = error.map(|reason| reason.chars().take(MAX_REASON_CHARS).collect());
    }

    pub(super) fn is_running(&self) -> bool {
        self.times.running.and_then(|id| self.times.started.get(&id)).is_some_and(|started| *started >= self.ended)
    }

    /// Returns when the next attempt is due. A backup pauses packing and reclamation, so they get as much time after it.
    pub(super) fn next_attempt(&self, interval: Duration) -> u64 {
        let scheduled = if self.last.is_some() { self.last_started + nanos(interval) } else { 0 };
        let backoff = if self.error.is_some() {
            RETRY_BACKOFF.delay_after(self.failures_in_a_row).min(interval)
        } else {
            Duration::ZERO
        };

        scheduled.max(self.ended + self.took.max(nanos(backoff)))
    }

    /// Returns whether a backup should be complete by now. The first one has been due for the node's `uptime`.
    pub(super) fn is_late(&self, interval: Duration, now: u64, uptime: Duration) -> bool {
        let due_for = match self.last {
            Some(_) => Duration::from_nanos(now.saturating_sub(self.last_started)).saturating_sub(interval),
            None => uptime,
        };

        due_for > interval.clamp(MIN_GRACE, MAX_GRACE) + Duration::from_nanos(self.last_took).min(interval)
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A copy of the record that can be stored only while no other leader has changed it.
pub(super) struct Draft {
    pub(super) record: Record,
    revision: u64,
}

impl Draft {
    pub(super) async fn read(gateway: &Gateway) -> Result<Self, CatalogError> {
        let documents = gateway.state().read(|state| state.documents().clone()).await?;
        let record = catalog::decode(&documents, BACKUPS).unwrap_or_default();

        Ok(Self { record, revision: documents.revision(BACKUPS) })
    }

    pub(super) async fn commit(&mut self, gateway: &Gateway) -> Result<(), CatalogError> {
        gateway.catalog().put(BACKUPS, Some(self.revision), Some(&self.record)).await?;

        let stored = Self::read(gateway).await?;
        if stored.record != self.record {
            return Err(OperationError::Conflict.into());
        }
        self.revision = stored.revision;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use kubemq_broker::limits::MAX_DOCUMENT_BYTES;

    use super::*;
    use crate::backup::Header;

    const MINUTE: u64 = 60_000_000_000;
    const HOURLY: Duration = Duration::from_secs(3600);

    fn after_backup(started: u64, ended: u64) -> Record {
        let mut record = Record::default();
        let id = record.begin(&[], 0, started);

        record.complete(Manifest { id, header: Header::default(), bytes: 1, pieces: 1 });
        record.end_attempt(started, ended, None);
        record
    }

    #[test]
    fn the_next_backup_waits_for_the_interval_and_as_long_as_the_last_took() {
        assert_eq!(Record::default().next_attempt(HOURLY), 0);
        assert_eq!(after_backup(10 * MINUTE, 11 * MINUTE).next_attempt(HOURLY), 70 * MINUTE);
        assert_eq!(after_backup(10 * MINUTE, 50 * MINUTE).next_attempt(HOURLY), 90 * MINUTE);
    }

    #[test]
    fn failed_attempts_back_off_and_do_not_hide_that_a_backup_is_late() {
        let mut record = after_backup(0, MINUTE);
        for _ in 0..20 {
            record.end_attempt(119 * MINUTE, 119 * MINUTE, Some("denied"));
        }

        assert_eq!(record.next_attempt(HOURLY), 124 * MINUTE);
        assert!(!record.is_late(HOURLY, 121 * MINUTE, HOURLY * 9));
        assert!(record.is_late(HOURLY, 122 * MINUTE, Duration::ZERO));
        assert!(!Record::default().is_late(HOURLY, 999 * MINUTE, HOURLY));
        assert!(Record::default().is_late(HOURLY, 0, HOURLY * 2));
    }

    #[test]
    fn the_record_fits_into_a_document_although_no_backup_is_deleted() {
        let kept: Vec<BackupId> = (1..3_000).map(|number| BackupId { number, random: 0 }).collect();
        let mut record = after_backup(0, 0);
        record.times.started.extend(kept.iter().map(|id| (*id, u64::MAX)));

        assert_eq!(record.begin(&kept, 0, 0).number, 3_000);
        record.end_attempt(0, 0, Some(&"\0".repeat(100_000)));

        assert!(serde_json::to_vec(&record).unwrap().len() < MAX_DOCUMENT_BYTES);
    }
}
