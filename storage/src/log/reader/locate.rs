//! Finds out which file holds each part.

use std::ops::Range;

use super::row_cursor::{RowCursor, rebuild};
use crate::Error;
use crate::log::extents::BodyFiles;
use crate::log::rows::Row;
use crate::log::shared::{Segment, Shared};
use crate::log::{Holder, Location, PartSpan};

/// Parts of a span that are stored together.
pub(super) struct Piece<'a> {
    /// The span's position in the request.
    pub(super) span: usize,
    pub(super) entry: u64,
    pub(super) parts: Range<u16>,
    /// The body file and the row that hold them. Otherwise they can only be in the log's entry.
    pub(super) body: Option<(&'a Segment, Row)>,
}

/// Splits spans into pieces.
pub(super) struct Splitter<'a> {
    files: &'a BodyFiles,
    rows: RowCursor<'a>,
    /// The entry of the last span, and the files that may have parts of it.
    entry: Option<u64>,
    candidates: Vec<&'a Segment>,
    pub(super) pieces: Vec<Piece<'a>>,
}

impl<'a> Splitter<'a> {
    pub(super) fn new(shared: &'a Shared, files: &'a BodyFiles) -> Self {
        Self { files, rows: RowCursor::new(shared), entry: None, candidates: Vec::new(), pieces: Vec::new() }
    }

    pub(super) async fn split(&mut self, position: usize, span: &PartSpan) -> Result<(), Error> {
        let entry = span.entry;
        if self.entry.replace(entry) != Some(entry) {
            self.candidates = self.files.candidates(entry);
        }

        let mut start = span.parts.start;
        while start < span.parts.end {
            let mut end = span.parts.end;
            let mut body = None;
            for file in &self.candidates {
                let neighbors = self.rows.neighbors(file, (entry, start)).await?;
                if let Some(row) = neighbors.before.filter(|row| row.entry == entry && row.end() > start) {
                    end = end.min(row.end());
                    body = Some((*file, row));
                    break;
                }
                // From its next row on, this file takes precedence over the older ones.
                end = neighbors.next.min((entry, end)).1;
            }

            self.pieces.push(Piece { span: position, entry, parts: start..end, body });
            start = end;
        }
        Ok(())
    }
}

pub(super) async fn body_spans(shared: &Shared, number: u64) -> Result<Vec<PartSpan>, Error> {
    let Some(segment) = shared.index.lock().segments.get(&number).cloned() else { return Ok(Vec::new()) };

    let rows = rebuild(shared, &segment).await?;
    Ok(rows.iter().map(|row| PartSpan { entry: row.entry, parts: row.first..row.end() }).collect())
}

pub(super) async fn locate(shared: &Shared, spans: &[PartSpan]) -> Result<Vec<Location>, Error> {
    let files = shared.body_files();
    let mut splitter = Splitter::new(shared, &files);
    let mut locations: Vec<Location> = Vec::with_capacity(spans.len());

    for (position, span) in spans.iter().enumerate() {
        splitter.split(position, span).await?;

        for Piece { entry, parts, body, .. } in splitter.pieces.drain(..) {
            let holder = match body {
                Some((file, _)) => Holder::BodyFile(file.number),
                None => shared.index.lock().segment_of(entry).map_or(Holder::None, |it| Holder::Log(it.number)),
            };
            let share = |row: Row| u64::from(row.length) * parts.len() as u64 / u64::from(row.count);
            let body_bytes = body.map_or(0, |(_, row)| share(row));

            match locations.last_mut() {
                Some(last) if last.position == position && last.holder == holder => {
                    last.span.parts.end = parts.end;
                    last.body_bytes += body_bytes;
                }
                _ => locations.push(Location { position, span: PartSpan { entry, parts }, holder, body_bytes }),
            }
        }
    }
    Ok(locations)
}
