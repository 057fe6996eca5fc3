//! Reads some parts of a log entry without the rest: its header, their rows of the part table, and their bytes.
//!
//! The table's checksum cannot be verified that way, but a wrong row fails the checksum of its part. After any failure
//! the whole entry is read, which finds out exactly what is corrupt.

use std::ops::Range;

use super::entries;
use super::locate::Piece;
use super::parts::MAX_PART_GAP_BYTES;
use super::row_cursor::RowCursor;
use super::window::Window;
use crate::Error;
use crate::log::PartsRead;
use crate::log::chunk::{MIN_CHUNK_BYTES, copy_if_small};
use crate::log::entry::PARTS_HEADER_BYTES;
use crate::log::frame::{FRAME_HEADER_BYTES, Kind};
use crate::log::jobs::{Caches, SpanResults};
use crate::log::part_table::PartsLayout;
use crate::log::position::ROW_INTERVAL_BYTES;
use crate::log::shared::Shared;

/// An entry of up to this size is read with one call.
const SMALL_ENTRY_BYTES: u64 = 2 << 10;
/// Rows of a part table that are at most this far apart are read with one call.
const MAX_TABLE_GAP_BYTES: u64 = 1 << 10;
/// The frame header and the parts header, which the frame's checksum covers.
const HEADERS_BYTES: u64 = (FRAME_HEADER_BYTES + PARTS_HEADER_BYTES) as u64;

/// An offset from which the frames lead to `entry` before any other entry.
#[derive(Clone, Copy)]
struct Start {
    entry: u64,
    offset: u64,
}

/// An entry whose headers are verified.
struct FoundEntry {
    time: u64,
    frame: Range<u64>,
    layout: PartsLayout,
}

/// Serves the pieces of one job that are in no body file.
pub(super) struct EntryReader<'a> {
    shared: &'a Shared,
    caches: Caches,
    rows: RowCursor<'a>,
    window: Option<Window<'a>>,
    /// What follows the entry that was last found in the window's segment.
    next: Option<Start>,
}

impl<'a> EntryReader<'a> {
    pub(super) fn new(shared: &'a Shared, caches: Caches) -> Self {
        Self { shared, caches, rows: RowCursor::new(shared), window: None, next: None }
    }

    pub(super) async fn read(&mut self, entry: u64, pieces: &[Piece<'_>]) -> Result<SpanResults, Error> {
        let mut budget = None;
        if self.caches == Caches::Use {
            let index = self.shared.index.lock();
            if let Some(cached) = index.tail_entry(entry) {
                drop(index);
                let missing = |piece: &Piece<'_>| Error::NotFound { entry, part: piece.parts.end - 1 };
                return Ok(pieces.iter().map(|it| cached.parts(it.parts.clone()).ok_or_else(|| missing(it))).collect());
            }
            let cached = index.read_ahead.find(entry).map(|chunk| chunk.bytes);
            budget = cached.or_else(|| index.read_ahead.budget_after_chunk(entry));
        } else {
            self.shared.index.lock().read_ahead.retain(|chunk| chunk.lookup(entry).is_none());
        }

        if budget.is_none()
            && let Some(results) = self.read_only_parts(entry, pieces).await
        {
            return Ok(results);
        }

        let chunk = entries::read(self.shared, entry, budget.unwrap_or(MIN_CHUNK_BYTES)).await?;
        Ok(pieces.iter().map(|piece| chunk.parts(entry, piece.parts.clone())).collect())
    }

    /// Returns `None` if the whole entry should be read instead.
    async fn read_only_parts(&mut self, entry: u64, pieces: &[Piece<'_>]) -> Option<SpanResults> {
        let FoundEntry { time, frame, layout } = self.find(entry).await?;
        let window = self.window.as_mut()?;
        let entry_bytes = frame.end - frame.start;
        if entry_bytes <= SMALL_ENTRY_BYTES {
            window.get(frame, 0).await.ok()?;
        }

        let rows: Vec<Range<u64>> = pieces.iter().map(|piece| layout.rows(&piece.parts)).collect::<Option<_>>()?;
        let mut tables = Vec::with_capacity(pieces.len());
        for (position, piece) in pieces.iter().enumerate() {
            let bytes = window.get_first(&rows[position..], MAX_TABLE_GAP_BYTES).await.ok()?;
            tables.push(layout.decode_rows(&piece.parts, bytes)?);
        }

        let bodies: Vec<Range<u64>> = tables.iter().map(|table| table.bodies.clone()).collect();
        if let [only] = bodies.as_slice()
            && self.caches == Caches::Use
        {
            let streak = self.shared.index.lock().read_ahead.extend_streak(window.segment.number, only.clone());
            if streak >= entry_bytes.max(MIN_CHUNK_BYTES) {
                return None;
            }
        }

        let mut results = Vec::with_capacity(pieces.len());
        for (position, table) in tables.iter().enumerate() {
            let mut bytes = table.split(window.get_first(&bodies[position..], MAX_PART_GAP_BYTES).await.ok()?)?;
            copy_if_small(&mut bytes, window.buffer_bytes());
            results.push(Ok(PartsRead { time, bytes }));
        }
        Some(results)
    }

    async fn find(&mut self, entry: u64) -> Option<FoundEntry> {
        let mut next = self.nearest_start(entry).await?;
        let window = self.window.as_mut()?;

        loop {
            let distance = if next.entry == entry { 0 } else { ROW_INTERVAL_BYTES };
            let (header, frame) = window.frame_at(next.offset, next.offset + distance + HEADERS_BYTES).await.ok()??;
            next.offset = frame.end;
            if !matches!(header.kind, Kind::Entry(_)) {
                continue;
            }

            // The length of a frame that is skipped must be right too, or bytes of a message could pass for a frame.
            let headers = window.get(frame.start..frame.start + HEADERS_BYTES, 0).await.ok()?;
            if header.id.index != next.entry || !header.is_intact(&headers) {
                return None;
            }
            next.entry += 1;

            if header.id.index == entry {
                self.next = Some(next);
                let payload = frame.start + FRAME_HEADER_BYTES as u64..frame.end;
                let layout = PartsLayout::decode(&headers[FRAME_HEADER_BYTES..], payload)?;
                return Some(FoundEntry { time: header.time, frame, layout });
            }
        }
    }

    /// Opens the segment that holds `entry`, and returns the last known position before it.
    async fn nearest_start(&mut self, entry: u64) -> Option<Start> {
        let (segment, span) = {
            let index = self.shared.index.lock();
            (index.segment_of(entry)?.clone(), *index.positions.spans(entry, 0).first()?)
        };
        let row = self.rows.neighbors(&segment, (entry, 0)).await.ok()?.before;

        match &mut self.window {
            Some(window) if window.segment.number == segment.number => window.segment = segment,
            _ => {
                self.window = Some(Window::open(self.shared, segment).await.ok()?);
                self.next = None;
            }
        }

        // Only the samples know about truncations, so a position counts only within its span.
        let known = [row.map(|row| Start { entry: row.entry, offset: row.offset }), self.next].into_iter().flatten();
        let usable = known.filter(|start| (span.from..=entry).contains(&start.entry) && start.offset >= span.offset);
        Some(usable.max_by_key(|start| start.offset).unwrap_or(Start { entry: span.from, offset: span.offset }))
    }
}
