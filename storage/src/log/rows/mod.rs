//! The row index of a segment, which finds an entry or a body to within a kilobyte or two.
//!
//! A segment's rows are in memory only while it is written. Sealing stores them in its footer as a directory and pages,
//! which are loaded on demand into one bounded cache. Rows can always be derived from the frames, so a corrupt page
//! loses nothing.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use super::frame::Frame;

pub(crate) mod cache;
pub(super) mod page;

/// A row of bodies covers at most this many bytes, unless it has only one frame.
const MAX_BODY_ROW_BYTES: u64 = 1 << 10;

/// An entry's index and a part number.
pub(crate) type Key = (u64, u16);

/// In a body file, a range of bytes that contains consecutive parts of one entry. In a log segment, the offset of an
/// entry. In a directory, the first key and the position of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Row {
    pub(crate) entry: u64,
    pub(crate) first: u16,
    pub(crate) count: u16,
    pub(crate) length: u32,
    pub(crate) offset: u64,
}

impl Row {
    pub(crate) const fn key(&self) -> Key {
        (self.entry, self.first)
    }

    /// Returns the number after that of its last part.
    pub(crate) const fn end(&self) -> u16 {
        self.first.saturating_add(self.count)
    }

    pub(crate) const fn bytes(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.length as u64)
    }
}

/// Adds the bodies in `frame`, which is at `offset`, to the rows of the bodies before them in the file.
pub(crate) fn push_bodies(rows: &mut Vec<Row>, offset: u64, frame: &Frame) {
    let entry = frame.header.id.index;
    let Range { start: first, end } = frame.body_parts();
    let count = end - first;
    let length = u32::try_from(frame.size()).unwrap_or(u32::MAX);

    match rows.last_mut() {
        Some(last)
            if last.entry == entry
                && last.end() == first
                && last.bytes().end == offset
                && u64::from(last.length) + frame.size() <= MAX_BODY_ROW_BYTES =>
        {
            last.count += count;
            last.length += length;
        }
        _ => rows.push(Row { entry, first, count, length, offset }),
    }
}

/// Where a segment's rows are.
#[derive(Debug)]
pub(super) enum Storage {
    Memory(BTreeMap<Key, Row>),
    /// In the file, with the directory at this offset.
    Footer(u64),
    /// In memory, because the footer is corrupt.
    Rebuilt(BTreeMap<Key, Row>),
}

impl Default for Storage {
    fn default() -> Self {
        Self::Memory(BTreeMap::new())
    }
}

/// The rows of one segment. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rows(Arc<Mutex<Storage>>);

impl Rows {
    /// Returns the rows of a sealed segment, given the offset of its directory if it has one.
    pub(crate) fn in_footer(directory: Option<u64>) -> Self {
        let rows = Self::default();
        rows.move_to_footer(directory);
        rows
    }

    /// Drops the rows from memory, because they are now in the file.
    pub(crate) fn move_to_footer(&self, directory: Option<u64>) {
        *self.0.lock() = directory.map_or_else(Storage::default, Storage::Footer);
    }

    /// Returns where the rows are now, and locks them.
    pub(super) fn storage(&self) -> MutexGuard<'_, Storage> {
        self.0.lock()
    }

    pub(crate) fn are_in_footer(&self) -> bool {
        !matches!(*self.0.lock(), Storage::Memory(_))
    }

    pub(crate) fn were_rebuilt(&self) -> bool {
        matches!(*self.0.lock(), Storage::Rebuilt(_))
    }

    /// Adds rows, in the order in which they were written.
    pub(crate) fn extend(&self, new: &[Row]) {
        if let Storage::Memory(rows) = &mut *self.0.lock() {
            new.iter().for_each(|row| insert(rows, *row));
        }
    }

    /// Replaces the rows in a corrupt footer.
    pub(super) fn replace(&self, new: &[Row]) {
        let mut rows = BTreeMap::new();
        new.iter().for_each(|row| insert(&mut rows, *row));

        *self.0.lock() = Storage::Rebuilt(rows);
    }

    /// Forgets the entries from `entry` on.
    pub(crate) fn truncate_from(&self, entry: u64) {
        if let Storage::Memory(rows) = &mut *self.0.lock() {
            rows.split_off(&(entry, 0));
        }
    }

    /// Returns the rows that are in memory, sorted.
    pub(crate) fn in_memory(&self) -> Vec<Row> {
        match &*self.0.lock() {
            Storage::Memory(rows) | Storage::Rebuilt(rows) => rows.values().copied().collect(),
            Storage::Footer(_) => Vec::new(),
        }
    }
}

/// Inserts a row. It replaces older positions of the same parts; the other parts of those older rows stay valid.
fn insert(rows: &mut BTreeMap<Key, Row>, row: Row) {
    let earlier = rows.range((row.entry, 0)..(row.entry, row.end())).rev().map(|(_, older)| *older);
    let overlapping: Vec<Row> = earlier.take_while(|older| older.end() > row.first).collect();

    for older in overlapping {
        rows.remove(&older.key());
        if older.first < row.first {
            rows.insert(older.key(), Row { count: row.first - older.first, ..older });
        }
        if older.end() > row.end() {
            let rest = Row { first: row.end(), count: older.end() - row.end(), ..older };
            rows.insert(rest.key(), rest);
        }
    }
    rows.insert(row.key(), row);
}
