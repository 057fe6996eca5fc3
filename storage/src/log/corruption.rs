//! Tracks the segments in which a read found corruption, so that the node can repair them from its peers.

use std::collections::BTreeSet;
use std::path::Path;

use kubemq_runtime::sync::watch;

use super::jobs::{Caches, ReadJob};
use super::{Log, PartRead, PartSpan, segment};
use crate::Error;

impl Log {
    /// Passes a read's result through, and records the segment if it is corrupt.
    pub(super) fn track_corruption<T>(&self, read: Result<T, Error>) -> Result<T, Error> {
        if let Err(Error::Corrupt { path, .. } | Error::Unreadable { path, .. }) = &read {
            self.report_corruption(path);
        }
        read
    }

    /// Records that a segment file is corrupt.
    pub fn report_corruption(&self, path: &Path) {
        if let Some(number) = path.file_name().and_then(|name| segment::number(name.to_str()?)) {
            self.0.shared.report_corruption(number);
        }
    }

    /// Like [`Log::read_part`], but reads from the file even if the part is cached.
    ///
    /// # Errors
    ///
    /// Same as [`Log::read_part`].
    pub async fn read_part_uncached(&self, entry: u64, part: u16) -> Result<PartRead, Error> {
        self.read_one(entry, part, Caches::Bypass).await
    }

    /// Returns for each span whether all its parts can be read from the files.
    pub async fn verify_ranges(&self, spans: Vec<PartSpan>) -> Vec<bool> {
        let count = spans.len();

        match self.read(|reply| ReadJob::Parts { spans, caches: Caches::Bypass, reply }).await {
            Ok(reads) => reads.iter().map(Result::is_ok).collect(),
            Err(_) => vec![false; count],
        }
    }

    /// Returns a watch on the set of segments in which corruption was found.
    #[must_use]
    pub fn corrupt_segments(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.0.shared.corrupt_segments.subscribe()
    }

    /// Clears segments whose corruption has been handled. Corruption that is found later is reported again.
    pub fn clear_corruption(&self, segments: &BTreeSet<u64>) {
        self.0.shared.corrupt_segments.send_if_modified(|corrupt| {
            let before = corrupt.len();
            corrupt.retain(|segment| !segments.contains(segment));
            corrupt.len() < before
        });
    }
}
