//! Temporary storage for the check of a backup, which may come from a pipe and be far larger than memory.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kubemq_storage::Error;
use kubemq_storage::fs::{Disk, File};

use super::BackupError;

/// How much stays in memory. A smaller backup needs no file.
pub const MAX_SPOOL_MEMORY_BYTES: usize = 8 << 20;

/// Where the check of a backup may create a temporary file.
pub struct Scratch {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// An unused path. The file loses this name as soon as it is open, so that nothing is left behind.
    pub path: PathBuf,
}

/// Bytes that are appended, and then read in any order.
pub(super) struct Spool {
    scratch: Scratch,
    file: Option<Arc<dyn File>>,
    file_bytes: u64,
    /// The bytes that follow those in the file.
    tail: Vec<u8>,
}

impl Spool {
    pub(super) fn new(scratch: Scratch) -> Self {
        Self { scratch, file: None, file_bytes: 0, tail: Vec::new() }
    }

    /// Appends bytes and returns their offsets.
    pub(super) async fn append(&mut self, bytes: &[u8]) -> Result<Range<u64>, BackupError> {
        if self.tail.len() + bytes.len() > MAX_SPOOL_MEMORY_BYTES {
            self.write_tail().await.map_err(BackupError::Scratch)?;
        }

        let start = self.file_bytes + self.tail.len() as u64;
        self.tail.extend_from_slice(bytes);
        Ok(start..start + bytes.len() as u64)
    }

    /// Reads bytes that have been appended.
    pub(super) async fn read(&self, range: Range<u64>) -> Result<Bytes, BackupError> {
        let in_tail = |offset: u64| offset.saturating_sub(self.file_bytes) as usize;
        let from_tail = &self.tail[in_tail(range.start)..in_tail(range.end)];

        let length = (range.end - range.start) as usize - from_tail.len();
        let from_file = match &self.file {
            Some(file) if length > 0 => file.read_at(range.start, length).await.map_err(BackupError::Scratch)?,
            _ => Bytes::new(),
        };
        Ok([&from_file, from_tail].concat().into())
    }

    async fn write_tail(&mut self) -> Result<(), Error> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = self.scratch.disk.create(&self.scratch.path).await?;
                self.scratch.disk.remove(&self.scratch.path).await?;
                self.file.insert(file)
            }
        };

        let length = self.tail.len() as u64;
        file.write_at(self.file_bytes, &[std::mem::take(&mut self.tail).into()]).await?;
        self.file_bytes += length;
        Ok(())
    }
}
