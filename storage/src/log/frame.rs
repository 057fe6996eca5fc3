//! The log's on-disk format: frames, and the write groups that one fdatasync makes durable.
//!
//! A frame is a fixed-size header and a payload. The checksum of an entry's frame covers the frame header and the parts
//! header, which contains the checksum of the part table, which in turn contains the checksum of each part. One message
//! can therefore be verified without reading its neighbors. For other frames, the checksum covers the whole payload.
//!
//! A group header's checksum includes the segment number, the group's offset and the checksums of its frames, so
//! leftovers of an earlier file in the same blocks are never mistaken for a group.

use std::ops::Range;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::entry::{self, Entry, EntryKind, LogId, Parts, Vote, u32_at};
use super::hard_state::HardState;
use crate::Error;

/// The size of a frame header.
pub(crate) const FRAME_HEADER_BYTES: usize = 48;
/// The size of a group header.
pub(crate) const GROUP_HEADER_BYTES: usize = 40;

const FRAME_TAG: u32 = 0x464D_424B;
const GROUP_TAG: u32 = 0x474D_424B;

/// The kind of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Entry(EntryKind),
    /// The complete hard state, at the start of a segment.
    State,
    Vote,
    NodeId,
    Truncate,
    Purge,
    Committed,
    Snapshot,
    /// An empty frame. It exists only so that its group's header records how far the file was synced.
    Mark,
    /// One part of an entry whose own frame is in another segment or not stored at all.
    Body,
    /// Several consecutive parts of such an entry, encoded like an entry's.
    Bodies,
    /// The summary of a segment, at its end.
    Footer,
    /// A page of the segment's row index, or their directory. They follow the summary.
    Rows,
}

impl Kind {
    const fn code(self) -> u8 {
        match self {
            Self::Entry(EntryKind::Blank) => 1,
            Self::Entry(EntryKind::Normal) => 2,
            Self::Entry(EntryKind::Membership) => 3,
            Self::State => 16,
            Self::Vote => 17,
            Self::NodeId => 18,
            Self::Truncate => 19,
            Self::Purge => 20,
            Self::Committed => 21,
            Self::Snapshot => 22,
            Self::Mark => 23,
            Self::Body => 24,
            Self::Footer => 25,
            Self::Rows => 26,
            Self::Bodies => 27,
        }
    }

    const fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            1 => Self::Entry(EntryKind::Blank),
            2 => Self::Entry(EntryKind::Normal),
            3 => Self::Entry(EntryKind::Membership),
            16 => Self::State,
            17 => Self::Vote,
            18 => Self::NodeId,
            19 => Self::Truncate,
            20 => Self::Purge,
            21 => Self::Committed,
            22 => Self::Snapshot,
            23 => Self::Mark,
            24 => Self::Body,
            25 => Self::Footer,
            26 => Self::Rows,
            27 => Self::Bodies,
            _ => return None,
        })
    }

    /// Returns the prefix of the payload that the frame's own checksum covers.
    fn covered(self, payload: &[u8]) -> &[u8] {
        match self {
            Self::Entry(_) | Self::Bodies => payload.get(..entry::PARTS_HEADER_BYTES).unwrap_or(payload),
            _ => payload,
        }
    }
}

/// A frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub(crate) kind: Kind,
    pub(crate) flag: bool,
    /// The Raft group; always 0 so far.
    pub(crate) group: u16,
    pub(crate) id: LogId,
    pub(crate) time: u64,
    /// The payload's length.
    pub(crate) length: usize,
    checksum: u32,
}

/// A frame: a header and a payload.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) header: FrameHeader,
    pub(crate) payload: Bytes,
}

impl Frame {
    pub(crate) fn new(kind: Kind, id: LogId, payload: Bytes) -> Self {
        let header = FrameHeader { kind, flag: false, group: 0, id, time: 0, length: payload.len(), checksum: 0 };
        Self { header, payload }
    }

    pub(crate) fn with_flag(mut self, flag: bool) -> Self {
        self.header.flag = flag;
        self
    }

