//! Scans a segment that may be corrupt. Intact frames are emitted, corruption is reported, and the scan continues after
//! it.
//!
//! Scrubbing and salvaging use this. Opening the log does not, because recovery never continues past data that it
//! cannot verify.

use bytes::Bytes;

use super::frame::{FRAME_FIRST_BYTE, FRAME_HEADER_BYTES, Frame, GROUP_HEADER_BYTES, GroupHeader};
use super::scan::{BufferedFile, scan_trailing_data};
use crate::Error;

/// A position between two groups, and the next group's sequence number if known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GroupBoundary {
    pub(crate) offset: u64,
    pub(crate) sequence: Option<u64>,
}

/// What the scan encounters, in file order.
#[derive(Debug)]
pub(crate) enum ScanEvent {
    /// A write group starts at this offset.
    Group(u64),
    /// An intact frame. An entry's parts have their own checksums and may still be corrupt.
    Frame(u64, Frame),
    /// Corrupt data.
    Corrupt {
        offset: u64,
        reason: String,
        /// The affected entry, if known, and the part number if only one part is affected.
        lost: Option<(u64, Option<u16>)>,
    },
}

/// How far a scan got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScanProgress {
    /// The scan can be resumed from this position.
    Paused(GroupBoundary),
    /// There are no more groups. `dirty` tells whether non-zero bytes follow them.
    Finished { at: GroupBoundary, dirty: bool },
}

/// Scans about `budget` bytes of the groups of segment `number`, from `from` up to at most `limit`.
///
/// # Errors
///
/// Fails on an I/O error. Corruption is reported to `visit` instead.
pub(crate) async fn scan_tolerantly(
    reader: &mut BufferedFile<'_>,
    number: u64,
    from: GroupBoundary,
    limit: u64,
    budget: u64,
    mut visit: impl FnMut(ScanEvent),
) -> Result<ScanProgress, Error> {
    let mut at = from;
    while at.offset < limit {
        if at.offset - from.offset >= budget {
            return Ok(ScanProgress::Paused(at));
        }
        let header = reader.get(at.offset, GROUP_HEADER_BYTES).await?;
        let group = GroupHeader::decode(&header, number, at.offset);
        let remaining = reader.len.saturating_sub(at.offset + GROUP_HEADER_BYTES as u64);
        let Some(group) = group.filter(|group| u64::from(group.length) <= remaining) else {
            match find_next(reader, number, at, limit, &mut visit).await? {
                Ok(next) => at = next,
                Err(dirty) => return Ok(ScanProgress::Finished { at, dirty }),
            }
            continue;
        };
        if at.sequence.is_some_and(|sequence| sequence != group.sequence) {
            let reason = "a write group has an unexpected sequence number".to_owned();
            visit(ScanEvent::Corrupt { offset: at.offset, reason, lost: None });
        }
        visit(ScanEvent::Group(at.offset));
        let start = at.offset + GROUP_HEADER_BYTES as u64;
        let body = reader.get(start, group.length as usize).await?;
        emit_frames(&body, start, &mut visit);
        at = GroupBoundary { offset: start + u64::from(group.length), sequence: Some(group.sequence + 1) };
    }
    Ok(ScanProgress::Finished { at, dirty: false })
}

/// Finds the next group after a corrupt group header, and emits the frames in between. If there is no further group,
/// returns whether non-zero bytes follow.
async fn find_next(
    reader: &mut BufferedFile<'_>,
    number: u64,
    at: GroupBoundary,
    limit: u64,
    visit: &mut impl FnMut(ScanEvent),
) -> Result<Result<GroupBoundary, bool>, Error> {
    let trailing = scan_trailing_data(reader, number, at.offset, at.sequence.unwrap_or(0)).await?;
    let (next, reason) = match trailing.group {
        Some(later) => (
            later,
            format!(
                "no valid write group starts at this offset, although the write group at byte {later} \
                 shows that this data had been synced"
            ),
        ),
        // The groups are known to continue up to the limit.
        None if limit < reader.len => (limit, "no valid write group starts at this offset".to_owned()),
        None => return Ok(Err(trailing.is_dirty())),
    };
    visit(ScanEvent::Corrupt { offset: at.offset, reason, lost: None });
    frames_between(reader, at.offset, next, visit).await?;
    Ok(Ok(GroupBoundary { offset: next, sequence: None }))
}

/// Emits all intact frames between two offsets.
pub(crate) async fn frames_between(
    reader: &mut BufferedFile<'_>,
    start: u64,
    end: u64,
    visit: &mut impl FnMut(ScanEvent),
) -> Result<(), Error> {
    let length = usize::try_from(end.saturating_sub(start)).unwrap_or(usize::MAX);
    let bytes = reader.get(start, length).await?;
    let mut position = 0;
    while let Some((skipped, frame)) = find_frame(&bytes, position) {
        position = skipped + FRAME_HEADER_BYTES + frame.payload.len();
        emit_frame(start + skipped as u64, frame, visit);
    }
    Ok(())
}

/// Emits the frames of a group, and reports corruption between them.
fn emit_frames(body: &Bytes, start: u64, visit: &mut impl FnMut(ScanEvent)) {
    let mut at = 0;
    while at < body.len() {
        match Frame::decode(&body.slice(at..)) {
            Ok(frame) => {
                let size = FRAME_HEADER_BYTES + frame.payload.len();
                emit_frame(start + at as u64, frame, visit);
                at += size;
            }
            Err(reason) => {
                visit(ScanEvent::Corrupt { offset: start + at as u64, reason: reason.to_owned(), lost: None });
                at = find_frame(body, at + 1).map_or(body.len(), |(next, _)| next);
            }
        }
    }
}

fn emit_frame(offset: u64, frame: Frame, visit: &mut impl FnMut(ScanEvent)) {
    let index = frame.header.id.index;
    match frame.to_parts() {
        Ok(None) => {}
        Ok(Some((first, parts))) => {
            let bad = (0..parts.count()).filter(|part| parts.get_checked(*part).is_none());
            for part in bad.map(|part| first.saturating_add(part)) {
                let reason = format!("checksum mismatch in part {part} of entry {index}");
                visit(ScanEvent::Corrupt { offset, reason, lost: Some((index, Some(part))) });
            }
        }
        Err(error) => {
            let reason = format!("entry {index}: {error}");
            return visit(ScanEvent::Corrupt { offset, reason, lost: Some((index, None)) });
        }
    }
    visit(ScanEvent::Frame(offset, frame));
}

/// Finds the next intact frame. A message body that itself contains log frames could produce false matches, so only the
/// bytes between the corruption and the next group are searched.
fn find_frame(bytes: &Bytes, from: usize) -> Option<(usize, Frame)> {
    let mut from = from;
    loop {
        let position = from + bytes.get(from..)?.iter().position(|byte| *byte == FRAME_FIRST_BYTE)?;
        if let Ok(frame) = Frame::decode(&bytes.slice(position..)) {
            return Some((position, frame));
        }
        from = position + 1;
    }
}
