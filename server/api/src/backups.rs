//! The backups in the bucket.

use serde::{Deserialize, Serialize};

/// The state of the scheduled backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct Backups {
    /// The setting `backup.interval`, or 0 if backups are saved only on request.
    pub interval_seconds: u64,
    /// The setting `backup.keep`.
    pub keep: u64,
    /// The newest backup that lacks nothing, or null if there is none.
    pub last: Option<SavedBackup>,
    /// Whether a backup is being saved.
    pub running: bool,
    /// Whether a newer backup should be complete by now.
    pub late: bool,
    /// Why the last attempt failed, or null if it succeeded. Only admins get the details.
    pub error: Option<String>,
    /// The number of backups from another cluster or from before an adoption. They stay until an operator deletes them.
    #[serde(default)]
    pub inherited: u64,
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

/// The backups that the cluster has recorded in its bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BackupList {
    /// The backups, the oldest first.
    pub items: Vec<KeptBackup>,
    /// Why expired backups remain.
    pub deletion_error: Option<String>,
}

/// A backup that the cluster has recorded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct KeptBackup {
    /// Its id.
    pub id: String,
    /// What the cluster knows about it.
    pub state: BackupState,
    /// What it lacks, if it is incomplete.
    pub gap: Option<String>,
}

/// The states of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BackupState {
    /// It is being saved.
    #[default]
    Running,
    /// Everything that it names existed at its latest check.
    Whole,
    /// The bucket lacks something that it names.
    Incomplete,
    /// It is from another cluster or from before an adoption, and stays until an operator deletes it.
    Inherited,
    /// It is about to be deleted.
    Expired,
    /// It is deleted once the store's retention policy allows that.
    Retained,
}

/// A request for a backup. It has ended once it has a `backup` or an `error`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase")]
pub struct BackupRequest {
    /// Its number.
    pub number: u64,
    /// A whole backup with everything that was acknowledged before the request.
    pub backup: Option<SavedBackup>,
    /// Why the attempt failed.
    pub error: Option<String>,
}

/// The backups to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackupDeletion {
    /// Their ids.
    pub ids: Vec<String>,
}
