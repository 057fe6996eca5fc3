//! A segment file: its name, its header, and the trailer that points to its footer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::entry::u32_at;
use super::extents::Extents;
use super::frame::{FRAME_HEADER_BYTES, Frame, FrameHeader, GROUP_HEADER_BYTES, GroupHeader, Kind};
use super::group::GroupBuilder;
use super::hard_state::HardState;
use super::position::Sample;
use super::rows::{Rows, page};
use crate::Error;
use crate::fs::File;

/// The format version that this program writes.
pub(crate) const VERSION: u32 = 1;
/// The size of the segment header, which precedes the first group.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 64;
/// The size of the trailer at the very end of a sealed segment.
const TRAILER_BYTES: usize = 32;

/// The space preallocated for the footer after a segment's groups. A larger footer takes space from the groups.
pub(crate) const FOOTER_RESERVE_BYTES: u64 = 64 << 10;

const HEADER_MAGIC: &[u8; 8] = b"kmq-log\n";
const TRAILER_MAGIC: &[u8; 8] = b"kmq-end\n";
const EXTENSION: &str = "seg";
const RECYCLABLE_EXTENSION: &str = "free";

/// The kind of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SegmentKind {
    /// Entries and hard state, in write order.
    Log,
    /// Individual parts, looked up by entry and part number.
    Bodies,
}

/// The segment header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) kind: SegmentKind,
    pub(crate) number: u64,
    /// The previous log segment, or 0 if there was none.
    pub(crate) previous: u64,
    /// The sequence number of its first group.
    pub(crate) first_sequence: u64,
    /// The file is recycled, so data of its former segment follows this segment's groups.
    pub(crate) reused: bool,
}

/// The result of decoding the start of a file.
pub(crate) enum HeaderStatus {
    Valid(Header),
    /// Preallocated and not yet written.
    Zero,
    /// The header of the file's former segment: the file was recycled and has not been written since.
    Stale,
    Invalid,
}

impl Header {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(SEGMENT_HEADER_BYTES);
        out.put_slice(HEADER_MAGIC);
        out.put_u32_le(VERSION);
        out.put_u32_le(match self.kind {
            SegmentKind::Log => 0,
            SegmentKind::Bodies => 1,
        });
        out.put_u64_le(self.number);
        out.put_u64_le(self.previous);
        out.put_u64_le(self.first_sequence);
        out.put_u8(u8::from(self.reused));
        out.put_bytes(0, SEGMENT_HEADER_BYTES - 4 - out.len());
        let checksum = crc32c::crc32c(&out);
        out.put_u32_le(checksum);
        out.freeze()
    }

    /// Decodes the start of the file at `path`, whose name identifies it as segment `number`.
    pub(crate) fn decode(bytes: &[u8], number: u64, path: &Path) -> Result<HeaderStatus, Error> {
        let Some(header) = bytes.get(..SEGMENT_HEADER_BYTES) else {
            return Ok(if bytes.iter().all(|byte| *byte == 0) { HeaderStatus::Zero } else { HeaderStatus::Invalid });
        };
        if header.iter().all(|byte| *byte == 0) {
            return Ok(HeaderStatus::Zero);
        }
        if crc32c::crc32c(&header[..SEGMENT_HEADER_BYTES - 4]) != u32_at(header, SEGMENT_HEADER_BYTES - 4)
            || &header[..8] != HEADER_MAGIC
        {
            return Ok(HeaderStatus::Invalid);
        }
        let mut header = &header[8..];
        let found = header.get_u32_le();
        if found != VERSION {
            return Err(Error::UnknownVersion { path: path.to_owned(), found, supported: VERSION });
        }
        let kind = if header.get_u32_le() == 0 { SegmentKind::Log } else { SegmentKind::Bodies };
        let decoded = Self {
            kind,
            number: header.get_u64_le(),
            previous: header.get_u64_le(),
            first_sequence: header.get_u64_le(),
            reused: header.get_u8() != 0,
        };
        Ok(if decoded.number == number { HeaderStatus::Valid(decoded) } else { HeaderStatus::Stale })
    }
}

/// Returns the path of segment `number` in `dir`.
pub(crate) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:012}.{EXTENSION}"))
}

/// Returns the path that a segment's file has while it waits to be recycled.
pub(crate) fn recyclable_path(path: &Path) -> PathBuf {
    path.with_extension(RECYCLABLE_EXTENSION)
}

