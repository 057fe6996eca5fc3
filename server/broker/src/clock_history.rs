//! The offsets that have converted cluster time to the time that clients see. A stored message keeps the offset of its
//! own time, so its timestamp never changes.

use std::sync::Arc;

use crate::limits::MAX_CLOCK_CHANGES;

/// An offset, which holds until the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockChange {
    /// The cluster time of the first entry that had it.
    pub from: u64,
    /// The nanoseconds that are added to cluster time.
    pub offset: i64,
}

/// The recent changes of the offset between cluster time and the time that clients see. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ClockHistory(Arc<Vec<ClockChange>>);

impl ClockHistory {
    /// Returns the changes, oldest first. There are none below level 7.
    #[must_use]
    pub fn changes(&self) -> &[ClockChange] {
        &self.0
    }

    /// Returns the offset at a cluster time. The first change also covers all that came before it.
    #[must_use]
    #[inline]
    pub fn offset_at(&self, time: u64) -> Option<i64> {
        let later = self.0.partition_point(|change| change.from <= time);

        self.0.get(later.saturating_sub(1)).map(|change| change.offset)
    }

    /// Adds a change, and returns true. Returns false unless it is later than the last one and has another offset.
    pub(crate) fn record(&mut self, change: ClockChange) -> bool {
        if self.0.last().is_some_and(|last| last.offset == change.offset || last.from >= change.from) {
            return false;
        }

        let changes = Arc::make_mut(&mut self.0);
        if changes.len() >= MAX_CLOCK_CHANGES {
            changes.remove(0);
        }
        changes.push(change);
        true
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_clock_change_is_forgotten_at_the_limit() {
        let mut history = ClockHistory::default();
        for from in 0..=MAX_CLOCK_CHANGES as u64 {
            assert!(history.record(ClockChange { from, offset: from.cast_signed() }));
        }

        assert_eq!(history.changes().len(), MAX_CLOCK_CHANGES);
        assert_eq!([0, 1, 2].map(|time| history.offset_at(time)), [1, 1, 2].map(Some));
    }
}
