//! Reads spans of parts, from body files and from the log.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::entry_parts::EntryReader;
use super::locate::{Piece, Splitter};
use super::window::Window;
use crate::Error;
use crate::log::chunk::copy_if_small;
use crate::log::extents::BodyFiles;
use crate::log::frame::{FRAME_HEADER_BYTES, Frame, FrameHeader};
use crate::log::jobs::{Caches, SpanResults};
use crate::log::shared::{Segment, Shared};
use crate::log::{PartSpan, PartsRead};

/// Parts that are at most this far apart are read with one call.
pub(super) const MAX_PART_GAP_BYTES: u64 = 512;

pub(super) async fn read(shared: &Shared, spans: &[PartSpan], caches: Caches) -> SpanResults {
    let files = shared.body_files();
    let results = read_from(shared, &files, spans, caches).await;

    // Compaction may have moved a part out of the log during the read. A list keeps its files, so one retry suffices.
    let mut retried = Vec::with_capacity(results.len());
    for (span, result) in spans.iter().zip(results) {
        let newer = matches!(result, Err(Error::NotFound { .. })).then(|| shared.body_files());
        match newer.filter(|newer| !Arc::ptr_eq(newer, &files)) {
            Some(newer) => retried.extend(read_from(shared, &newer, std::slice::from_ref(span), caches).await),
            None => retried.push(result),
        }
    }
    retried
}

async fn read_from(shared: &Shared, files: &BodyFiles, spans: &[PartSpan], caches: Caches) -> SpanResults {
    let mut results = Vec::with_capacity(spans.len());
    let mut splitter = Splitter::new(shared, files);
    for (position, span) in spans.iter().enumerate() {
        results.push(splitter.split(position, span).await.map(|()| PartsRead::default()));
    }

    let mut entries = EntryReader::new(shared, caches);
    let groups: Vec<&[Piece<'_>]> = splitter.pieces.chunk_by(have_one_source).collect();
    for pieces in groups {
        let reads = match pieces[0].body {
            Some((file, _)) => read_bodies(shared, file, pieces).await,
            None => entries.read(pieces[0].entry, pieces).await,
        };
        let reads = reads.unwrap_or_else(|error| pieces.iter().map(|piece| Err(error_for(piece, &error))).collect());

        for (piece, read) in pieces.iter().zip(reads) {
            append(&mut results[piece.span], read);
        }
    }
    results
}

fn have_one_source(one: &Piece<'_>, other: &Piece<'_>) -> bool {
    match (one.body, other.body) {
        (Some((one, _)), Some((other, _))) => one.number == other.number,
        (None, None) => one.entry == other.entry,
        _ => false,
    }
}

fn error_for(piece: &Piece<'_>, error: &Error) -> Error {
    match error {
        Error::NotFound { .. } => Error::NotFound { entry: piece.entry, part: piece.parts.start },
        error => error.clone(),
    }
}

/// Adds the next piece to the result of its span, which keeps its first error.
fn append(result: &mut Result<PartsRead, Error>, piece: Result<PartsRead, Error>) {
    let Ok(read) = result else { return };
    match piece {
        Ok(piece) if !read.bytes.is_empty() => read.bytes.extend(piece.bytes),
        piece => *result = piece,
    }
}

async fn read_bodies(shared: &Shared, file: &Segment, pieces: &[Piece<'_>]) -> Result<SpanResults, Error> {
    let mut window = Window::open(shared, file.clone()).await?;
    let rows: Vec<Range<u64>> = pieces.iter().filter_map(|piece| Some(piece.body?.1.bytes())).collect();

    let mut results = Vec::with_capacity(pieces.len());
    for (position, piece) in pieces.iter().enumerate() {
        let row = window.get_first(&rows[position..], MAX_PART_GAP_BYTES).await;
        let corrupt = |reason| file.corruption_error(rows[position].start, reason);
        let mut read = row.and_then(|row| decode_bodies(&row, piece).map_err(corrupt));

        if let Ok(read) = &mut read {
            copy_if_small(&mut read.bytes, window.buffer_bytes());
        }
        results.push(read);
    }
    Ok(results)
}

/// Decodes a piece from the bytes of its row. The other bodies are not verified, so that they cannot fail the read.
fn decode_bodies(row: &Bytes, piece: &Piece<'_>) -> Result<PartsRead, &'static str> {
    let mut read = PartsRead { time: 0, bytes: Vec::with_capacity(piece.parts.len()) };
    let mut part = piece.parts.start;
    let mut offset = 0;

    while part < piece.parts.end {
        let header = FrameHeader::decode(row.get(offset..).unwrap_or_default())?;
        let stored = header.body_parts(&row[offset + FRAME_HEADER_BYTES..]);
        if header.id.index == piece.entry && stored.contains(&part) {
            let end = stored.end.min(piece.parts.end);
            read.bytes.extend(Frame::decode(&row.slice(offset..))?.bodies(part..end)?);
            read.time = header.time;
            part = end;
        }
        offset += FRAME_HEADER_BYTES + header.length;
    }
    Ok(read)
}
