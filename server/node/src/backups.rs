//! Which backups the bucket holds, and which offloaded objects they may still need.
//!
//! A backup is complete once its manifest, `backups/ID.json`, exists. The catalog records when each backup began, before
//! its state is copied. So a backup cannot name an object that was retired before that time.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use kubemq_broker::Documents;
use kubemq_storage::bucket::{Bucket, BucketError};
use serde::{Deserialize, Serialize};

/// The document of the scheduled backups. It has the fields of [`BackupTimes`], among others.
pub const BACKUPS: &str = "cluster/backups";
/// The max number of manifests in a bucket.
pub const MAX_LISTED_BACKUPS: usize = 10_000;
const MANIFEST_FOLDER: &str = "backups";

/// The name of a backup in a bucket. Later backups have greater ids, whatever the clocks do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct BackupId {
    /// Rises with every attempt.
    pub number: u32,
    /// Keeps the names of two copies of a cluster apart.
    pub random: u32,
}

/// Text that is not a [`BackupId`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not the id of a backup, such as 00000042-1f0c9a7e; `kubemq backup list` shows the ids")]
pub struct InvalidBackupId;

impl BackupId {
    /// Returns the name of the backup's manifest.
    #[must_use]
    pub fn manifest_name(self) -> String {
        format!("{MANIFEST_FOLDER}/{self}.json")
    }

    fn of_manifest(name: &str) -> Option<Self> {
        name.rsplit('/').next()?.strip_suffix(".json")?.parse().ok()
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:08}-{:08x}", self.number, self.random)
    }
}

impl FromStr for BackupId {
    type Err = InvalidBackupId;

    fn from_str(text: &str) -> Result<Self, InvalidBackupId> {
        let (number, random) = text.split_once('-').ok_or(InvalidBackupId)?;
        let id = Self {
            number: number.parse().map_err(|_| InvalidBackupId)?,
            random: u32::from_str_radix(random, 16).map_err(|_| InvalidBackupId)?,
        };

        if id.to_string() == text { Ok(id) } else { Err(InvalidBackupId) }
    }
}

impl From<BackupId> for String {
    fn from(id: BackupId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for BackupId {
    type Error = InvalidBackupId;

    fn try_from(text: String) -> Result<Self, InvalidBackupId> {
        text.parse()
    }
}

/// When this cluster's backups began.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    /// The cluster time at the start of each kept or running backup.
    pub started: BTreeMap<BackupId, u64>,
    /// The backup that may not have its manifest yet.
    pub running: Option<BackupId>,
}

impl BackupTimes {
    fn horizon(&self, kept: &[BackupId]) -> u64 {
        // After a restore, the bucket may hold later backups of the former cluster. Those may name any object.
        let start_of = |id: &BackupId| self.started.get(id).copied().unwrap_or(0);

        kept.iter().chain(&self.running).map(start_of).min().unwrap_or(u64::MAX)
    }
}

/// Returns the complete backups in a bucket, the oldest first.
///
/// # Errors
///
/// [`BucketError`] if they cannot be listed.
pub async fn list(bucket: &dyn Bucket) -> Result<Vec<BackupId>, BucketError> {
    let objects = bucket.list(MANIFEST_FOLDER, "", MAX_LISTED_BACKUPS + 1).await?;
    if objects.len() > MAX_LISTED_BACKUPS {
        return Err(BucketError::Unavailable(format!(
            "its folder `{MANIFEST_FOLDER}` holds more than {MAX_LISTED_BACKUPS} objects; move away those of other programs"
        )));
    }

    let mut ids: Vec<BackupId> = objects.iter().filter_map(|object| BackupId::of_manifest(&object.name)).collect();
    ids.sort_unstable();
    Ok(ids)
}

/// Returns the cluster time before which an object must have been retired, so that no kept or running backup names it.
/// `documents` must be at least as new as the list of retired objects.
///
/// # Errors
///
/// [`BucketError`] if the backups cannot be listed.
pub async fn deletion_horizon(documents: &Documents, bucket: &dyn Bucket) -> Result<u64, BucketError> {
    let times: BackupTimes = match documents.get(BACKUPS).map(|document| serde_json::from_slice(&document.value)) {
        Some(Ok(times)) => times,
        Some(Err(_)) => return Ok(0),
        None => BackupTimes::default(),
    };

    Ok(times.horizon(&list(bucket).await?))
}
