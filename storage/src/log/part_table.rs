//! Finds parts of an entry in a file from only their rows of its [part table](super::entry::Parts).

use std::ops::Range;

use bytes::Bytes;

use super::entry::{PARTS_HEADER_BYTES, Parts, ROW_BYTES, u32_at};

/// Where the bodies of an entry are in its file. The table follows them.
pub(super) struct PartsLayout {
    count: u16,
    bodies: Range<u64>,
}

/// The unverified rows of consecutive parts.
pub(super) struct TableRows {
    /// The position of the parts in the file.
    pub(super) bodies: Range<u64>,
    /// Where the first of them starts, relative to the entry's first part.
    start: u32,
    rows: Bytes,
}

impl PartsLayout {
    /// Decodes the parts header at the start of `payload`.
    pub(super) fn decode(header: &[u8], payload: Range<u64>) -> Option<Self> {
        let count = Parts::count_of(header);
        let start = payload.start + PARTS_HEADER_BYTES as u64;
        let end = start + u64::from(u32_at(header, 4));

        (end + table_bytes(count) == payload.end).then_some(Self { count, bodies: start..end })
    }

    /// Returns the position of the rows of `parts`, and of the row before them, which tells where they start.
    pub(super) fn rows(&self, parts: &Range<u16>) -> Option<Range<u64>> {
        let table = self.bodies.end;
        (parts.end <= self.count)
            .then(|| table + table_bytes(parts.start.saturating_sub(1))..table + table_bytes(parts.end))
    }

    /// Decodes the bytes at the position that [`Self::rows`] returned.
    pub(super) fn decode_rows(&self, parts: &Range<u16>, mut rows: Bytes) -> Option<TableRows> {
        let start = if parts.start == 0 { 0 } else { u32_at(&rows.split_to(ROW_BYTES), 0) };
        let end = u32_at(rows.last_chunk::<ROW_BYTES>()?, 0);
        let bodies = self.bodies.start + u64::from(start)..self.bodies.start + u64::from(end);

        (start <= end && bodies.end <= self.bodies.end).then_some(TableRows { bodies, start, rows })
    }
}

impl TableRows {
    /// Splits the bytes at [`Self::bodies`] into parts. Returns `None` unless each is certainly intact.
    pub(super) fn split(&self, mut bodies: Bytes) -> Option<Vec<Bytes>> {
        let mut parts = Vec::with_capacity(self.rows.len() / ROW_BYTES);
        let mut start = self.start;

        for row in self.rows.as_chunks::<ROW_BYTES>().0 {
            let end = u32_at(row, 0);
            let length = end.checked_sub(start)? as usize;
            // Rows that the disk has zeroed would pass for those of empty parts.
            if length == 0 || crc32c::crc32c(bodies.get(..length)?) != u32_at(row, 4) {
                return None;
            }
            parts.push(bodies.split_to(length));
            start = end;
        }
        Some(parts)
    }
}

fn table_bytes(rows: u16) -> u64 {
    u64::from(rows) * ROW_BYTES as u64
}
