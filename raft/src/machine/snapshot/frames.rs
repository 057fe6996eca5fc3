//! The frames of a snapshot transfer.

use bytes::Bytes;
use kubemq_storage::log::Body;

use super::{MAX_FRAME_BYTES, MAX_FRAME_CHUNKS};
use crate::network::PeerFrame;
use crate::network::frame::{Kind, Reader, Writer};
use crate::state_machine::PartRange;
use crate::types::{self, Malformed};

/// Packs state chunks into frames.
pub(super) struct StateFrameBuilder {
    kind: Kind,
    chunks: Vec<Bytes>,
    bytes: usize,
}

impl StateFrameBuilder {
    pub(super) fn new(kind: Kind) -> Self {
        Self { kind, chunks: Vec::new(), bytes: 0 }
    }

    pub(super) fn push(&mut self, chunk: Bytes) -> Option<PeerFrame> {
        self.bytes += chunk.len();
        self.chunks.push(chunk);
        if self.bytes >= MAX_FRAME_BYTES || self.chunks.len() >= MAX_FRAME_CHUNKS { self.finish() } else { None }
    }

    pub(super) fn finish(&mut self) -> Option<PeerFrame> {
        if self.chunks.is_empty() {
            return None;
        }
        self.bytes = 0;
        debug_assert!(self.chunks.len() <= MAX_FRAME_CHUNKS, "a frame has too many chunks");
        Some(Writer::new(self.kind).finish_with_bodies(std::mem::take(&mut self.chunks)))
    }
}

/// Packs bodies into frames.
#[derive(Default)]
pub(super) struct BodyFrameBuilder {
    bodies: Vec<Body>,
    bytes: usize,
}

impl BodyFrameBuilder {
    pub(super) fn push(&mut self, body: Body) -> Option<PeerFrame> {
        self.bytes += body.bytes.len();
        self.bodies.push(body);
        if self.bytes >= MAX_FRAME_BYTES || self.bodies.len() >= MAX_FRAME_CHUNKS { self.finish() } else { None }
    }

    pub(super) fn finish(&mut self) -> Option<PeerFrame> {
        if self.bodies.is_empty() {
            return None;
        }
        self.bytes = 0;
        debug_assert!(self.bodies.len() <= MAX_FRAME_CHUNKS, "a frame has too many bodies");
        let mut writer = Writer::new(Kind::SnapshotBodies);
        writer.u32(types::length(self.bodies.len()));
        let mut chunks = Vec::with_capacity(self.bodies.len());
        for body in self.bodies.drain(..) {
            writer.u64(body.entry).u16(body.part).u64(body.time).u32(checksum(&body));
            chunks.push(body.bytes);
        }
        Some(writer.finish_with_bodies(chunks))
    }
}

/// The checksum also covers the body's entry, part and time, so that one body cannot be mistaken for another.
fn checksum(body: &Body) -> u32 {
    let mut sum = crc32c::crc32c(&body.entry.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &body.part.to_le_bytes());
    sum = crc32c::crc32c_append(sum, &body.time.to_le_bytes());
    crc32c::crc32c_append(sum, &body.bytes)
}

pub(super) fn read_bodies(mut reader: Reader) -> Result<Vec<Body>, Malformed> {
    let count = reader.u32()?;
    let mut bodies = Vec::new();
    for _ in 0..count {
        let entry = reader.u64()?;
        let part = reader.u16()?;
        let time = reader.u64()?;
        let sum = reader.u32()?;
        let body = Body { entry, part, time, bytes: reader.body()? };
        if checksum(&body) != sum {
            return Err(Malformed);
        }
        bodies.push(body);
    }
    reader.end()?;
    Ok(bodies)
}

pub(super) fn write_ranges(kind: Kind, ranges: &[PartRange]) -> PeerFrame {
    let mut writer = Writer::new(kind);
    writer.u32(types::length(ranges.len()));
    for range in ranges {
        writer.u64(range.entry).u16(range.first).u16(range.count);
        if kind == Kind::SnapshotReferenced {
            writer.u32(range.bytes);
        }
    }
    writer.finish()
}

pub(super) fn read_ranges(mut reader: Reader, has_sizes: bool) -> Result<Vec<PartRange>, Malformed> {
    let count = reader.u32()?;
    let mut ranges = Vec::new();
    for _ in 0..count {
        ranges.push(PartRange {
            entry: reader.u64()?,
            first: reader.u16()?,
            count: reader.u16()?,
            bytes: if has_sizes { reader.u32()? } else { 0 },
        });
    }
    reader.end()?;
    Ok(ranges)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_bodies_are_rejected() {
        let body = |entry, bytes: &'static [u8]| Body { entry, part: 3, time: 9, bytes: Bytes::from_static(bytes) };
        let mut builder = BodyFrameBuilder::default();
        assert!(builder.push(body(1, b"one")).is_none());
        assert!(builder.push(body(2, b"")).is_none());
        let frame = builder.finish().unwrap();
        let read = |frame: PeerFrame| read_bodies(Reader::expect_kind(frame, Kind::SnapshotBodies)?);
        assert_eq!(read(frame.clone()), Ok(vec![body(1, b"one"), body(2, b"")]));
        for bit in 16..frame.head.len() * 8 {
            let mut head = frame.head.to_vec();
            head[bit / 8] ^= 1 << (bit % 8);
            let corrupt = PeerFrame { head: head.into(), bodies: frame.bodies.clone() };
            assert_eq!(read(corrupt), Err(Malformed), "bit {bit} of the head");
        }
        let mut swapped = frame;
        swapped.bodies.swap(0, 1);
        assert_eq!(read(swapped), Err(Malformed), "swapped bodies are detected");
    }

    #[test]
    fn a_large_body_is_sent_in_its_own_frame() {
        let mut builder = BodyFrameBuilder::default();
        let large = Body { entry: 1, part: 1, time: 1, bytes: vec![1; MAX_FRAME_BYTES].into() };
        assert_eq!(builder.push(large).unwrap().bodies.len(), 1);
        assert!(builder.finish().is_none());
    }

    #[test]
    fn ranges_round_trip() {
        let range = |entry, first, count| PartRange { entry, first, count, bytes: 0 };
        let ranges = [range(7, 1, 3), range(u64::MAX, 9, 1)];
        let frame = write_ranges(Kind::SnapshotMissing, &ranges);
        assert_eq!(
            read_ranges(Reader::expect_kind(frame.clone(), Kind::SnapshotMissing).unwrap(), false),
            Ok(ranges.to_vec())
        );
        assert!(Reader::expect_kind(frame, Kind::SnapshotReferenced).is_err());
    }
}
