//! Streams a backup from a running node.

use std::time::Duration;

use bytes::Bytes;
use kubemq_node::catalog::{self, CLUSTER_ID};
use kubemq_node::replication::replica::{Replica, Unavailable};
use kubemq_raft::{Export, PartRange};
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{OnFailure, Task};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::PartRead;

use super::BackupError;
use super::format::{Encoder, Header};

/// How long a download may make no progress. The node reclaims no disk space while a backup runs.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many pieces of about 1 MiB may wait for the download.
const QUEUED_PIECES: usize = 4;
/// How many ranges of bodies are sorted into log order at a time, so that the log is read sequentially. Each takes 16
/// bytes of memory.
const SORTED_RANGES: usize = 512 * 1024;

/// Starts a backup that includes every write acknowledged before this call. Returns its bytes in pieces, and the task
/// that produces them. The backup is complete only if that task succeeds.
///
/// # Errors
///
/// [`Unavailable`] if no leader confirms that this node is up to date.
pub async fn save(
    replica: &Replica,
) -> Result<(mpsc::Receiver<Bytes>, Task<Result<Header, BackupError>>), Unavailable> {
    let cluster_id = replica.read(|state| catalog::decode(state.documents(), CLUSTER_ID)).await?;
    let runtime = replica.runtime();
    let export = replica.raft().export();
    let header = Header {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id,
        saved_at: Duration::from_nanos(runtime.clock.wall().0).as_secs(),
        entry: export.entry,
        digest: export.digest,
    };
    let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
    let saver = Saver { replica: replica.clone(), encoder: Encoder::default(), sender };
    // Copying and checksumming would hold up clients on a runtime worker.
    Ok((pieces, runtime.tasks.spawn_thread("backup", OnFailure::Log, saver.run(header, export))))
}

struct Saver {
    replica: Replica,
    encoder: Encoder,
    sender: mpsc::Sender<Bytes>,
}

impl Saver {
    async fn run(mut self, header: Header, mut export: Export) -> Result<Header, BackupError> {
        let start = self.encoder.start(&header, &export.meta);
        self.send(start).await?;
        while let Some(chunk) = export.chunks.next().await? {
            let record = self.encoder.state(&chunk);
            self.send(record).await?;
        }
        let mut ranges = Vec::new();
        while let Some(more) = export.referenced.next().await? {
            ranges.extend(more);
            if ranges.len() >= SORTED_RANGES {
                self.save_bodies(&mut ranges).await?;
            }
        }
        self.save_bodies(&mut ranges).await?;
        let end = std::mem::take(&mut self.encoder).end();
        self.send(end).await?;
        Ok(header)
    }

    /// Saves the bodies in `ranges`, and leaves the list empty.
    async fn save_bodies(&mut self, ranges: &mut Vec<PartRange>) -> Result<(), BackupError> {
        PartRange::sort_and_merge(ranges);
        for PartRange { entry, first, count, .. } in ranges.drain(..) {
            let parts = first..first.saturating_add(count);
            match self.replica.log().read_parts(entry, parts.clone()).await {
                Ok(read) => {
                    for (part, bytes) in parts.zip(&read.bytes) {
                        self.add(entry, part, read.time, bytes).await?;
                    }
                }
                Err(_) => {
                    for part in parts {
                        let read = self.read_anywhere(entry, part).await?;
                        self.add(entry, part, read.time, &read.bytes).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads a body from this node's log or, if it is corrupt here, from another node.
    async fn read_anywhere(&self, entry: u64, part: u16) -> Result<PartRead, BackupError> {
        match self.replica.log().read_part(entry, part).await {
            Err(StorageError::Corrupt { .. } | StorageError::Unreadable { .. } | StorageError::NotFound { .. }) => {
                let remote = self.replica.read_remote_copy(entry, part).await?;
                remote.ok_or(BackupError::MissingBody { entry, part })
            }
            read => Ok(read?),
        }
    }

    async fn add(&mut self, entry: u64, part: u16, time: u64, bytes: &[u8]) -> Result<(), BackupError> {
        match self.encoder.body(entry, part, time, bytes) {
            Some(batch) => self.send(batch).await,
            None => Ok(()),
        }
    }

    async fn send(&self, piece: Bytes) -> Result<(), BackupError> {
        let sent = self.replica.runtime().clock.timeout(STALL_TIMEOUT, self.sender.send(piece)).await;
        sent.ok().and_then(Result::ok).ok_or(BackupError::Canceled)
    }
}
