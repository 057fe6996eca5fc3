//! Reads whole entries.

use std::ops::Range;
use std::sync::Arc;

use super::window::Window;
use crate::Error;
use crate::log::chunk::Chunk;
use crate::log::entry::Entry;
use crate::log::frame::Frame;
use crate::log::position::Span;
use crate::log::shared::Shared;

/// Returns a chunk that holds the entry `from`. If none is cached, reads and caches about `budget` bytes from there on.
pub(super) async fn read(shared: &Shared, from: u64, budget: u64) -> Result<Arc<Chunk>, Error> {
    let missing = Error::NotFound { entry: from, part: 0 };
    let (generation, spans, segment) = {
        let index = shared.index.lock();
        // Another reader task may have cached it in the meantime.
        if let Some(chunk) = index.read_ahead.find(from) {
            return Ok(chunk);
        }
        let Some(segment) = index.segment_of(from).cloned() else { return Err(missing) };
        (index.generation, index.positions.spans(from, budget), segment)
    };

    let mut window = Window::open(shared, segment).await?;
    let entries = read_entries(&mut window, &spans, from, budget).await?;
    if entries.is_empty() {
        return Err(missing);
    }
    let chunk = Arc::new(Chunk::new(window.segment.number, window.segment.file.path.clone(), from, entries));

    let mut index = shared.index.lock();
    // Do not cache entries that were truncated during the read.
    if index.generation == generation && index.segments.contains_key(&chunk.segment) {
        index.read_ahead.insert(&chunk);
    }
    Ok(chunk)
}

/// Returns about `budget` bytes of the entries in `spans`, starting at `from`, and at least the first.
async fn read_entries(
    window: &mut Window<'_>,
    spans: &[Span],
    from: u64,
    budget: u64,
) -> Result<Vec<(u64, Entry)>, Error> {
    let mut entries: Vec<(u64, Entry)> = Vec::new();
    // A read ends where a span does, so that the next chunk reads nothing a second time.
    let ahead_to = spans.last().map_or(0, |last| last.end.unwrap_or(last.offset + budget));

    for span in spans {
        let mut offset = span.offset;
        let mut index = span.from;
        while index < span.to {
            let (frame, entry) = match read_frame(window, offset, ahead_to).await {
                Ok(Some(read)) => read,
                Err(error) if entries.is_empty() => return Err(error),
                // Corruption after the requested entry is reported to the reader that needs that data.
                Ok(None) | Err(_) => return Ok(entries),
            };
            offset = frame.end;

            let Some(entry) = entry else { continue };
            if entry.id.index != index {
                return Ok(entries);
            }
            if index >= from {
                entries.push((frame.start, entry));
            }
            index += 1;
        }
    }
    Ok(entries)
}

/// Returns the position of the frame at `offset`, and its entry if it has one.
async fn read_frame(
    window: &mut Window<'_>,
    offset: u64,
    ahead_to: u64,
) -> Result<Option<(Range<u64>, Option<Entry>)>, Error> {
    let Some((_, position)) = window.frame_at(offset, ahead_to).await? else { return Ok(None) };
    let bytes = window.get(position.clone(), ahead_to).await?;

    let corrupt = |reason: &str| window.segment.corruption_error(position.start, reason);
    let frame = Frame::decode(&bytes).map_err(corrupt)?;
    let entry = frame.to_entry().map_err(|error| corrupt(&error.to_string()))?;
    Ok(Some((position, entry)))
}
