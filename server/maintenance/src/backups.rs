//! Which backups the bucket holds, and which offloaded objects they may still need.
//!
//! A backup can be restored once its manifest, `backups/ID.json`, exists. The catalog records when each backup began,
//! before its state is copied. So a backup cannot name an object that was retired before that time.
//!
//! A store may list too little. So a listing adds to the backups in the catalog, and never replaces them.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use kubemq_broker::{BACKUPS, Documents, RetiredObject};
use kubemq_formats::document::{UnreadableDocument, decode};
use kubemq_storage::bucket::{Bucket, BucketError};
use serde::{Deserialize, Serialize};

/// The max number of manifests in a bucket.
pub const MAX_LISTED_BACKUPS: usize = 10_000;
/// The folder of the bucket that holds the manifests.
pub(crate) const MANIFEST_FOLDER: &str = "backups";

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

/// The backups that may be in the bucket. These are fields of the document [`BACKUPS`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// This cluster's own backups, each with the cluster time of its start.
    pub started: BTreeMap<BackupId, u64>,
    /// The one among them that may not have its manifest yet.
    pub running: Option<BackupId>,
    /// The backups of other clusters, and those from before an adoption, each with a cluster time at which it existed.
    #[serde(default)]
    pub inherited: BTreeMap<BackupId, u64>,
}

impl Inventory {
    /// Returns the inventory in the catalog.
    ///
    /// # Errors
    ///
    /// If it does not decode.
    pub fn read(documents: &Documents) -> Result<Self, UnreadableDocument> {
        Ok(decode(documents, BACKUPS)?.unwrap_or_default())
    }

    /// Returns whether it has this backup.
    #[must_use]
    pub fn contains(&self, id: BackupId) -> bool {
        self.started.contains_key(&id) || self.inherited.contains_key(&id)
    }

    /// Returns all its backups, the inherited ones first.
    pub fn ids(&self) -> impl Iterator<Item = BackupId> + '_ {
        self.inherited.keys().chain(self.started.keys()).copied()
    }

    /// Returns which objects no backup names, or `None` if a `listed` backup is unknown and so may name any.
    #[must_use]
    pub fn horizon(&self, listed: &[BackupId]) -> Option<Horizon> {
        listed.iter().all(|id| self.contains(*id)).then(|| Horizon {
            retired_before: self.started.values().copied().min().unwrap_or(u64::MAX),
            created_after: self.inherited.values().copied().max().unwrap_or(0),
        })
    }
}

/// The cluster times that separate the objects that a backup may name from the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    retired_before: u64,
    created_after: u64,
}

impl Horizon {
    /// Returns whether no backup can name an object.
    #[must_use]
    pub fn releases(self, object: &RetiredObject) -> bool {
        object.time < self.retired_before && object.id.time > self.created_after
    }
}

/// Returns the backups that a bucket lists, the oldest first.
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

#[cfg(test)]
mod tests {
    use kubemq_broker::ObjectId;

    use super::*;

    #[test]
    fn an_empty_listing_releases_no_object_that_a_recorded_backup_may_name() {
        let id = |number| BackupId { number, random: 0 };
        let inventory = Inventory { started: [(id(2), 50)].into(), running: None, inherited: [(id(1), 20)].into() };
        let horizon = inventory.horizon(&[]).unwrap();
        let releases =
            |created, time| horizon.releases(&RetiredObject { id: ObjectId { time: created, random: 0 }, time });

        assert!(releases(30, 40));
        assert!(!releases(10, 40), "the inherited backup may name it");
        assert!(!releases(30, 60), "the cluster's own backup may name it");
        assert_eq!(inventory.horizon(&[id(1), id(2)]), Some(horizon));
        assert_eq!(inventory.horizon(&[id(3)]), None);
    }
}
