//! Reads backups from a bucket.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use kubemq_maintenance::backups::{BackupId, list};
use kubemq_runtime::{Clock, OnFailure, Runtime, Task};
use kubemq_storage::bucket::{Bucket, ObjectInfo};

use super::check::read_state;
use super::manifest::{Manifest, PIECE_BYTES, piece_name};
use super::offloaded::{self, exists};
use super::retry::with_retries;
use super::{BackupError, Input};

/// A backup that is being read from a bucket. The next piece downloads while the caller processes one.
pub struct Download {
    bucket: Arc<dyn Bucket>,
    runtime: Runtime,
    manifest: Manifest,
    requested_pieces: u32,
    next_piece: Option<Task<Result<Bytes, BackupError>>>,
}

impl Download {
    /// Starts to read a backup.
    ///
    /// # Errors
    ///
    /// As [`Manifest::read`].
    pub async fn open(bucket: Arc<dyn Bucket>, id: BackupId, runtime: &Runtime) -> Result<Self, BackupError> {
        let manifest = Manifest::read(&*bucket, id).await?;

        Ok(Self::start(bucket, manifest, runtime))
    }

    pub(super) fn start(bucket: Arc<dyn Bucket>, manifest: Manifest, runtime: &Runtime) -> Self {
        let mut download = Self { bucket, runtime: runtime.clone(), manifest, requested_pieces: 0, next_piece: None };
        download.request_piece();
        download
    }

    /// Returns the backup's manifest.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn request_piece(&mut self) {
        if self.requested_pieces == self.manifest.pieces {
            return;
        }

        let name = piece_name(self.manifest.id, self.requested_pieces);
        let reading = read_piece(Arc::clone(&self.bucket), name, self.runtime.clock.clone());
        self.next_piece = Some(self.runtime.tasks.spawn("backup-download", OnFailure::Log, reading));
        self.requested_pieces += 1;
    }
}

impl Input for Download {
    fn next_bytes(&mut self) -> BoxFuture<'_, Result<Bytes, BackupError>> {
        Box::pin(async move {
            let Some(task) = &mut self.next_piece else { return Ok(Bytes::new()) };
            let result = task.await;
            self.next_piece = None;

            let piece = result.map_err(|_| BackupError::Canceled)??;
            self.request_piece();
            Ok(piece)
        })
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        if let Some(task) = &self.next_piece {
            task.abort();
        }
    }
}

async fn read_piece(bucket: Arc<dyn Bucket>, name: String, clock: Clock) -> Result<Bytes, BackupError> {
    let read = with_retries(&clock, || bucket.get(&name, 0..PIECE_BYTES as u64)).await;
    let piece = read.map_err(BackupError::object("read", &name))?;

    if piece.is_empty() { Err(BackupError::CorruptObject(name)) } else { Ok(piece) }
}

/// Returns the names of the offloaded objects that the `recorded` and the listed backups need. It downloads the state of
/// each backup, but not its messages.
pub(crate) async fn named_objects(
    bucket: Arc<dyn Bucket>,
    mut recorded: BTreeSet<BackupId>,
    runtime: &Runtime,
) -> Result<BTreeSet<String>, BackupError> {
    recorded.extend(list(&*bucket).await?);
    let mut names = BTreeSet::new();

    for id in recorded {
        let reading = async { objects_of(Download::open(Arc::clone(&bucket), id, runtime).await?).await };
        match reading.await {
            Ok(objects) => names.extend(objects.into_iter().map(|object| object.name)),
            Err(error) => {
                let remains = list(&*bucket).await?.contains(&id) || exists(&*bucket, &id.manifest_name()).await?;
                if remains {
                    return Err(error);
                }
            }
        }
    }
    Ok(names)
}

/// Reads the state of a backup, and returns the offloaded objects that it names.
pub(super) async fn objects_of(mut download: Download) -> Result<Vec<ObjectInfo>, BackupError> {
    let runtime = download.runtime.clone();
    let reading = async move { read_state(&mut download).await.map(|state| offloaded::objects(&state)) };

    // Decoding a state would hold up clients on a runtime worker.
    runtime.tasks.spawn_thread("backup-state", OnFailure::Log, reading).await.map_err(|_| BackupError::Canceled)?
}
