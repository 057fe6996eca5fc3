//! Finds the events of a channel that may have a given timestamp or a later one. Timestamps come from producers, and
//! need not rise.
//!
//! The channel is divided into spans of consecutive events, and each span knows its greatest timestamp. An event
//! without a timestamp has that of its log entry, which is in cluster time, so a span keeps both maximums.

use std::collections::VecDeque;
use std::ops::Range;

/// The size at which a span is full.
const MIN_SPAN_BYTES: u64 = 1 << 20;
/// In a large channel, a span is full at this fraction of the channel's size. The number of spans then grows only with
/// the logarithm of that size.
const SPANS_PER_CHANNEL: u64 = 4096;

/// The greatest timestamps of some events, or the smallest ones that a search accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventTimes {
    /// For events with a timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// For the others: when they were stored, in nanoseconds of cluster time.
    pub stored_at: u64,
}

impl EventTimes {
    /// Returns the times of events that are stored at `time`, given their greatest timestamp.
    pub(crate) fn of(timestamp_ms: Option<u64>, time: u64) -> Self {
        match timestamp_ms {
            Some(timestamp_ms) => Self { timestamp_ms, stored_at: 0 },
            None => Self { timestamp_ms: 0, stored_at: time },
        }
    }
}

/// Consecutive events, which start where the previous span ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    /// The sequence after the last event.
    pub(crate) end: u64,
    pub(crate) greatest: EventTimes,
}

/// Consecutive events with bounds of their times. The events that set the bounds may have been removed since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimeSpan {
    /// Their sequences.
    pub sequences: Range<u64>,
    /// None of them is later.
    pub greatest: EventTimes,
    /// None of them was stored before this cluster time.
    pub stored_from: u64,
}

/// A sparse index from timestamps to the sequences of one channel.
#[derive(Clone, Debug, Default)]
pub(crate) struct TimeIndex {
    /// The first sequence that the index covers.
    pub(crate) start: u64,
    pub(crate) spans: VecDeque<Span>,
    /// The size of the events in the last span.
    pub(crate) open_bytes: u64,
}

impl TimeIndex {
    /// Adds new events with a total size of `bytes` to a channel that holds `channel_bytes`.
    pub(crate) fn add(&mut self, events: Span, bytes: u64, channel_bytes: u64) {
        let is_full = self.open_bytes >= MIN_SPAN_BYTES.max(channel_bytes / SPANS_PER_CHANNEL);
        match self.spans.back_mut().filter(|_| !is_full) {
            Some(open) => {
                open.end = events.end;
                open.greatest.timestamp_ms = open.greatest.timestamp_ms.max(events.greatest.timestamp_ms);
                open.greatest.stored_at = open.greatest.stored_at.max(events.greatest.stored_at);
                self.open_bytes = self.open_bytes.saturating_add(bytes);
            }
            None => {
                self.spans.push_back(events);
                self.open_bytes = bytes;
            }
        }
    }

    /// Forgets the spans whose events all lie before sequence `first`.
    pub(crate) fn trim(&mut self, first: u64) {
        while let Some(span) = self.spans.front().filter(|span| span.end <= first) {
            self.start = span.end;
            self.spans.pop_front();
        }
    }

    /// Returns the sequences of the first span from sequence `from` on that may have an event at or after `times`.
    pub(crate) fn find(&self, from: u64, times: EventTimes) -> Option<Range<u64>> {
        let mut first = self.start;
        for Span { end, greatest } in &self.spans {
            if *end > from && (greatest.timestamp_ms >= times.timestamp_ms || greatest.stored_at >= times.stored_at) {
                return Some(first.max(from)..*end);
            }
            first = *end;
        }
        None
    }

    /// Returns the spans that have some of `sequences`.
    pub(crate) fn spans_among(&self, sequences: &Range<u64>) -> Vec<TimeSpan> {
        let mut found = Vec::new();
        let mut start = self.start;
        let mut stored_from = 0;

        for &Span { end, greatest } in &self.spans {
            let sequences = start.max(sequences.start)..end.min(sequences.end);
            if !sequences.is_empty() {
                found.push(TimeSpan { sequences, greatest, stored_from });
            }
            start = end;
            stored_from = stored_from.max(greatest.stored_at);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_skips_spans_that_are_too_old_wherever_they_are() {
        let mut index = TimeIndex { start: 1, ..TimeIndex::default() };
        for (end, timestamp_ms) in [(11, Some(900)), (21, Some(100)), (31, None), (41, Some(500))] {
            index.add(Span { end, greatest: EventTimes::of(timestamp_ms, 7) }, MIN_SPAN_BYTES, 0);
        }
        let times = |timestamp_ms, stored_at| EventTimes { timestamp_ms, stored_at };
        assert_eq!(index.find(3, times(400, 8)), Some(3..11));
        assert_eq!(index.find(11, times(400, 8)), Some(31..41));
        assert_eq!(index.find(11, times(400, 7)), Some(21..31));
        let spans = index.spans_among(&(25..35));
        assert_eq!(spans[0], TimeSpan { sequences: 25..31, greatest: times(0, 7), stored_from: 0 });
        assert_eq!(spans[1..], [TimeSpan { sequences: 31..35, greatest: times(500, 0), stored_from: 7 }]);
        index.trim(12);
        assert_eq!(index.find(1, times(600, 8)), None);
        assert_eq!(index.find(1, times(100, 8)), Some(11..21));
    }

    #[test]
    fn a_terabyte_needs_few_spans() {
        let mut index = TimeIndex::default();
        for end in 1..=1 << 20 {
            index.add(Span { end, greatest: EventTimes::default() }, MIN_SPAN_BYTES, end * MIN_SPAN_BYTES);
        }
        assert!(index.spans.len() < 30_000, "{}", index.spans.len());
    }
}