    pub(crate) fn with_time(mut self, time: u64) -> Self {
        self.header.time = time;
        self
    }

    pub(crate) fn entry(entry: &Entry) -> Self {
        let payload = entry.parts.as_bytes().clone();
        Self::new(Kind::Entry(entry.kind), entry.id, payload).with_time(entry.time)
    }

    pub(crate) fn state(state: &HardState) -> Self {
        let mut out = BytesMut::new();
        state.encode(&mut out);
        Self::new(Kind::State, LogId::default(), out.freeze())
    }

    pub(crate) fn vote(vote: Vote) -> Self {
        let id = LogId { term: vote.term, node: vote.node, index: 0 };
        Self::new(Kind::Vote, id, Bytes::new()).with_flag(vote.committed)
    }

    pub(crate) fn node_id(node: u64) -> Self {
        Self::new(Kind::NodeId, LogId { term: 0, node, index: 0 }, Bytes::new())
    }

    /// Returns a truncation frame that makes `last` the last entry, or discards all entries for `None`.
    pub(crate) fn truncate(last: Option<LogId>) -> Self {
        Self::new(Kind::Truncate, last.unwrap_or_default(), Bytes::new()).with_flag(last.is_some())
    }

    /// Applies the frame to the hard state. Returns the index from which it discards entries, if it is a truncation or
    /// a purge beyond the last entry. The writer and recovery both call this, and so arrive at the same state.
    pub(crate) fn apply_to(&self, state: &mut HardState) -> Result<Option<u64>, &'static str> {
        let FrameHeader { kind, flag, id, .. } = self.header;
        match kind {
            Kind::Entry(_) => state.last = Some(id),
            Kind::State => {
                *state = HardState::decode_prefix(&mut self.payload.clone()).ok_or("hard state is malformed")?;
            }
            Kind::Vote => state.vote = Vote { term: id.term, node: id.node, committed: flag },
            Kind::NodeId => state.node_id = Some(id.node),
            Kind::Truncate => {
                let last = flag.then_some(id);
                state.last =
                    last.filter(|last| state.purged.is_none_or(|purged| purged.index < last.index)).or(state.purged);
                return Ok(Some(last.map_or(0, |last| last.index + 1)));
            }
            Kind::Purge => {
                state.purged = Some(id);
                let next = state.last.map_or(0, |last| last.index + 1);
                if next <= id.index {
                    state.last = Some(id);
                    return Ok(Some(next));
                }
            }
            Kind::Committed => state.committed = Some(id),
            Kind::Snapshot => {
                let name = std::str::from_utf8(&self.payload).map_err(|_| "a snapshot name is not valid UTF-8")?;
                state.snapshot = Some((id, name.to_owned()));
            }
            Kind::Mark | Kind::Body | Kind::Bodies | Kind::Footer | Kind::Rows => {}
        }
        Ok(None)
    }

    /// Returns the frame's size on disk.
    pub(crate) fn size(&self) -> u64 {
        (FRAME_HEADER_BYTES + self.payload.len()) as u64
    }

    /// Appends the header to `out` and returns the frame's checksum.
    pub(crate) fn encode_header(&self, out: &mut BytesMut) -> u32 {
        let start = out.len();
        out.put_u32_le(FRAME_TAG);
        out.put_u32_le(0);
        // The length always fits, because parts are limited to 2 GiB.
        out.put_u32_le(u32::try_from(self.payload.len()).unwrap_or(u32::MAX));
        out.put_u8(self.header.kind.code());
        out.put_u8(u8::from(self.header.flag));
        out.put_u16_le(self.header.group);
        out.put_u64_le(self.header.id.term);
        out.put_u64_le(self.header.id.node);
        out.put_u64_le(self.header.id.index);
        out.put_u64_le(self.header.time);
        let checksum = frame_checksum(&out[start..], self.header.kind.covered(&self.payload));
        out[start + 4..start + 8].copy_from_slice(&checksum.to_le_bytes());
        checksum
    }

    /// Decodes the frame at the start of `bytes`, or returns the reason why it is invalid.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, &'static str> {
        let header = FrameHeader::decode(bytes)?;
        if bytes.len() < FRAME_HEADER_BYTES + header.length {
            return Err("a frame is truncated");
        }
        let payload = bytes.slice(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + header.length);
        if !header.is_intact(&bytes[..FRAME_HEADER_BYTES + header.length]) {
            return Err("checksum mismatch in a frame");
        }
        Ok(Self { header, payload })
    }

    pub(crate) const fn checksum(&self) -> u32 {
        self.header.checksum
    }

    /// Returns the numbers of the parts in a frame of a body file. Any other frame has none.
    pub(crate) fn body_parts(&self) -> Range<u16> {
        self.header.body_parts(&self.payload)
    }

    /// Returns the payload's parts and the number of the first, if they have checksums of their own. Verifies the part
    /// table but not the parts.
    pub(crate) fn to_parts(&self) -> Result<Option<(u16, Parts)>, Error> {
        if !matches!(self.header.kind, Kind::Entry(_) | Kind::Bodies) {
            return Ok(None);
        }
        Ok(Some((self.body_parts().start, Parts::decode_table(self.payload.clone())?)))
    }

    /// Verifies and returns some of the [parts](Self::body_parts) in a frame of a body file.
    pub(crate) fn bodies(&self, wanted: Range<u16>) -> Result<Vec<Bytes>, &'static str> {
        let Some((first, parts)) = self.to_parts().map_err(|_| "a part table is corrupt")? else {
            return Ok(vec![self.payload.clone()]);
        };
        wanted.map(|part| parts.get_checked(part - first).ok_or("checksum mismatch in a part")).collect()
    }

    /// Decodes the entry in an entry frame. Verifies the part table but not the parts.
    pub(crate) fn to_entry(&self) -> Result<Option<Entry>, Error> {
        let Kind::Entry(kind) = self.header.kind else { return Ok(None) };
        let parts = Parts::decode_table(self.payload.clone())?;
        Ok(Some(Entry { id: self.header.id, time: self.header.time, kind, parts }))
    }
}

