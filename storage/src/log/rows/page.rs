//! The encoding of rows in a footer: a directory frame, followed by a frame for each page.

use std::sync::Arc;

use prost::Message as _;

use super::Row;
use crate::LogId;
use crate::log::frame::{Frame, Kind};

/// Rows per page. A row takes about six bytes.
const PAGE_ROWS: usize = 256;

/// Sorted rows, by column.
#[derive(prost::Message)]
struct Columns {
    /// The difference from the entry of the previous row.
    #[prost(uint64, repeated, tag = "1")]
    entries: Vec<u64>,
    #[prost(uint32, repeated, tag = "2")]
    firsts: Vec<u32>,
    #[prost(uint32, repeated, tag = "3")]
    counts: Vec<u32>,
    #[prost(uint32, repeated, tag = "4")]
    lengths: Vec<u32>,
    /// The distance from the end of the previous row.
    #[prost(sint64, repeated, tag = "5")]
    gaps: Vec<i64>,
}

/// Encodes the sorted rows of a segment. The directory's offsets are relative to its own end.
pub(crate) fn encode_all(segment: u64, rows: &[Row]) -> Vec<Frame> {
    let mut frames = Vec::new();
    let mut directory = Vec::new();
    let mut offset = 0;
    for page in rows.chunks(PAGE_ROWS) {
        let frame = encode(segment, page);
        let length = u32::try_from(frame.size()).unwrap_or(u32::MAX);
        directory.push(Row { count: 0, length, offset, ..page[0] });
        offset += frame.size();
        frames.push(frame);
    }

    if !directory.is_empty() {
        frames.insert(0, encode(segment, &directory));
    }
    frames
}

fn encode(segment: u64, rows: &[Row]) -> Frame {
    let mut columns = Columns::default();
    let mut previous = Row::default();
    for row in rows {
        columns.entries.push(row.entry - previous.entry);
        columns.firsts.push(row.first.into());
        columns.counts.push(row.count.into());
        columns.lengths.push(row.length);
        columns.gaps.push(row.offset.wrapping_sub(previous.bytes().end).cast_signed());
        previous = *row;
    }

    // The number keeps a page from being mistaken for one of the segment that recycles the file.
    Frame::new(Kind::Rows, LogId { index: segment, ..LogId::default() }, columns.encode_to_vec().into())
}

/// Decodes a page or a directory, and adds `base` to its offsets.
pub(crate) fn decode(segment: u64, frame: Frame, base: u64) -> Option<Arc<[Row]>> {
    if frame.header.kind != Kind::Rows || frame.header.id.index != segment {
        return None;
    }
    let columns = Columns::decode(frame.payload).ok()?;

    let mut rows = Vec::with_capacity(columns.entries.len());
    let mut previous = Row { offset: base, ..Row::default() };
    for (position, difference) in columns.entries.iter().enumerate() {
        previous = Row {
            entry: previous.entry.checked_add(*difference)?,
            first: u16::try_from(*columns.firsts.get(position)?).ok()?,
            count: u16::try_from(*columns.counts.get(position)?).ok()?,
            length: *columns.lengths.get(position)?,
            offset: previous.bytes().end.checked_add_signed(*columns.gaps.get(position)?)?,
        };
        rows.push(previous);
    }
    Some(rows.into())
}