/// Returns whether `name` is the name of a recyclable file.
pub(crate) fn is_recyclable(name: &str) -> bool {
    name.strip_suffix(RECYCLABLE_EXTENSION).is_some_and(|rest| rest.ends_with('.'))
}

/// Parses the segment number from a file name.
pub(crate) fn number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(EXTENSION)?.strip_suffix('.')?;
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// The summary at the end of a sealed segment.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Footer {
    /// The min and max entry index among its frames, including entries that were truncated later.
    pub(crate) range: Option<(u64, u64)>,
    /// Entries of earlier segments are truncated from this index on.
    pub(crate) truncated_from: Option<u64>,
    /// The number of parts, not counting the first part of each entry.
    pub(crate) parts: u64,
    /// The sparse index of its entries that were not truncated.
    pub(crate) samples: Vec<(u64, Sample)>,
    /// The hard state at the end of the segment.
    pub(crate) state: HardState,
    /// A body file has these in place of samples, which the frame's flag indicates.
    pub(crate) extents: Extents,
}

/// A footer that was read from a file.
pub(crate) struct StoredFooter {
    pub(crate) footer: Footer,
    /// The sequence number of its group.
    pub(crate) sequence: u64,
    /// The offset of its group.
    pub(crate) offset: u64,
    /// The offset of the directory of the segment's rows, if it has any.
    pub(crate) directory: Option<u64>,
}

/// Returns the offset of the directory of rows, if there is one in this footer's `group` at `offset`.
pub(crate) fn directory_offset(group: &GroupBuilder, offset: u64) -> Option<u64> {
    group.frames.get(1).map(|directory| offset + GROUP_HEADER_BYTES as u64 + directory.offset)
}

impl Footer {
    /// Returns the last group of segment `number`: the summary, then its rows.
    pub(crate) fn to_group(&self, number: u64, rows: &Rows) -> GroupBuilder {
        let mut group = GroupBuilder::new();
        group.push(self.to_frame(), None);
        for frame in page::encode_all(number, &rows.in_memory()) {
            group.push(frame, None);
        }
        group
    }

    fn to_frame(&self) -> Frame {
        let mut out = BytesMut::new();
        for (is_present, value) in [
            (self.range.is_some(), self.range.unwrap_or_default().0),
            (self.range.is_some(), self.range.unwrap_or_default().1),
            (self.truncated_from.is_some(), self.truncated_from.unwrap_or_default()),
        ] {
            out.put_u8(u8::from(is_present));
            out.put_u64_le(value);
        }
        out.put_u64_le(self.parts);
        self.state.encode(&mut out);
        for (index, sample) in &self.samples {
            out.put_u64_le(*index);
            out.put_u64_le(sample.segment);
            out.put_u64_le(sample.offset);
            out.put_u64_le(sample.time);
        }
        for extent in &self.extents.0 {
            out.put_u64_le(*extent.start());
            out.put_u64_le(*extent.end());
        }

        Frame::new(Kind::Footer, Default::default(), out.freeze()).with_flag(!self.extents.0.is_empty())
    }

    fn decode(frame: &Frame) -> Option<Self> {
        let mut bytes = frame.payload.clone();
        let mut value = || Some((bytes.try_get_u8().ok()? != 0, bytes.try_get_u64_le().ok()?));
        let (first, last, truncated) = (value()?, value()?, value()?);
        let parts = bytes.try_get_u64_le().ok()?;
        let state = HardState::decode_prefix(&mut bytes)?;

        let mut extents = Extents::default();
        while frame.header.flag && bytes.has_remaining() {
            extents.0.push(bytes.try_get_u64_le().ok()?..=bytes.try_get_u64_le().ok()?);
        }

        let mut samples = Vec::with_capacity(bytes.len() / 32);
        while bytes.has_remaining() {
            let index = bytes.try_get_u64_le().ok()?;
            let segment = bytes.try_get_u64_le().ok()?;
            let offset = bytes.try_get_u64_le().ok()?;
            samples.push((index, Sample { segment, offset, time: bytes.try_get_u64_le().ok()? }));
        }
        let range = first.0.then_some((first.1, last.1));
        Some(Self { range, truncated_from: truncated.0.then_some(truncated.1), parts, samples, state, extents })
    }
}

