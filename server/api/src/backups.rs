//! Scheduled backups.

use serde::{Deserialize, Serialize};

/// The state of the scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Backups {
    /// The setting `backup.interval`.
    pub interval_seconds: u64,
    /// The setting `backup.keep`.
    pub keep: u64,
    /// The newest complete backup, or null if there is none yet.
    pub last: Option<SavedBackup>,
    /// Whether a backup is being saved.
    pub running: bool,
    /// Whether a newer backup should be complete by now.
    pub late: bool,
    /// Why the last attempt failed, or null if it succeeded. Only admins get the details.
    pub error: Option<String>,
}

/// A complete backup in the bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct SavedBackup {
    /// Its id, for `kubemq backup restore --id`.
    pub id: String,
    /// The point in time that it holds, in RFC 3339.
    pub saved_at: String,
    /// Its size, without the offloaded events that it names.
    pub bytes: u64,
}
