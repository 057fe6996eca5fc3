//! The jobs that the log's handles and its writer queue for the readers and for the file manager.

use std::sync::Arc;

use kubemq_runtime::sync::oneshot;

use super::allocation::Need;
use super::chunk::Chunk;
use super::page_cache::FileRange;
use super::scrub::ScrubJob;
use super::{Body, Location, PartSpan, PartsRead, SegmentInfo};
use crate::Error;

/// The result for each span of a read.
pub(super) type SpanResults = Vec<Result<PartsRead, Error>>;

/// Whether a read may be served from memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caches {
    Use,
    Bypass,
}

/// A job for the reader tasks.
pub(crate) enum ReadJob {
    /// Read the chunk that starts with this entry.
    Entries { from: u64, reply: oneshot::Sender<Result<Arc<Chunk>, Error>> },
    /// Read parts, wherever they are.
    Parts { spans: Vec<PartSpan>, caches: Caches, reply: oneshot::Sender<Result<SpanResults, Error>> },
    /// Find the segments that hold parts.
    Locate { spans: Vec<PartSpan>, reply: oneshot::Sender<Result<Vec<Location>, Error>> },
    /// List the parts in a body file.
    BodySpans { segment: u64, reply: oneshot::Sender<Result<Vec<PartSpan>, Error>> },
    /// Verify a range of a sealed segment.
    Scrub(ScrubJob),
}

/// A job for the file manager.
pub(crate) enum FileJob {
    /// Check the free disk space, record how far the log is synced, and remove recyclable files that have been unused
    /// for too long.
    CheckDisk,
    /// Replace a spare segment that the writer has taken, if the disk allows it.
    Refill,
    /// Allocate space now, and check the free disk space.
    Allocate { need: Need, reply: oneshot::Sender<Result<(), Error>> },
    /// Remove the second spare segment, unless queued appends may need it.
    ReleaseSpare { reply: oneshot::Sender<Result<(), Error>> },
    /// Record how far the log is synced.
    RecordFlushed { reply: oneshot::Sender<Result<(), Error>> },
    /// Remove segments that are known to be removable, unless they have changed.
    Remove { segments: Vec<SegmentInfo>, reply: oneshot::Sender<Result<(), Error>> },
    /// Advise the kernel to evict these file ranges from the page cache.
    EvictFromCache { ranges: Vec<FileRange> },
    /// Write bodies and sync them.
    Insert { bodies: Vec<Body>, reply: oneshot::Sender<Result<(), Error>> },
    /// Seal the body file that is being written.
    FinishBodyFile { reply: oneshot::Sender<Result<(), Error>> },
    /// Save the release mark, unless a higher one is saved.
    SetReleaseMark { entry: u64, reply: oneshot::Sender<Result<(), Error>> },
}
