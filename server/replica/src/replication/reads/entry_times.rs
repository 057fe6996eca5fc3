//! Remembers the times of log entries that were read. Times rise with the log, so the entries that a search in one
//! channel has read also narrow the searches in all others.

use std::collections::BTreeSet;

use kubemq_storage::log::{Log, TimeBracket};

/// How many times are remembered. Beyond it, all are forgotten.
pub const MAX_ENTRY_TIMES: usize = 4096;

/// Pairs of a time and the entry that has it.
#[derive(Default)]
pub struct EntryTimes(BTreeSet<(u64, u64)>);

impl EntryTimes {
    pub(super) fn record(&mut self, entry: u64, time: u64) {
        if self.0.len() >= MAX_ENTRY_TIMES {
            self.0.clear();
        }

        self.0.insert((time, entry));
    }

    /// Returns the closest entries on either side of `time` that are known here or in the log's sparse index.
    pub fn bracket(&self, log: &Log, time: u64) -> TimeBracket {
        let sampled = log.locate_time(time);
        let before = self.0.range(..(time, 0)).next_back().map(|(_, entry)| *entry);
        let from = self.0.range((time, 0)..).next().map(|(_, entry)| *entry);

        TimeBracket { before: before.max(sampled.before), from: from.into_iter().chain(sampled.from).min() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembered_entry_times_are_bounded() {
        let mut times = EntryTimes::default();
        for entry in 0..=MAX_ENTRY_TIMES as u64 {
            times.record(entry, entry);
        }

        assert_eq!(times.0.len(), 1);
    }
}