/// Encodes the trailer of sealed segment `number`, whose footer group is at `offset`.
pub(crate) fn trailer(number: u64, offset: u64) -> Bytes {
    let mut out = BytesMut::with_capacity(TRAILER_BYTES);
    out.put_slice(TRAILER_MAGIC);
    out.put_u64_le(number);
    out.put_u64_le(offset);
    out.put_u32_le(0);
    let checksum = crc32c::crc32c(&out);
    out.put_u32_le(checksum);
    out.freeze()
}

/// Returns the trailer's offset in a file of `len` bytes whose groups end at `end`.
pub(crate) const fn trailer_at(len: u64, end: u64) -> u64 {
    let at = len.saturating_sub(TRAILER_BYTES as u64);
    if at < end { end } else { at }
}

/// Reads a sealed segment's footer, without its rows, through its trailer. Returns `None` if either is invalid. The
/// segment's frames hold the same information but take longer to read.
pub(crate) async fn read_footer(file: &Arc<dyn File>, number: u64) -> Result<Option<StoredFooter>, Error> {
    let len = file.len().await?;
    let Some(at) = len.checked_sub(TRAILER_BYTES as u64) else { return Ok(None) };
    let bytes = file.read_at(at, TRAILER_BYTES).await?;
    if bytes.len() < TRAILER_BYTES
        || &bytes[..8] != TRAILER_MAGIC
        || crc32c::crc32c(&bytes[..TRAILER_BYTES - 4]) != u32_at(&bytes, TRAILER_BYTES - 4)
    {
        return Ok(None);
    }
    let mut rest = &bytes[8..];
    if rest.get_u64_le() != number {
        return Ok(None);
    }
    let offset = rest.get_u64_le();
    let length = usize::try_from(at.saturating_sub(offset)).unwrap_or(usize::MAX);
    // The group ends before the trailer, possibly with preallocated space in between.
    let group_header = file.read_at(offset, GROUP_HEADER_BYTES.min(length)).await?;
    let Some(group) = GroupHeader::decode(&group_header, number, offset) else { return Ok(None) };

    let start = offset + GROUP_HEADER_BYTES as u64;
    let frame = read_frame(file, start).await?;
    let Some(frame) = frame.filter(|frame| frame.header.kind == Kind::Footer) else { return Ok(None) };
    let directory = (group.frames > 1).then_some(start + frame.size());
    Ok(Footer::decode(&frame).map(|footer| StoredFooter { footer, sequence: group.sequence, offset, directory }))
}

/// Reads the frame at `offset`, if there is a valid one.
pub(crate) async fn read_frame(file: &Arc<dyn File>, offset: u64) -> Result<Option<Frame>, Error> {
    let Ok(header) = FrameHeader::decode(&file.read_at(offset, FRAME_HEADER_BYTES).await?) else { return Ok(None) };
    let length = FRAME_HEADER_BYTES + header.length;
    if offset + length as u64 > file.len().await? {
        return Ok(None);
    }

    Ok(Frame::decode(&file.read_at(offset, length).await?).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_numbers_are_parsed_from_file_names() {
        let name = path(Path::new("d"), 42);
        assert_eq!(number(name.file_name().unwrap().to_str().unwrap()), Some(42));
        for other in ["", ".seg", "x.seg", "1.tmp", "+1.seg", "1"] {
            assert_eq!(number(other), None, "{other}");
        }
    }

    #[test]
    fn headers_are_classified_correctly() {
        let header = Header { kind: SegmentKind::Bodies, number: 3, previous: 2, first_sequence: 9, reused: true };
        let path = Path::new("3.seg");
        let bytes = header.encode();
        assert_eq!(bytes.len(), SEGMENT_HEADER_BYTES);
        assert!(matches!(Header::decode(&bytes, 3, path), Ok(HeaderStatus::Valid(read)) if read == header));
        assert!(matches!(Header::decode(&bytes, 4, path), Ok(HeaderStatus::Stale)));
        assert!(matches!(Header::decode(&[0; SEGMENT_HEADER_BYTES], 3, path), Ok(HeaderStatus::Zero)));
        assert!(matches!(Header::decode(&[7; SEGMENT_HEADER_BYTES], 3, path), Ok(HeaderStatus::Invalid)));
        let mut newer = bytes.to_vec();
        newer[8] = 2;
        let checksum = crc32c::crc32c(&newer[..SEGMENT_HEADER_BYTES - 4]);
        newer[SEGMENT_HEADER_BYTES - 4..].copy_from_slice(&checksum.to_le_bytes());
        assert!(matches!(Header::decode(&newer, 3, path), Err(Error::UnknownVersion { found: 2, .. })));
    }
}
