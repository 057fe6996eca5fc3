//! Where the sequences of a new events-store channel start.
//!
//! A reader may keep its position outside the broker. If a new channel assigned the sequences of an earlier one with the
//! same name, that reader would skip events. So a channel that was deleted for being idle leaves its next sequence here,
//! and a restore raises the first sequence of all channels, because it does not know which ones were lost.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::codec::Checksum;
use crate::limits::MAX_KEPT_SEQUENCES;

/// The first sequence of each events-store channel that does not exist. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct FirstSequences {
    /// The first sequence of a channel that is not in `kept`.
    floor: u64,
    /// The sequences above the floor, by the hash of the name.
    kept: Arc<BTreeMap<u64, u64>>,
}

impl Default for FirstSequences {
    fn default() -> Self {
        Self { floor: 1, kept: Arc::default() }
    }
}

impl FirstSequences {
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the hashes in ascending order, each with its sequence.
    pub(crate) fn kept(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.kept.iter().map(|(hash, sequence)| (*hash, *sequence))
    }

    /// Returns the first sequence of a channel that is being created.
    pub(crate) fn take(&mut self, name: &str) -> u64 {
        let hash = hash(name);
        if !self.kept.contains_key(&hash) {
            return self.floor;
        }

        Arc::make_mut(&mut self.kept).remove(&hash).unwrap_or(self.floor)
    }

    /// Makes the next channel of this name start at `next` or later.
    pub(crate) fn keep(&mut self, name: &str, next: u64) {
        if next <= self.floor {
            return;
        }

        let kept = Arc::make_mut(&mut self.kept).entry(hash(name)).or_default();
        *kept = next.max(*kept);

        if self.kept.len() > MAX_KEPT_SEQUENCES {
            self.forget_lower_half();
        }
    }

    /// Raises the floor to the median, which covers the channels below it.
    fn forget_lower_half(&mut self) {
        let mut sequences: Vec<u64> = self.kept.values().copied().collect();
        let middle = sequences.len() / 2;
        let median = *sequences.select_nth_unstable(middle).1;

        self.floor = median;
        Arc::make_mut(&mut self.kept).retain(|_, sequence| *sequence > median);
    }

    /// Raises every sequence by `count`.
    pub(crate) fn skip(&mut self, count: u64) {
        self.floor = self.floor.saturating_add(count);

        for sequence in Arc::make_mut(&mut self.kept).values_mut() {
            *sequence = sequence.saturating_add(count);
        }
    }

    /// Restores the floor from a snapshot. Returns `None` unless it comes first, and only once.
    pub(crate) fn restore_floor(&mut self, floor: u64) -> Option<()> {
        let is_valid = floor > 1 && self.floor == 1 && self.kept.is_empty();

        is_valid.then(|| self.floor = floor)
    }

    /// Restores an item of [`Self::kept`]. Returns `None` if it is out of order or out of bounds.
    pub(crate) fn restore(&mut self, hash: u64, sequence: u64) -> Option<()> {
        let is_next = self.kept.last_key_value().is_none_or(|(last, _)| *last < hash);
        if !is_next || sequence <= self.floor || self.kept.len() >= MAX_KEPT_SEQUENCES {
            return None;
        }

        Arc::make_mut(&mut self.kept).insert(hash, sequence);
        Some(())
    }
}

fn hash(name: &str) -> u64 {
    let mut sum = Checksum::new();
    sum.slice(name.as_bytes());
    sum.value()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_raises_the_floor_and_lowers_no_sequence() {
        let next = |number: usize| 2 + (number % 1_000) as u64;
        let mut sequences = FirstSequences::default();
        for number in 0..=MAX_KEPT_SEQUENCES {
            sequences.keep(&number.to_string(), next(number));
        }

        assert!(sequences.kept().count() <= MAX_KEPT_SEQUENCES / 2);
        assert_eq!(sequences.take("new"), 501);
        for number in 0..=MAX_KEPT_SEQUENCES {
            assert_eq!(sequences.take(&number.to_string()), next(number).max(501));
        }
    }
}
