//! Scheduled backups, which the leader saves into the bucket.
//!
//! | Step | If the leader fails after it, the next one |
//! |---|---|
//! | Commit the backup's id and time, which holds back the deletion of offloaded objects | Starts another backup |
//! | Upload the pieces, and read them back | Deletes them |
//! | Commit the manifest | Writes it |
//! | Write the manifest, and delete the oldest backups | Deletes what is left of those |
//!
//! Each commit fails if another leader has begun a backup. So a deposed leader cannot write a manifest for pieces that
//! its successor deletes.

mod expiry;
mod record;
mod runner;
mod shortage;
mod upload;

use std::time::Duration;

use kubemq_node::backups::BACKUPS;
use kubemq_node::catalog;
use kubemq_node::session::Gateway;
use kubemq_runtime::Instant;

use self::record::Record;
pub(crate) use self::runner::run_backups;
use super::manifest::{Manifest, PIECE_BYTES};

/// The max value of `backup.keep`.
pub const MAX_KEPT_BACKUPS: usize = 1_000;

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

/// The state of the scheduled backups, which every node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStatus {
    /// This node's `backup.interval`.
    pub interval: Duration,
    /// This node's `backup.keep`.
    pub keep: usize,
    /// The newest complete backup.
    pub last: Option<Manifest>,
    /// Whether a backup is being saved.
    pub is_running: bool,
    /// Whether a newer backup should be complete by now.
    pub is_late: bool,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

/// Reports on the scheduled backups.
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

    /// Returns their state, or `None` if they are off.
    #[must_use]
    pub fn status(&self) -> Option<BackupStatus> {
        let interval = self.schedule.interval?;
        let catalog = self.gateway.catalog();
        let record: Record = catalog::decode(&catalog.documents(), BACKUPS).unwrap_or_default();
        let uptime = self.gateway.runtime().clock.now().since(self.node_started);

        Some(BackupStatus {
            interval,
            keep: self.schedule.keep,
            is_running: record.is_running() && !catalog.is_on_hold(),
            is_late: record.is_late(interval, self.gateway.time().now().0, uptime),
            last: record.last,
            error: record.error,
        })
    }
}

#[cfg(test)]
mod tests;
