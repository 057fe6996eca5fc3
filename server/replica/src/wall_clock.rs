//! Converts cluster time to the time that clients see.
//!
//! The offset between them changes when the leader's clock is set, and when a failover loses time. What has happened keeps
//! the offset of its moment. What is still to come, such as an expiration, follows the present offset.

use std::ops::Range;

use kubemq_broker::ClockHistory;
use kubemq_raft::ClockOffset;

/// A converter from cluster time to the timestamps that clients see. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct WallClock {
    history: ClockHistory,
    present: ClockOffset,
}

impl WallClock {
    /// While the history is empty, the `present` offset holds for the past too.
    #[must_use]
    pub fn new(history: ClockHistory, present: ClockOffset) -> Self {
        Self { history, present }
    }

    /// Converts the time of an applied entry, in nanoseconds. Zero means unset and stays zero.
    #[must_use]
    #[inline]
    pub fn past(&self, time: u64) -> u64 {
        past_wall_time(&self.history, self.present, time)
    }

    /// Converts a deadline, in nanoseconds. Zero means unset and stays zero.
    #[must_use]
    #[inline]
    pub fn future(&self, time: u64) -> u64 {
        self.present.to_wall_time(time)
    }

    /// Returns the periods of cluster time in which clients saw `wall_time` or a later time, in order. There are several
    /// if the clock was set back. The last one ends at `u64::MAX`.
    #[must_use]
    pub fn periods_from(&self, wall_time: u64) -> Vec<Range<u64>> {
        let mut found: Vec<Range<u64>> = Vec::new();

        for (period, offset) in self.periods() {
            let start = period.start.max(offset.to_cluster_time(wall_time));
            match found.last_mut() {
                Some(last) if last.end == start => last.end = period.end,
                _ if start < period.end || period.end == u64::MAX => found.push(start..period.end),
                _ => {}
            }
        }
        found
    }

    /// Returns the latest time that clients saw from cluster time `first` to `last`.
    pub fn latest_between(&self, first: u64, last: u64) -> u64 {
        let changes = self.history.changes();
        let within = changes[changes.partition_point(|change| change.from <= first)..].iter();
        let before_changes = within.take_while(|change| change.from <= last).map(|change| self.past(change.from - 1));

        before_changes.fold(self.past(last), u64::max)
    }

    /// Returns the cluster times at which the time that clients see went back.
    pub fn setbacks(&self) -> Vec<u64> {
        let pairs = self.history.changes().windows(2);

        pairs.filter(|pair| pair[1].offset < pair[0].offset).map(|pair| pair[1].from).collect()
    }

    /// Divides all of cluster time by its offsets.
    fn periods(&self) -> impl Iterator<Item = (Range<u64>, ClockOffset)> {
        let changes = self.history.changes();
        let later_starts = changes.iter().skip(1).map(|change| change.from);
        let starts = std::iter::once(0).chain(later_starts.clone());
        let offsets = changes.iter().map(|change| ClockOffset(change.offset)).chain([self.present]);

        starts.zip(later_starts.chain([u64::MAX])).map(|(start, end)| start..end).zip(offsets)
    }
}

/// Like [`WallClock::past`], for a history that is only borrowed.
#[inline]
pub(crate) fn past_wall_time(history: &ClockHistory, present: ClockOffset, time: u64) -> u64 {
    history.offset_at(time).map_or(present, ClockOffset).to_wall_time(time)
}

#[cfg(test)]
mod tests {
    use kubemq_broker::{BatchView, Feature, Operation, State};

    use super::*;

    /// Returns a clock that is 1,000 ahead from 200 to 300, and otherwise 5.
    fn corrected() -> WallClock {
        let mut state = State::default();
        let operations = &[Operation::Raise { level: Feature::ClockHistory.level() }.to_bytes()];
        let batch = BatchView { origin: 1, epoch: 1, number: 1, first_part: 1, operations };
        drop(state.apply(1, 50, &[batch]));

        for (time, offset) in [(100, 5), (150, 5), (200, 1_000), (300, 5)] {
            drop(state.apply(time, time, &[]));
            state.apply_clock_offset(time, offset);
        }

        let restored = State::restore(state.snapshot().chunks().all().unwrap()).unwrap();
        assert_eq!(restored.digest(), state.digest());
        WallClock::new(restored.documents().clock().clone(), ClockOffset(7))
    }

    #[test]
    fn the_past_keeps_its_offsets() {
        let clock = corrected();

        assert_eq!([0, 10, 199, 200, 299, 300].map(|time| clock.past(time)), [0, 15, 204, 1_200, 1_299, 305]);
        assert_eq!(clock.future(400), 407);
        assert_eq!(clock.setbacks(), [300]);
    }

    #[test]
    fn searches_agree_with_the_conversion_of_every_time() {
        for clock in [corrected(), WallClock::new(ClockHistory::default(), ClockOffset(7))] {
            for wall_time in [0, 50, 204, 205, 305, 306, 1_200, 1_250, 1_299, 1_300] {
                let periods = clock.periods_from(wall_time);
                for time in 1..1_500 {
                    let is_listed = periods.iter().any(|period| period.contains(&time));
                    assert_eq!(is_listed, clock.past(time) >= wall_time, "{time} for {wall_time}");
                }
            }

            for (first, last) in [(1, 199), (1, 200), (150, 400), (299, 400), (300, 400), (1, 2_000)] {
                assert_eq!(Some(clock.latest_between(first, last)), (first..=last).map(|time| clock.past(time)).max());
            }
        }
    }
}
