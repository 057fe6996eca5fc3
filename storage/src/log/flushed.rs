//! The file `flushed`, which records how far the log was synced.
//!
//! A segment alone cannot tell a torn write from an end that was synced and then lost, and a deleted segment leaves no
//! trace. This file holds the sequence number of a write group, and is written only after that group was synced. It
//! lags by up to a second, so it never accuses an intact log. A missing or unreadable file proves nothing.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use kubemq_runtime::chain;

use super::shared::Shared;
use crate::Error;
use crate::fs::{Disk, File};

const FLUSHED_FILE: &str = "flushed";
/// Writes alternate between two blocks, so that a torn one leaves the other.
const SLOT_OFFSETS: [u64; 2] = [0, 4096];
const FILE_BYTES: u64 = 8192;
/// A sequence number and its checksum.
const SLOT_BYTES: usize = 8 + 4;

/// Why a log whose groups end before the recorded one is corrupt.
pub(super) const LOST_END: &str =
    "the log ends here, although the file `flushed` shows later writes; a segment was cut short or deleted";

/// Returns the sequence number of a group that was synced, or 0 if none is recorded.
pub(super) async fn read(disk: &dyn Disk, dir: &Path) -> Result<u64, Error> {
    let file = match disk.open(&dir.join(FLUSHED_FILE)).await {
        Err(error) if error.is_missing() => return Ok(0),
        file => file?,
    };

    let mut sequence = 0;
    for offset in SLOT_OFFSETS {
        match file.read_at(offset, SLOT_BYTES).await {
            Err(error) if error.is_corruption() => {}
            slot => sequence = sequence.max(decode(&slot?).unwrap_or(0)),
        }
    }
    Ok(sequence)
}

fn encode(sequence: u64) -> Bytes {
    let mut slot = BytesMut::with_capacity(SLOT_BYTES);
    slot.put_u64_le(sequence);
    slot.put_u32_le(crc32c::crc32c(&sequence.to_le_bytes()));
    slot.freeze()
}

fn decode(slot: &Bytes) -> Option<u64> {
    let sequence = slot.clone().try_get_u64_le().ok()?;
    (encode(sequence) == slot).then_some(sequence)
}

/// Writes the file. It is part of the file manager's task.
pub(crate) struct FlushedWriter {
    shared: Arc<Shared>,
    /// It stays open, because another log may get this path if the directory is replaced.
    file: Option<Arc<dyn File>>,
    recorded: u64,
    writes: usize,
}

impl FlushedWriter {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, file: None, recorded: 0, writes: 0 }
    }

    /// Records the last synced group. A failure only leaves the record behind, until the next call.
    pub(crate) async fn update(&mut self) {
        if let Err(error) = self.write().await {
            tracing::debug!(error = %chain(&error), "failed to record how far the log is synced; will retry");
        }
    }

    async fn write(&mut self) -> Result<(), Error> {
        let file = match self.file.clone() {
            Some(file) => file,
            None => self.open().await?,
        };
        let sequence = self.shared.flushed_sequence.load(Ordering::Acquire);
        if sequence == self.recorded {
            return Ok(());
        }

        file.write_at(SLOT_OFFSETS[self.writes % SLOT_OFFSETS.len()], &[encode(sequence)]).await?;
        file.sync_data().await?;
        if self.writes == 0 {
            self.shared.disk.sync_dir(&self.shared.dir).await?;
        }

        self.writes += 1;
        self.recorded = sequence;
        Ok(())
    }

    async fn open(&mut self) -> Result<Arc<dyn File>, Error> {
        let path = self.shared.dir.join(FLUSHED_FILE);
        let file = match self.shared.disk.open(&path).await {
            Err(error) if error.is_missing() => self.shared.disk.create(&path).await?,
            file => file?,
        };

        if file.len().await? < FILE_BYTES {
            file.allocate(FILE_BYTES).await?;
        }
        self.file = Some(Arc::clone(&file));
        Ok(file)
    }
}
