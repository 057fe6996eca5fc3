//! Records the clock offsets of entries, and keeps them in snapshots.

use bytes::Bytes;

use super::State;
use super::records::{Records, put_numbers};
use crate::clock_history::ClockChange;
use crate::codec::take_number;
use crate::levels::Feature;

/// The snapshot record of the changes, which follows the documents.
pub(super) const CLOCK_CHANGES: u8 = 48;

impl State {
    /// Completes [`State::apply`] with the entry's offset from cluster time to the time that clients see.
    pub fn apply_clock_offset(&mut self, entry: u64, offset: i64) {
        if entry == self.entry && self.documents.supports(Feature::ClockHistory) {
            self.documents.clock.record(ClockChange { from: self.time, offset });
        }
    }
}

/// Returns the snapshot records, which the digest hashes too.
pub(super) fn records(state: &State) -> Records {
    let mut records = Records::default();

    for change in state.documents.clock.changes() {
        put_numbers(records.item(CLOCK_CHANGES), [change.from, change.offset.cast_unsigned()]);
    }
    records
}

pub(super) fn read(record: &mut Bytes, state: &mut State) -> Option<()> {
    while !record.is_empty() {
        let from = take_number(record).ok()?;
        let offset = take_number(record).ok()?.cast_signed();
        if from > state.time || !state.documents.clock.record(ClockChange { from, offset }) {
            return None;
        }
    }
    Some(())
}
