//! How a backup lies in a bucket: the bytes of a backup file in numbered pieces, and a manifest that describes them.

use kubemq_maintenance::backups::BackupId;
use kubemq_storage::bucket::{Bucket, ObjectInfo};
use serde::{Deserialize, Serialize};

use super::{BackupError, Header};

/// The max size of a piece.
pub const PIECE_BYTES: usize = 8 << 20;
pub(super) const PIECE_FOLDER: &str = "backups/pieces";
pub(super) const LIST_PAGE_SIZE: usize = 1_000;
const MAX_MANIFEST_BYTES: u64 = 64 << 10;

/// Describes a backup in a bucket. It is stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's name.
    pub id: BackupId,
    /// Where and when it was saved.
    #[serde(flatten)]
    pub header: Header,
    /// Its size.
    pub bytes: u64,
    /// The number of its pieces.
    pub pieces: u32,
    /// The size of each piece but the last. Version 0.7.0 did not record it.
    #[serde(default = "default_piece_bytes")]
    pub piece_bytes: u64,
}

fn default_piece_bytes() -> u64 {
    PIECE_BYTES as u64
}

impl Manifest {
    /// Reads the manifest of a backup.
    ///
    /// # Errors
    ///
    /// [`BackupError`] if it is missing or corrupt, or the bucket fails.
    pub async fn read(bucket: &dyn Bucket, id: BackupId) -> Result<Self, BackupError> {
        let name = id.manifest_name();
        let json = bucket.get(&name, 0..MAX_MANIFEST_BYTES).await.map_err(BackupError::object("read", &name))?;

        match serde_json::from_slice::<Self>(&json) {
            Ok(manifest) if manifest.id == id => Ok(manifest),
            _ => Err(BackupError::CorruptObject(name)),
        }
    }

    /// Stores the manifest and reads it back. The backup is then listed.
    pub(super) async fn write(&self, bucket: &dyn Bucket) -> Result<(), BackupError> {
        let name = self.id.manifest_name();
        let json = serde_json::to_vec(self).map_err(std::io::Error::from)?;
        bucket.put(&name, json.into()).await.map_err(BackupError::write(&name))?;

        if Self::read(bucket, self.id).await? == *self { Ok(()) } else { Err(BackupError::CorruptObject(name)) }
    }

    /// Returns the names and sizes of the backup's pieces.
    pub(super) fn piece_objects(&self) -> Vec<ObjectInfo> {
        let describe = |index: u32| {
            let rest = self.bytes.saturating_sub(self.piece_bytes.saturating_mul(index.into()));
            ObjectInfo { name: piece_name(self.id, index), bytes: rest.min(self.piece_bytes) }
        };

        (0..self.pieces).map(describe).collect()
    }
}

pub(super) fn piece_name(id: BackupId, index: u32) -> String {
    format!("{PIECE_FOLDER}/{id}-{index:08}")
}

/// Returns the backup that an object is a piece of, and the piece's index.
pub(super) fn parse_piece_name(name: &str) -> Option<(BackupId, u32)> {
    let (id, index) = name.rsplit('/').next()?.rsplit_once('-')?;

    id.parse().ok().zip(index.parse().ok())
}