impl FrameHeader {
    /// Decodes the header at the start of `bytes` without verifying the checksum, which also covers the payload.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        let Some(mut header) = bytes.get(..FRAME_HEADER_BYTES) else { return Err("a frame is truncated") };
        if header.get_u32_le() != FRAME_TAG {
            return Err("a frame has an invalid tag");
        }
        let checksum = header.get_u32_le();
        let length = header.get_u32_le() as usize;
        let kind = Kind::from_code(header.get_u8()).ok_or("a frame has an unknown kind")?;
        let flag = header.get_u8() != 0;
        let group = header.get_u16_le();
        let id = LogId { term: header.get_u64_le(), node: header.get_u64_le(), index: header.get_u64_le() };
        Ok(Self { kind, flag, group, id, time: header.get_u64_le(), length, checksum })
    }

    /// Verifies the checksum, given the frame's bytes as far as it covers them.
    pub(crate) fn is_intact(&self, frame: &[u8]) -> bool {
        let (header, payload) = frame.split_at(FRAME_HEADER_BYTES);
        frame_checksum(header, self.kind.covered(payload)) == self.checksum
    }

    /// Like [`Frame::body_parts`], given the payload.
    pub(crate) fn body_parts(&self, payload: &[u8]) -> Range<u16> {
        let first = u16::try_from(self.id.node).unwrap_or(u16::MAX);
        match self.kind {
            Kind::Body => first..first.saturating_add(1),
            Kind::Bodies => first..first.saturating_add(Parts::count_of(payload)),
            _ => 0..0,
        }
    }
}

/// Computes a frame's checksum over the header, except the checksum field, and the covered part of the payload.
fn frame_checksum(header: &[u8], covered: &[u8]) -> u32 {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..4]), &header[8..FRAME_HEADER_BYTES]);
    crc32c::crc32c_append(checksum, covered)
}

