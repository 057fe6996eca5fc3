//! Scrubbing: rereads sealed segments, bypassing the log's caches, to verify that they are intact.
//!
//! Everything in a file is read, whether it is referenced or not. That takes one sequential pass and needs nothing but
//! the file. Scrubbing only reads; the caller decides what to do about corruption.

use kubemq_runtime::sync::oneshot;

use super::Log;
use super::jobs::ReadJob;
use super::scan::{BufferedFile, read_group};
use super::segment::{self, Header, HeaderStatus, SEGMENT_HEADER_BYTES, SegmentKind};
use super::shared::Shared;
use super::tolerant_scan::{GroupBoundary, ScanEvent, ScanProgress, scan_tolerantly};
use crate::Error;

/// The position in a sealed segment from which scrubbing continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScrubCursor {
    segment: u64,
    boundary: GroupBoundary,
}

impl ScrubCursor {
    /// Returns the position at the start of a segment.
    #[must_use]
    pub const fn start_of(segment: u64) -> Self {
        Self { segment, boundary: GroupBoundary { offset: SEGMENT_HEADER_BYTES as u64, sequence: None } }
    }
}

/// The result of scrubbing one range of a sealed segment.
#[derive(Clone, Debug, Default)]
pub struct ScrubResult {
    /// Bytes that were read.
    pub bytes: u64,
    /// The corruption that was found.
    pub corruptions: Vec<ScrubCorruption>,
    /// The position to continue from, or `None` at the end of the segment.
    pub next: Option<ScrubCursor>,
}

/// Corruption found in a sealed segment.
#[derive(Clone, Debug)]
pub struct ScrubCorruption {
    /// The description and location. Always [`Error::Corrupt`] or [`Error::Unreadable`].
    pub error: Error,
    /// The byte offset in the file.
    pub offset: u64,
    /// The affected entry, if known, and the part number if only one part is affected.
    pub lost: Option<(u64, Option<u16>)>,
}

/// A request to scrub one range of a segment.
pub(crate) struct ScrubJob {
    pub(crate) cursor: ScrubCursor,
    pub(crate) budget: u64,
    pub(crate) reply: oneshot::Sender<Result<ScrubResult, Error>>,
}

impl Log {
    /// Reads and verifies about `budget` bytes of a sealed segment, starting at `cursor`. The result is empty if the
    /// segment has been removed or is not sealed.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error. Corruption is listed in the result instead.
    pub async fn scrub(&self, cursor: ScrubCursor, budget: u64) -> Result<ScrubResult, Error> {
        match self.read(|reply| ReadJob::Scrub(ScrubJob { cursor, budget, reply })).await {
            // The scan cannot continue behind data that the disk does not return.
            Err(error) if error.is_corruption() => {
                let corruption = ScrubCorruption { error, offset: cursor.boundary.offset, lost: None };
                Ok(ScrubResult { bytes: 0, corruptions: vec![corruption], next: None })
            }
            result => result,
        }
    }
}

/// Runs one scrub job.
pub(crate) async fn scrub(shared: &Shared, cursor: ScrubCursor, budget: u64) -> Result<ScrubResult, Error> {
    let segment = shared.index.lock().segments.get(&cursor.segment).filter(|segment| segment.sealed).cloned();
    let Some(segment) = segment else { return Ok(ScrubResult::default()) };
    let expects_footer = segment.kind == SegmentKind::Log || segment.rows.are_in_footer();
    let (file, path, end) = (shared.files.open(&segment.file).await?, &segment.file.path, segment.end);
    let mut reader = BufferedFile::open(&file, path).await?;
    let mut corruptions = Vec::new();
    let corruption_at = |offset, reason: &str| {
        let error = Error::Corrupt { path: path.clone(), offset, reason: reason.to_owned() };
        ScrubCorruption { error, offset, lost: None }
    };
    if cursor.boundary.offset == SEGMENT_HEADER_BYTES as u64 {
        let header = reader.get(0, SEGMENT_HEADER_BYTES).await?;
        if !matches!(Header::decode(&header, cursor.segment, path)?, HeaderStatus::Valid(_)) {
            corruptions.push(corruption_at(0, "the segment header is invalid"));
        }
    }
    let progress = scan_tolerantly(&mut reader, cursor.segment, cursor.boundary, end, budget, |event| {
        if let ScanEvent::Corrupt { offset, reason, lost } = event {
            corruptions.push(ScrubCorruption {
                error: Error::Corrupt { path: path.clone(), offset, reason },
                offset,
                lost,
            });
        }
    });
    let (at, next) = match progress.await? {
        ScanProgress::Paused(boundary) => (boundary, Some(ScrubCursor { boundary, ..cursor })),
        ScanProgress::Finished { at, .. } => {
            if at.offset < end {
                corruptions.push(corruption_at(at.offset, "no valid write group starts at this offset"));
            }
            (GroupBoundary { offset: at.offset.max(end), ..at }, None)
        }
    };
    shared.record_read(cursor.segment, cursor.boundary.offset..at.offset);

    if next.is_none() && expects_footer {
        // The footer may be before or after the recorded end of the groups.
        let is_intact = match segment::read_footer(&file, cursor.segment).await? {
            Some(footer) => read_group(&mut reader, cursor.segment, footer.offset).await?.is_ok(),
            None => false,
        };
        if !is_intact {
            corruptions.push(corruption_at(at.offset, "the segment footer is corrupt"));
        }
    }
    Ok(ScrubResult { bytes: at.offset.saturating_sub(cursor.boundary.offset), corruptions, next })
}
