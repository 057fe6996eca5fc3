//! Streams a backup from a running node.

use std::time::Duration;

use bytes::Bytes;
use kubemq_gateway::Gateway;
use kubemq_raft::{BodyReader, Export, PartRange};
use kubemq_replica::Unavailable;
use kubemq_replica::catalog::CLUSTER_ID;
use kubemq_runtime::sync::mpsc;
use kubemq_runtime::{Instant, OnFailure, Task};
use kubemq_storage::Error as StorageError;
use kubemq_storage::log::PartRead;

use super::format::{Encoder, Header};
use super::{BackupError, OffloadedTotals};

/// How long a download may make no progress. The node cannot reclaim what a backup has yet to read.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How many pieces of about 1 MiB may wait for the download.
const QUEUED_PIECES: usize = 4;
/// The interval between log lines about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Starts a backup that includes every write acknowledged before this call. Returns its bytes in pieces, and the task
/// that produces them. The backup is complete only if that task succeeds.
///
/// # Errors
///
/// [`Unavailable`] if no leader confirms that this node is up to date.
pub async fn save(
    gateway: &Gateway,
) -> Result<(mpsc::Receiver<Bytes>, Task<Result<Header, BackupError>>), Unavailable> {
    start_saving(gateway, Some(STALL_TIMEOUT)).await
}

/// Like [`save`]. Without a timeout, the task waits for as long as the receiver exists.
pub(super) async fn start_saving(
    gateway: &Gateway,
    stall_timeout: Option<Duration>,
) -> Result<(mpsc::Receiver<Bytes>, Task<Result<Header, BackupError>>), Unavailable> {
    let cluster_id =
        gateway.state().read(|state| kubemq_formats::document::decode(state.documents(), CLUSTER_ID)).await??;
    let runtime = gateway.runtime();
    let export = gateway.backup_source().export();
    let header = Header {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id,
        saved_at: Duration::from_nanos(runtime.clock.wall().0).as_secs(),
        entry: export.entry,
        digest: export.digest,
        messages: Some(export.estimated_parts),
        offloaded: gateway.state().read_local(OffloadedTotals::of),
    };

    let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
    let saver = Saver {
        gateway: gateway.clone(),
        encoder: Encoder::default(),
        sender,
        stall_timeout,
        messages: 0,
        total_messages: export.estimated_parts,
        last_logged: runtime.clock.now(),
    };
    // Copying and checksumming would hold up clients on a runtime worker.
    Ok((pieces, runtime.tasks.spawn_thread("backup", OnFailure::Log, saver.run(header, export))))
}

struct Saver {
    gateway: Gateway,
    encoder: Encoder,
    sender: mpsc::Sender<Bytes>,
    stall_timeout: Option<Duration>,
    messages: u64,
    total_messages: u64,
    last_logged: Instant,
}

impl Saver {
    async fn run(mut self, header: Header, mut export: Export) -> Result<Header, BackupError> {
        let start = self.encoder.start(&header, &export.meta);
        self.send(start).await?;
        while let Some(chunk) = export.chunks.next().await? {
            let record = self.encoder.state(&chunk);
            self.send(record).await?;
        }

        while let Some(ranges) = export.referenced.next().await? {
            self.save_bodies(&ranges, &mut export).await?;
        }

        let end = std::mem::take(&mut self.encoder).end();
        self.send(end).await?;
        Ok(header)
    }

    async fn save_bodies(&mut self, ranges: &[PartRange], export: &mut Export) -> Result<(), BackupError> {
        let log = self.gateway.backup_source().log().clone();
        let mut reader = BodyReader::new(&log, ranges);

        while let Some((range, read)) = reader.next().await {
            let entry = range.entry;
            let parts = range.parts();
            export.release_before(entry);

            match read {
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
        match self.gateway.backup_source().log().read_part(entry, part).await {
            Err(StorageError::Corrupt { .. } | StorageError::Unreadable { .. } | StorageError::NotFound { .. }) => {
                let remote = self.gateway.backup_source().read_remote_copy(entry, part).await?;
                remote.ok_or(BackupError::MissingBody { entry, part })
            }
            read => Ok(read?),
        }
    }

    async fn add(&mut self, entry: u64, part: u16, time: u64, bytes: &[u8]) -> Result<(), BackupError> {
        self.messages += 1;

        match self.encoder.body(entry, part, time, bytes) {
            Some(batch) => self.send(batch).await,
            None => Ok(()),
        }
    }

    async fn send(&mut self, piece: Bytes) -> Result<(), BackupError> {
        let now = self.gateway.runtime().clock.now();
        if now.since(self.last_logged) >= PROGRESS_INTERVAL {
            tracing::info!(messages = self.messages, total_messages = self.total_messages, "saving a backup");
            self.last_logged = now;
        }

        let sent = match self.stall_timeout {
            Some(timeout) => self.gateway.runtime().clock.timeout(timeout, self.sender.send(piece)).await.ok(),
            None => Some(self.sender.send(piece).await),
        };
        sent.and_then(Result::ok).ok_or(BackupError::Canceled)
    }
}