/// The header of a write group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct GroupHeader {
    /// The total size of the frames that follow.
    pub(crate) length: u32,
    /// The number of frames.
    pub(crate) frames: u32,
    /// The offset up to which the file was synced when the group was written.
    pub(crate) synced_to: u64,
    /// The group's sequence number, which continues across segments.
    pub(crate) sequence: u64,
    /// A checksum of the frames' checksums.
    pub(crate) checksums: u32,
}

impl GroupHeader {
    /// Encodes the header for a group at `offset` in segment `number`.
    pub(crate) fn encode(&self, number: u64, offset: u64) -> Bytes {
        let mut out = BytesMut::with_capacity(GROUP_HEADER_BYTES);
        out.put_u32_le(GROUP_TAG);
        out.put_u32_le(0);
        out.put_u32_le(self.length);
        out.put_u32_le(self.frames);
        out.put_u64_le(self.synced_to);
        out.put_u64_le(self.sequence);
        out.put_u32_le(self.checksums);
        out.put_u32_le(0);
        let checksum = group_checksum(&out, number, offset);
        out[4..8].copy_from_slice(&checksum.to_le_bytes());
        out.freeze()
    }

    /// Decodes the header of the group at `offset` in segment `number`, if there is a valid one.
    pub(crate) fn decode(bytes: &[u8], number: u64, offset: u64) -> Option<Self> {
        let mut header = bytes.get(..GROUP_HEADER_BYTES)?;
        if !is_group(header) || group_checksum(header, number, offset) != u32_at(header, 4) {
            return None;
        }
        header.advance(8);
        Some(Self {
            length: header.get_u32_le(),
            frames: header.get_u32_le(),
            synced_to: header.get_u64_le(),
            sequence: header.get_u64_le(),
            checksums: header.get_u32_le(),
        })
    }
}

/// Returns whether `bytes` starts with the group tag.
pub(crate) fn is_group(bytes: &[u8]) -> bool {
    bytes.len() >= 4 && u32_at(bytes, 0) == GROUP_TAG
}

/// The first byte of a group, used to search for one.
pub(crate) const GROUP_FIRST_BYTE: u8 = GROUP_TAG.to_le_bytes()[0];

/// The first byte of a frame, used to search for one.
pub(crate) const FRAME_FIRST_BYTE: u8 = FRAME_TAG.to_le_bytes()[0];

fn group_checksum(header: &[u8], number: u64, offset: u64) -> u32 {
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&number.to_le_bytes()), &offset.to_le_bytes());
    crc32c::crc32c_append(checksum, &header[8..GROUP_HEADER_BYTES])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (Bytes, Entry) {
        let mut parts = Parts::builder();
        parts.push(b"hello");
        let id = LogId { term: 2, node: 3, index: 4 };
        let entry = Entry { id, time: 5, kind: EntryKind::Normal, parts: parts.finish() };
        let frame = Frame::entry(&entry);
        let mut out = BytesMut::new();
        frame.encode_header(&mut out);
        out.put_slice(&frame.payload);
        (out.freeze(), entry)
    }

    #[test]
    fn every_bit_flip_in_a_frame_is_detected() {
        let (bytes, entry) = sample();
        assert_eq!(Frame::decode(&bytes).unwrap().to_entry().unwrap(), Some(entry));
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = Frame::decode(&bad.into()).ok().and_then(|frame| frame.to_entry().ok().flatten());
            let intact = read.is_some_and(|entry| entry.parts.check().is_ok());
            assert!(!intact, "bit {bit}");
        }
    }

    #[test]
    fn a_group_is_valid_only_where_it_was_written() {
        let group = GroupHeader { length: 1, frames: 2, synced_to: 3, sequence: 4, checksums: 5 };
        let bytes = group.encode(7, 64);
        assert_eq!(GroupHeader::decode(&bytes, 7, 64), Some(group));
        assert_eq!(GroupHeader::decode(&bytes, 8, 64), None);
        assert_eq!(GroupHeader::decode(&bytes, 7, 65), None);
        for bit in 0..(GROUP_HEADER_BYTES - 4) * 8 {
            let mut bad = bytes.to_vec();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(GroupHeader::decode(&bad, 7, 64), None, "bit {bit}");
        }
    }
}
