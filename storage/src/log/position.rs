//! A sparse index of entry positions, with one sample per 64 KiB. It is rebuilt from footers and frames when the log is
//! opened.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::entry::Parts;
use super::frame::{Frame, Kind};
use super::range_reads::TimeBracket;
use super::rows::{Row, Rows};

/// Bytes of frames between two samples.
pub(crate) const SAMPLE_INTERVAL_BYTES: u64 = 64 << 10;
/// Bytes of frames between two rows, which subdivide the distance between samples.
pub(crate) const ROW_INTERVAL_BYTES: u64 = 2 << 10;
/// The end of a longer span is not reported.
const MAX_SPAN_BYTES: u64 = 2 << 20;
/// The size of a sample in a footer.
const SAMPLE_BYTES: u64 = 32;
/// The max size of a row in a footer, with its share of the page and the directory.
const MAX_ROW_BYTES: u64 = 10;

/// The position of an entry's frame. Segment 0 means that the entry was truncated and has no position.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Sample {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    /// The entry's timestamp, or 0 if it has none, like each leader's first entry.
    pub(crate) time: u64,
}

impl Sample {
    /// Returns whether the sample has a usable timestamp.
    fn has_time(&self) -> bool {
        self.segment != 0 && self.time != 0
    }
}

/// A region of one segment that holds the entries `from..to` in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// The offset of the next span, if that is in the same segment.
    pub(crate) end: Option<u64>,
}

/// The samples of all segments of the log.
#[derive(Debug, Default)]
pub(crate) struct Positions(BTreeMap<u64, Sample>);

impl Positions {
    pub(crate) fn insert(&mut self, index: u64, sample: Sample) {
        self.0.insert(index, sample);
    }

    /// Forgets the entries from `index` on.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        self.0.split_off(&index);
        // Without this tombstone, the frames after the last sample would still be found.
        self.0.insert(index, Sample { segment: 0, offset: 0, time: 0 });
    }

    /// Forgets a segment, given the range of its entries.
    pub(crate) fn remove_segment(&mut self, number: u64, entries: RangeInclusive<u64>) {
        self.0.extract_if(entries, |_, sample| sample.segment == number).for_each(drop);
    }

    /// Returns the segment that holds `index`, provided that the index is not past the last entry.
    pub(crate) fn segment_of(&self, index: u64) -> Option<u64> {
        let (_, sample) = self.0.range(..=index).next_back()?;
        (sample.segment != 0).then_some(sample.segment)
    }

    /// Returns consecutive spans of one segment, starting with the one that holds `index`. Not counting the last, they
    /// cover at most `bytes`.
    pub(crate) fn spans(&self, index: u64, bytes: u64) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        let Some((&from, &first)) = self.0.range(..=index).next_back() else { return spans };
        if first.segment == 0 {
            return spans;
        }
        spans.push(Span { segment: first.segment, offset: first.offset, from, to: u64::MAX, end: None });
        for (&from, sample) in self.0.range(index.saturating_add(1)..) {
            if let Some(last) = spans.last_mut() {
                last.to = from;
                // After a truncation, discarded frames of any size may precede the next sample.
                let is_near = sample.offset.saturating_sub(last.offset) <= MAX_SPAN_BYTES;
                last.end = (sample.segment == last.segment && is_near).then_some(sample.offset);
            }
            let after = sample.offset.saturating_sub(first.offset);
            if sample.segment != first.segment || sample.offset <= first.offset || after >= bytes {
                break;
            }
            spans.push(Span { segment: sample.segment, offset: sample.offset, from, to: u64::MAX, end: None });
        }
        spans
    }

    /// Returns the samples on either side of `time`. Entries with a timestamp are in timestamp order.
    pub(crate) fn locate_time(&self, time: u64) -> TimeBracket {
        let has_time = |(_, sample): &(&u64, &Sample)| sample.has_time();
        let (mut low, mut high) = match (self.0.first_key_value(), self.0.last_key_value()) {
            (Some((first, _)), Some((last, _))) => (*first, last.saturating_add(1)),
            _ => return TimeBracket::default(),
        };
        while low < high {
            let middle = low + (high - low) / 2;
            match self.0.range(middle..high).find(has_time) {
                Some((index, sample)) if sample.time < time => low = index + 1,
                _ => high = middle,
            }
        }
        let index = |(index, _): (&u64, &Sample)| *index;
        TimeBracket {
            before: self.0.range(..low).rev().find(has_time).map(index),
            from: self.0.range(low..).find(has_time).map(index),
        }
    }

    /// Returns the timestamp of the first sample at or after `index` that has one.
    pub(crate) fn time_from(&self, index: u64) -> Option<u64> {
        self.0.range(index..).find(|(_, sample)| sample.has_time()).map(|(_, sample)| sample.time)
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Selects and collects the samples of a segment while it is written or scanned.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    pub(crate) samples: Vec<(u64, Sample)>,
    pub(crate) range: Option<(u64, u64)>,
    pub(crate) truncated_from: Option<u64>,
    /// The number of parts, not counting the first part of each entry.
    pub(crate) parts: u64,
    next: Option<u64>,
    sampled_at: u64,
    pub(crate) rows: Rows,
    row_count: u64,
    /// The offset of the last row or sample.
    indexed_at: u64,
}

