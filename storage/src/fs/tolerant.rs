//! A file whose bad sectors read as zeros, so that the data around them can be salvaged.

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use super::File;
use crate::Error;

/// The unit in which the kernel reports unreadable data.
const PAGE_BYTES: u64 = 4096;

/// Wraps a file whose contents have checksums. It must never be used to recover a log: zeros look like its end.
pub(crate) struct TolerantFile {
    inner: Arc<dyn File>,
    first_unreadable: Mutex<Option<u64>>,
}

impl TolerantFile {
    pub(crate) fn new(inner: Arc<dyn File>) -> Self {
        Self { inner, first_unreadable: Mutex::new(None) }
    }

    /// Returns the lowest offset at which zeros were returned instead of the file's data.
    pub(crate) fn first_unreadable(&self) -> Option<u64> {
        *self.first_unreadable.lock()
    }

    fn record_unreadable(&self, offset: u64) {
        let mut first = self.first_unreadable.lock();
        *first = Some(first.map_or(offset, |first| first.min(offset)));
    }

    async fn read_page_by_page(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let end = self.inner.len().await?.min(offset + len as u64);
        let mut bytes = Vec::new();
        let mut at = offset;
        while at < end {
            let page_end = end.min((at + 1).next_multiple_of(PAGE_BYTES));
            let length = usize::try_from(page_end - at).unwrap_or(0);
            match self.inner.read_at(at, length).await {
                Ok(page) => bytes.extend_from_slice(&page),
                Err(Error::Unreadable { .. }) => {
                    self.record_unreadable(at);
                    bytes.resize(bytes.len() + length, 0);
                }
                Err(error) => return Err(error),
            }
            at = page_end;
        }
        Ok(bytes.into())
    }
}

#[async_trait]
impl File for TolerantFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        match self.inner.read_at(offset, len).await {
            Err(Error::Unreadable { .. }) => self.read_page_by_page(offset, len).await,
            read => read,
        }
    }

    async fn write_at(&self, offset: u64, buffers: &[Bytes]) -> Result<(), Error> {
        self.inner.write_at(offset, buffers).await
    }

    async fn allocate(&self, len: u64) -> Result<(), Error> {
        self.inner.allocate(len).await
    }

    async fn zero_fill(&self, range: Range<u64>) -> Result<(), Error> {
        self.inner.zero_fill(range).await
    }

    async fn set_len(&self, len: u64) -> Result<(), Error> {
        self.inner.set_len(len).await
    }

    async fn len(&self) -> Result<u64, Error> {
        self.inner.len().await
    }

    async fn next_data(&self, offset: u64) -> Result<u64, Error> {
        self.inner.next_data(offset).await
    }

    async fn evict_from_cache(&self, range: Range<u64>) {
        self.inner.evict_from_cache(range).await;
    }

    async fn sync_data(&self) -> Result<(), Error> {
        self.inner.sync_data().await
    }
}
