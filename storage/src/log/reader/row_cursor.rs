//! Looks up rows. It loads the pages of a footer on demand, and reads the frames if a page is corrupt.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use kubemq_runtime::chain;

use crate::Error;
use crate::log::rows::{Key, Row, Storage, page, push_bodies};
use crate::log::scan::BufferedFile;
use crate::log::segment::{self, SEGMENT_HEADER_BYTES, SegmentKind};
use crate::log::shared::{Segment, Shared};
use crate::log::tolerant_scan::{GroupBoundary, ScanEvent, scan_tolerantly};

const MAX_KEY: Key = (u64::MAX, u16::MAX);
/// Max segments whose current page a cursor keeps.
const MAX_CURRENT_PAGES: usize = 256;

/// The rows on either side of a key.
pub(crate) struct Neighbors {
    /// The last row that starts at or before the key.
    pub(crate) before: Option<Row>,
    /// The key of the next row.
    pub(crate) next: Key,
}

/// A page and the keys for which it is the right one.
struct Page {
    rows: Arc<[Row]>,
    keys: Range<Key>,
}

impl Page {
    fn neighbors(&self, key: Key) -> Neighbors {
        let (before, after) = self.rows.split_at(self.rows.partition_point(|row| row.key() <= key));
        Neighbors { before: before.last().copied(), next: after.first().map_or(self.keys.end, Row::key) }
    }
}

/// Keeps the current page of each segment, so that lookups in log order rarely need the shared cache.
pub(crate) struct RowCursor<'a> {
    shared: &'a Shared,
    current: BTreeMap<u64, Page>,
}

impl<'a> RowCursor<'a> {
    pub(crate) fn new(shared: &'a Shared) -> Self {
        Self { shared, current: BTreeMap::new() }
    }

    pub(crate) async fn neighbors(&mut self, segment: &Segment, key: Key) -> Result<Neighbors, Error> {
        if let Some(page) = self.current.get(&segment.number).filter(|page| page.keys.contains(&key)) {
            return Ok(page.neighbors(key));
        }

        // After a rebuild the rows are in memory, so this runs at most twice.
        loop {
            let directory = match &*segment.rows.storage() {
                Storage::Memory(rows) | Storage::Rebuilt(rows) => return Ok(neighbors_in(rows, key)),
                Storage::Footer(directory) => *directory,
            };
            match find_page(self.shared, segment, directory, key).await {
                Ok(page) => {
                    let neighbors = page.neighbors(key);
                    if self.current.len() >= MAX_CURRENT_PAGES {
                        self.current.pop_first();
                    }
                    self.current.insert(segment.number, page);
                    return Ok(neighbors);
                }
                Err(error) if error.is_corruption() => {
                    segment.rows.replace(&Box::pin(rebuild(self.shared, segment)).await?);
                    tracing::warn!(error = %chain(&error), "the segment footer is corrupt; using the segment's frames instead");
                }
                Err(error) => return Err(error),
            }
        }
    }
}

fn neighbors_in(rows: &BTreeMap<Key, Row>, key: Key) -> Neighbors {
    let before = rows.range(..=key).next_back().map(|(_, row)| *row);
    let next = rows.range((Bound::Excluded(key), Bound::Unbounded)).next().map_or(MAX_KEY, |(key, _)| *key);
    Neighbors { before, next }
}

async fn find_page(shared: &Shared, segment: &Segment, directory: u64, key: Key) -> Result<Page, Error> {
    let rows = load(shared, segment, directory, true).await?;
    let Neighbors { before, next } = Page { rows, keys: (0, 0)..MAX_KEY }.neighbors(key);

    Ok(match before {
        Some(page) => Page { rows: load(shared, segment, page.offset, false).await?, keys: page.key()..next },
        None => Page { rows: Arc::default(), keys: (0, 0)..next },
    })
}

async fn load(shared: &Shared, segment: &Segment, offset: u64, is_directory: bool) -> Result<Arc<[Row]>, Error> {
    let id = (segment.number, offset);
    if let Some(rows) = shared.row_cache.lock().get(id) {
        return Ok(rows);
    }

    let file = shared.files.open(&segment.file).await?;
    let corrupt = || segment.corruption_error(offset, "a page of the segment footer is invalid");
    let frame = segment::read_frame(&file, offset).await?.ok_or_else(corrupt)?;
    let base = if is_directory { offset + frame.size() } else { 0 };
    let rows = page::decode(segment.number, frame, base).ok_or_else(corrupt)?;

    shared.row_cache.lock().insert(id, &rows);
    Ok(rows)
}

/// Derives the rows of a body file from its intact frames. A log segment needs none, because it has its samples.
pub(crate) async fn rebuild(shared: &Shared, segment: &Segment) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    if segment.kind == SegmentKind::Log {
        return Ok(rows);
    }

    // The caller's copy of the segment may be older than its last write.
    let end = shared.index.lock().segments.get(&segment.number).map_or(segment.end, |segment| segment.end);
    let file = shared.files.open(&segment.file).await?;
    let mut reader = BufferedFile::open(&file, &segment.file.path).await?;
    let start = GroupBoundary { offset: SEGMENT_HEADER_BYTES as u64, sequence: None };

    scan_tolerantly(&mut reader, segment.number, start, end, u64::MAX, |event| match event {
        ScanEvent::Frame(offset, frame) if !frame.body_parts().is_empty() => push_bodies(&mut rows, offset, &frame),
        ScanEvent::Corrupt { .. } => shared.report_corruption(segment.number),
        ScanEvent::Frame(..) | ScanEvent::Group(_) => {}
    })
    .await?;
    Ok(rows)
}
