//! Writes a local snapshot: first the file, then the pointer to it in the log.

use std::time::Duration;

use kubemq_storage::snapshot::SnapshotWriter;

use crate::error::Error;
use crate::machine::reclaim::ReclaimPlan;
use crate::machine::{DurableSnapshot, Shared, StateView};
use crate::types;
use crate::walk::BackgroundWalk;

/// Statistics about the snapshots that a node wrote.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotStats {
    /// The size of the newest durable snapshot, or 0 if there is none yet.
    pub bytes: u64,
    /// The cluster time of its state, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// How long the last snapshot written since the node started took.
    pub last_duration: Duration,
    /// The number of failed snapshot writes since the node started.
    pub failures: u64,
}

/// Writes a snapshot of `view`, whose entries must already be synced on this node. Returns the snapshot and the plan
/// for reclaiming segments. The caller must record the new durable snapshot. Only one snapshot is written at a time.
///
/// # Errors
///
/// Fails on an I/O error, or if the previous snapshot is needed and is corrupt. Nothing has changed in that case.
pub(crate) async fn write(shared: &Shared, view: StateView) -> Result<(DurableSnapshot, ReclaimPlan), Error> {
    let clock = &shared.runtime.clock;
    let started = clock.now();
    let written = write_all(shared, view).await;
    let mut tracker = shared.tracker.lock();
    match &written {
        Ok(_) => tracker.last_duration = clock.now().since(started),
        Err(_) => tracker.failures += 1,
    }
    written
}

async fn write_all(shared: &Shared, view: StateView) -> Result<(DurableSnapshot, ReclaimPlan), Error> {
    let plan = ReclaimPlan::build(shared, view.meta.index(), view.referenced_parts()).await?;
    let chunks = view.chunks().in_background(&shared.runtime.tasks, "snapshot-write");
    let meta = view.meta;
    // Drop the source, so that state that the walk has already passed can be freed.
    drop(view.source);
    let mut writer = shared.snapshots.begin_using(plan.max_reserve(), meta.encode()).await?;
    let bytes = match copy(chunks, &mut writer).await {
        Ok(bytes) => bytes,
        Err(error) => {
            writer.abandon().await;
            return Err(error);
        }
    };
    let file = writer.finish().await?;
    let handle = shared.snapshots.open_snapshot(&file).await?;
    if let Some(id) = &meta.raft.last_log_id {
        shared.log.save_snapshot_pointer(types::stored_id(id), &file.name).await?;
    }
    Ok((DurableSnapshot { meta, bytes, handle }, plan))
}

/// Writes all chunks and returns their total size.
async fn copy(mut chunks: BackgroundWalk<bytes::Bytes>, writer: &mut SnapshotWriter) -> Result<u64, Error> {
    let mut bytes = 0;
    while let Some(chunk) = chunks.next().await? {
        bytes += chunk.len() as u64;
        writer.push(chunk).await?;
    }
    Ok(bytes)
}
