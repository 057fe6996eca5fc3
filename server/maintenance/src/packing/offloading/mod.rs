//! Moves older packs to the bucket, and deletes their objects once they are no longer needed.
//!
//! Nothing here holds the packer's writer while it waits for the bucket, so packing and compaction go on during an
//! outage. The state rejects an object whose packs were changed during its upload.

mod deletion;
mod plan;
mod sparse;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join3};
use kubemq_broker::{ChannelId, Reference};
use kubemq_formats::packs::MAX_PACK_BYTES;
use kubemq_runtime::Backoff;
use kubemq_status::PackJob;
use parking_lot::Mutex;

use self::plan::Upload;
use self::sparse::SparseObject;
use super::error::PackingError;
use super::{CHECK_INTERVAL, Packer};
use crate::retention::shared::MemberSettings;

/// A channel is offloaded only when it has this much to offload, after compression.
pub const MIN_OBJECT_BYTES: u64 = 1 << 20;
/// The max size of the blocks of an object, unless it holds one larger event.
pub const MAX_OBJECT_BYTES: u64 = 32 << 20;
/// That size with a small index.
pub const SMALL_OBJECT_BYTES: u64 = 8 << 20;
/// An object may have this fraction of the index's limit. Each of the two uploads needs twice that while it is encoded.
const INDEX_FRACTION: u64 = 8;
/// Offloading pauses while this many objects wait for their deletion.
pub const MAX_UNUSED_OBJECTS: usize = 1_000_000;
/// An upload that has not finished after this time is abandoned.
pub const UPLOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// The longest wait between two rounds of uploads or deletions, as a multiple of the interval between checks.
const MAX_WAIT_FACTOR: u32 = 6;

/// The sizes and times of offloading. Only tests change them.
#[derive(Clone, Copy, Debug)]
pub struct OffloadOptions {
    /// Replaces [`MIN_OBJECT_BYTES`].
    pub min_object_bytes: u64,
    /// Replaces [`MAX_OBJECT_BYTES`].
    pub max_object_bytes: u64,
    /// What is left of an object becomes a local pack again if it has at most this size before compression.
    pub max_rewrite_bytes: u64,
    /// Replaces [`UPLOAD_TIMEOUT`].
    pub upload_timeout: Duration,
    /// The leader checks for packs to offload at least this often.
    pub check_interval: Duration,
}

impl Default for OffloadOptions {
    fn default() -> Self {
        Self {
            min_object_bytes: MIN_OBJECT_BYTES,
            max_object_bytes: MAX_OBJECT_BYTES,
            max_rewrite_bytes: MAX_PACK_BYTES,
            upload_timeout: UPLOAD_TIMEOUT,
            check_interval: CHECK_INTERVAL,
        }
    }
}

impl OffloadOptions {
    /// Returns these options for a node whose index may use `index_bytes`, which follows the node's memory.
    pub(crate) fn scaled_to(self, index_bytes: u64) -> Self {
        let affordable = (index_bytes / INDEX_FRACTION).max(SMALL_OBJECT_BYTES);

        Self { max_object_bytes: self.max_object_bytes.min(affordable), ..self }
    }
}

/// What offloading shares with the packer's other jobs.
#[derive(Default)]
pub(super) struct Offloading {
    options: OffloadOptions,
    /// The topics of the current round of uploads.
    uploading: Mutex<BTreeSet<ChannelId>>,
    /// The objects that cleanup wants rewritten, by the positions of their directories.
    sparse: Mutex<BTreeMap<Reference, SparseObject>>,
}

impl Offloading {
    pub(super) fn is_uploading(&self, topic: ChannelId) -> bool {
        self.uploading.lock().contains(&topic)
    }
}

/// The result of a round of uploads. The greatest result of an upload is that of the round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Round {
    /// Nothing is due, or the cluster may not use the bucket now.
    Idle,
    /// An upload or its proposal failed.
    Failed,
    /// An object was uploaded.
    Offloaded,
}

impl Packer {
    /// Sets the sizes and times of offloading.
    #[must_use]
    pub fn with_offloading(mut self, options: OffloadOptions) -> Self {
        self.offloading.options = options;
        self
    }

    /// Runs the jobs that wait for the bucket, if this node has one.
    pub(super) async fn maintain_bucket(&self) {
        let Some(bucket) = self.bucket.as_ref() else { return };

        join3(
            Box::pin(self.keep_offloading()),
            Box::pin(self.keep_deleting(bucket)),
            Box::pin(self.publish_delete_delay(bucket)),
        )
        .await;
    }

    async fn keep_offloading(&self) {
        let mut retention = self.retention.clone();
        let mut failures = 0_u32;

        loop {
            let interval = self.offload_interval();
            let backoff = Backoff::new(interval, interval * MAX_WAIT_FACTOR);
            self.wait_for_next_check(backoff.delay_after(failures), &[PackJob::Offloading]).await;

            while let Some(settings) = retention.of_members() {
                let round = self.offload_once(&settings).await;
                failures = if round == Round::Failed { failures.saturating_add(1) } else { 0 };
                if round != Round::Offloaded {
                    break;
                }
            }
        }
    }

    /// Returns whether the cluster could use its bucket at the latest check.
    pub(super) fn can_upload(&self) -> bool {
        let owner = &self.owner;

        owner.is_owner() && owner.members_without_access().is_empty()
    }

    fn offload_interval(&self) -> Duration {
        self.check_interval().min(self.offloading.options.check_interval)
    }

    /// Uploads some objects of each topic that is due, two at a time.
    pub async fn offload_once(&self, settings: &MemberSettings) -> Round {
        let uploads = self.due_for_offloading(settings).await;
        *self.offloading.uploading.lock() = uploads.iter().map(|upload| upload.topic.id).collect();

        let queue = Mutex::new(uploads);
        let (one, other) = join(Box::pin(self.upload_all(&queue)), Box::pin(self.upload_all(&queue))).await;

        self.offloading.uploading.lock().clear();
        one.max(other)
    }

    /// Takes uploads from the end of a queue until it is empty.
    async fn upload_all(&self, queue: &Mutex<Vec<Upload>>) -> Round {
        let mut round = Round::Idle;

        loop {
            let next = queue.lock().pop();
            let Some(upload) = next else { return round };

            let Err(error) = self.offload(&upload).await else {
                self.node_status.packing().record_progress(PackJob::Offloading, upload.topic.id, upload.due_since);
                round = Round::Offloaded;
                continue;
            };

            self.report(PackJob::Offloading, &upload.topic, &error);
            if !error.is_pause() && !matches!(error, PackingError::Outdated) {
                round = round.max(Round::Failed);
            }

            // The other uploads would fail in the same way.
            if matches!(error, PackingError::NotOwner(_) | PackingError::Object { .. }) {
                for skipped in queue.lock().drain(..) {
                    self.node_status.packing().record_problem(PackJob::Offloading, skipped.topic.id, error.to_string());
                }
            }
        }
    }
}
