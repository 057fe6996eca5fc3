//! Copies a backup into the bucket, and reads it back.

use std::sync::Arc;

use bytes::BytesMut;
use kubemq_gateway::Gateway;
use kubemq_maintenance::backups::BackupId;
use kubemq_storage::bucket::Bucket;

use super::shortage::wait_for_disk_shortage;
use crate::backup::manifest::{Manifest, piece_name};
use crate::backup::retry::with_retries;
use crate::backup::save::start_saving;
use crate::backup::{BackupError, Download, Input as _};

/// Stores the pieces of a new backup. Returns its manifest, which is not stored yet.
pub(super) async fn upload(
    gateway: &Gateway,
    bucket: &Arc<dyn Bucket>,
    id: BackupId,
    piece_bytes: usize,
) -> Result<Manifest, BackupError> {
    let mut writer = PieceWriter { gateway, bucket: &**bucket, id, piece_bytes, bytes: 0, checksums: Vec::new() };
    let manifest = tokio::select! {
        biased;
        written = writer.write_all() => written?,
        () = wait_for_disk_shortage(gateway) => return Err(BackupError::DiskShortage),
    };

    // Packing and reclamation have resumed by now.
    let mut download = Download::start(Arc::clone(bucket), manifest.clone(), gateway.runtime());
    for (index, checksum) in (0..).zip(writer.checksums) {
        if crc32c::crc32c(&download.next_bytes().await?) != checksum {
            return Err(BackupError::CorruptObject(piece_name(id, index)));
        }
    }
    Ok(manifest)
}

struct PieceWriter<'a> {
    gateway: &'a Gateway,
    bucket: &'a dyn Bucket,
    id: BackupId,
    piece_bytes: usize,
    bytes: u64,
    /// One for each piece that was written.
    checksums: Vec<u32>,
}

impl PieceWriter<'_> {
    async fn write_all(&mut self) -> Result<Manifest, BackupError> {
        // A slow upload must not count as stalled. The bucket times out a request that makes no progress.
        let (mut records, saving) = start_saving(self.gateway, None).await?;

        let mut buffer = BytesMut::new();
        while let Some(record) = records.recv().await {
            buffer.extend_from_slice(&record);
            while buffer.len() > self.piece_bytes {
                self.write(buffer.split_to(self.piece_bytes)).await?;
            }
        }

        let header = saving.await.map_err(|_| BackupError::Canceled)??;
        self.write(buffer).await?;
        Ok(Manifest {
            id: self.id,
            header,
            bytes: self.bytes,
            pieces: self.checksums.len() as u32,
            piece_bytes: self.piece_bytes as u64,
        })
    }

    async fn write(&mut self, piece: BytesMut) -> Result<(), BackupError> {
        let name = piece_name(self.id, self.checksums.len() as u32);
        self.bytes += piece.len() as u64;
        self.checksums.push(crc32c::crc32c(&piece));

        let piece = piece.freeze();
        let bucket = self.bucket;
        let written = with_retries(&self.gateway.runtime().clock, || bucket.put(&name, piece.clone())).await;
        written.map_err(BackupError::write(&name))
    }
}