impl Sampler {
    /// Records the frame at `offset` in `segment`, here and in `positions`. `truncated` is the index from which the
    /// frame discards entries, as [`Frame::apply_to`] returns it.
    pub(crate) fn record_frame(
        &mut self,
        positions: &mut Positions,
        segment: u64,
        offset: u64,
        frame: &Frame,
        truncated: Option<u64>,
    ) {
        if let Some(truncated) = truncated {
            self.truncate_from(truncated);
            positions.truncate_from(truncated);
        }

        if let Kind::Entry(_) = frame.header.kind {
            let index = frame.header.id.index;
            self.parts += u64::from(Parts::count_of(&frame.payload).saturating_sub(1));
            if let Some(sample) = self.entry(index, segment, offset, frame.header.time) {
                positions.insert(index, sample);
            }
        }
    }

    /// Records an entry's frame at `offset`. Returns a sample if the entry was selected.
    fn entry(&mut self, index: u64, segment: u64, offset: u64, time: u64) -> Option<Sample> {
        let (min, max) = self.range.unwrap_or((index, index));
        self.range = Some((min.min(index), max.max(index)));
        let near = self.next == Some(index) && offset - self.sampled_at < SAMPLE_INTERVAL_BYTES;
        self.next = Some(index + 1);

        if near {
            if offset - self.indexed_at >= ROW_INTERVAL_BYTES {
                self.rows.extend(&[Row { entry: index, offset, ..Row::default() }]);
                self.row_count += 1;
                self.indexed_at = offset;
            }
            return None;
        }

        self.indexed_at = offset;
        self.sampled_at = offset;
        let sample = Sample { segment, offset, time };
        self.samples.push((index, sample));
        Some(sample)
    }

    /// Records that the entries from `index` on are truncated.
    fn truncate_from(&mut self, index: u64) {
        while self.samples.last().is_some_and(|(sampled, _)| *sampled >= index) {
            self.samples.pop();
        }
        self.samples.push((index, Sample { segment: 0, offset: 0, time: 0 }));
        self.truncated_from = Some(self.truncated_from.map_or(index, |truncated| truncated.min(index)));
        self.next = None;
        self.rows.truncate_from(index);
    }

    /// Returns the max size of the samples and rows in the footer.
    pub(crate) fn footer_bytes(&self) -> u64 {
        self.samples.len() as u64 * SAMPLE_BYTES + self.row_count * MAX_ROW_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(segment: u64, offset: u64) -> Sample {
        Sample { segment, offset, time: 0 }
    }

    #[test]
    fn a_span_holds_the_entries_between_two_samples() {
        let mut positions = Positions::default();
        positions.insert(10, sample(1, 100));
        positions.insert(20, sample(1, 1000));
        positions.insert(30, sample(2, 64));
        let span = |segment, offset, from, to| Span { segment, offset, from, to, end: (to == 20).then_some(1000) };
        assert_eq!(positions.spans(9, 9), []);
        assert_eq!(positions.spans(15, 10), [span(1, 100, 10, 20)]);
        assert_eq!(positions.spans(15, 10_000), [span(1, 100, 10, 20), span(1, 1000, 20, 30)]);
        assert_eq!(positions.spans(31, 10), [span(2, 64, 30, u64::MAX)]);
        assert_eq!([9, 10, 29, 30].map(|index| positions.segment_of(index)), [None, Some(1), Some(1), Some(2)]);
        positions.truncate_from(15);
        assert_eq!(positions.spans(14, 10_000), [span(1, 100, 10, 15)]);
        assert_eq!((positions.spans(15, 10_000), positions.segment_of(15)), (vec![], None));
        positions.insert(15, sample(2, 200));
        assert_eq!(positions.spans(16, 10), [span(2, 200, 15, u64::MAX)]);
        positions.remove_segment(1, 10..=29);
        assert_eq!(positions.len(), 1);
    }

    #[test]
    fn a_timestamp_is_located_between_two_samples() {
        let mut positions = Positions::default();
        assert_eq!(positions.locate_time(5), TimeBracket::default());
        for index in [10, 20, 30, 40] {
            positions.insert(index, Sample { segment: 1, offset: index, time: index * 10 });
        }
        positions.truncate_from(35);
        // The first entries of new leaders have no timestamp.
        for index in [5, 15, 25, 33, 34] {
            positions.insert(index, Sample { segment: 1, offset: index, time: 0 });
        }
        assert_eq!([1, 15, 21, 33].map(|index| positions.time_from(index)), [Some(100), Some(200), Some(300), None]);
        let rows = [
            (0, None, Some(10)),
            (100, None, Some(10)),
            (101, Some(10), Some(20)),
            (200, Some(10), Some(20)),
            (250, Some(20), Some(30)),
            (300, Some(20), Some(30)),
            (301, Some(30), None),
            (u64::MAX, Some(30), None),
        ];
        for (time, before, from) in rows {
            assert_eq!(positions.locate_time(time), TimeBracket { before, from }, "{time}");
        }
    }

    #[test]
    fn a_sample_is_taken_every_64_kib_and_after_every_gap() {
        let mut sampler = Sampler::default();
        assert!(sampler.entry(1, 1, 64, 0).is_some());
        assert!(sampler.entry(2, 1, 200, 0).is_none());
        assert!(sampler.entry(3, 1, 64 + SAMPLE_INTERVAL_BYTES, 0).is_some());
        sampler.truncate_from(2);
        assert!(sampler.entry(2, 1, 70_000, 0).is_some());
        assert!(sampler.entry(9, 1, 70_100, 0).is_some(), "a gap in the indexes forces a sample");
        let sampled: Vec<u64> = sampler.samples.iter().map(|(index, _)| *index).collect();
        assert_eq!(sampled, [1, 2, 2, 9]);
        assert_eq!((sampler.range, sampler.truncated_from), (Some((1, 9)), Some(2)));
    }
}
