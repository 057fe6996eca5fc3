//! Which packed sequences a channel still retains, and about how many events and bytes they hold.
//!
//! The sequences are divided into spans. The count of a whole span is exact. The figures of a part are taken to be in
//! proportion to its length, which says little if compaction has left gaps in the span. So no limit cuts a span
//! by that estimate, and the proposer of a trim first [splits](PackedSizes::split) it by counting its events.
//!
//! Every partition has its own spans, so their number grows only with the logarithm of its size.

use std::collections::VecDeque;
use std::ops::Range;

use crate::pack::{PackedRange, Size, scale, scale_up};

/// The original size at which a span is full.
const MIN_SPAN_BYTES: u64 = 256 << 10;
/// In a large channel, a span is full at this fraction of the channel's size.
const SPANS_PER_CHANNEL: u64 = 128;

/// Makes space for one more item. The index's limit counts only the items, so a full list grows by an eighth.
pub(crate) fn reserve_one<T>(list: &mut VecDeque<T>) {
    if list.len() == list.capacity() {
        list.reserve_exact(1 + list.len() / 8);
    }
}

/// Consecutive retained sequences; never none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SizeSpan {
    pub(crate) sequences: Range<u64>,
    pub(crate) size: Size,
}

impl SizeSpan {
    pub(crate) fn len(&self) -> u64 {
        self.sequences.end - self.sequences.start
    }

    /// Returns the part of this span within `sequences`, unless that is empty. Adjacent parts add up to the whole.
    fn part(&self, sequences: &Range<u64>) -> Option<Self> {
        let part = sequences.start.max(self.sequences.start)..sequences.end.min(self.sequences.end);
        let size_before = |sequence: u64| self.size.scaled(sequence - self.sequences.start, self.len());

        (!part.is_empty())
            .then(|| Self { size: size_before(part.end).saturating_sub(size_before(part.start)), sequences: part })
    }
}

/// The event counts and sizes of a channel's packed sequences, by span.
#[derive(Clone, Debug, Default)]
pub(crate) struct PackedSizes {
    spans: VecDeque<SizeSpan>,
    total: Size,
}

impl PackedSizes {
    pub(crate) fn spans(&self) -> &VecDeque<SizeSpan> {
        &self.spans
    }

    pub(crate) fn total(&self) -> Size {
        self.total
    }

    /// Returns the parts of the spans that lie within `sequences`.
    pub(crate) fn within(&self, sequences: Range<u64>) -> impl Iterator<Item = SizeSpan> + '_ {
        self.spans.range(self.overlapping(&sequences)).filter_map(move |span| span.part(&sequences))
    }

    /// Returns the whole spans that have some of `sequences`.
    pub(crate) fn touching(&self, sequences: &Range<u64>) -> impl Iterator<Item = &SizeSpan> + use<'_> {
        self.spans.range(self.overlapping(sequences))
    }

    fn overlapping(&self, sequences: &Range<u64>) -> Range<usize> {
        let first = self.spans.partition_point(|span| span.sequences.end <= sequences.start);
        let end = self.spans.partition_point(|span| span.sequences.start < sequences.end);

        first..end.max(first)
    }

    /// Adds newly packed events, which follow all others. If `may_join`, they may extend the last span.
    pub(crate) fn push(&mut self, new: SizeSpan, may_join: bool) {
        let full_bytes = MIN_SPAN_BYTES.max(self.total.bytes / SPANS_PER_CHANNEL);
        self.total = self.total + new.size;

        match self.spans.back_mut() {
            Some(last) if may_join && last.sequences.end == new.sequences.start && last.size.bytes < full_bytes => {
                last.sequences.end = new.sequences.end;
                last.size = last.size + new.size;
            }
            _ => {
                reserve_one(&mut self.spans);
                self.spans.push_back(new);
            }
        }
    }

    /// Stops retaining sequences. Returns what they held.
    pub(crate) fn remove(&mut self, sequences: &Range<u64>) -> Vec<SizeSpan> {
        let removed: Vec<SizeSpan> = self.within(sequences.clone()).collect();
        if removed.is_empty() {
            return removed;
        }

        let indexes = self.overlapping(sequences);
        let before = self.spans[indexes.start].part(&(0..sequences.start));
        let after = self.spans[indexes.end - 1].part(&(sequences.end..u64::MAX));
        self.spans.drain(indexes.clone());
        for rest in [after, before].into_iter().flatten() {
            self.spans.insert(indexes.start, rest);
        }

        if self.spans.len() < self.spans.capacity() / 4 {
            self.spans.shrink_to_fit();
        }
        self.total = removed.iter().fold(self.total, |total, span| total.saturating_sub(span.size));
        removed
    }

    /// Adds events to the last span, which they must follow directly.
    pub(crate) fn extend_last(&mut self, new: &SizeSpan) {
        if let Some(last) = self.spans.back_mut() {
            last.sequences.end = new.sequences.end;
            last.size = last.size + new.size;
            self.total = self.total + new.size;
        }
    }

    /// Records what a rewrite has freed among each range of sequences, which stay retained.
    pub(crate) fn rewrite(&mut self, freed: &[(Range<u64>, Size)]) {
        let first = freed.iter().map(|(sequences, _)| sequences.start).min().unwrap_or(0);
        let end = freed.iter().map(|(sequences, _)| sequences.end).max().unwrap_or(0);

        // Only the sum of the compressed sizes is exact. What one span lacks, another has in excess.
        let lacking = freed.iter().map(|(sequences, size)| self.shrink(sequences, *size).stored);
        let stored = lacking.fold(0, u64::saturating_add);
        self.shrink(&(first..end), Size { stored, ..Size::default() });

        let indexes = self.overlapping(&(first..end));
        for span in self.spans.range_mut(indexes).filter(|span| span.size.count == 0) {
            self.total = self.total.saturating_sub(std::mem::take(&mut span.size));
        }
    }

    /// Subtracts `size` from the spans of `sequences`. Returns what they did not have.
    fn shrink(&mut self, sequences: &Range<u64>, size: Size) -> Size {
        let indexes = self.overlapping(sequences);
        let mut length: u64 = self.within(sequences.clone()).map(|part| part.len()).sum();
        let mut left = size;

        for span in self.spans.range_mut(indexes.clone()) {
            let overlap = span.part(sequences).map_or(0, |part| part.len());
            let share = left.scaled(overlap, length).min(span.size);
            span.size = span.size.saturating_sub(share);
            left = left.saturating_sub(share);
            length -= overlap;
        }

        // A span that held less than its share leaves the rest to the others.
        for span in self.spans.range_mut(indexes) {
            let share = left.min(span.size);
            span.size = span.size.saturating_sub(share);
            left = left.saturating_sub(share);
        }

        self.total = self.total.saturating_sub(size.saturating_sub(left));
        left
    }

    /// Divides the span that starts with `sequences`, which hold `count` events and `bytes`. It does nothing unless that
    /// span is longer, and still has `held` events.
    pub(crate) fn split(&mut self, sequences: &Range<u64>, held: u64, count: u64, bytes: u64) {
        let index = self.overlapping(sequences).start;
        let Some(span) = self.spans.get_mut(index) else { return };
        let is_inside = sequences.start == span.sequences.start && sequences.end < span.sequences.end;
        if !is_inside || sequences.is_empty() || span.size.count != held {
            return;
        }

        let size = Size { count, bytes, stored: scale(span.size.stored, bytes, span.size.bytes) }.min(span.size);
        span.sequences.start = sequences.end;
        span.size = span.size.saturating_sub(size);

        reserve_one(&mut self.spans);
        self.spans.insert(index, SizeSpan { sequences: sequences.clone(), size });
    }

    /// Joins the spans around `sequences` that compaction has made small. The one at `boundary` stays apart from those
    /// before it.
    pub(crate) fn join_small(&mut self, sequences: &Range<u64>, boundary: Option<u64>) {
        let indexes = self.overlapping(sequences);

        for index in (indexes.start.max(1)..self.spans.len().min(indexes.end + 1)).rev() {
            let span = self.spans[index].clone();
            let before = &mut self.spans[index - 1];
            let are_neighbors = before.sequences.end == span.sequences.start && boundary != Some(span.sequences.start);

            if are_neighbors && (before.size + span.size).bytes < MIN_SPAN_BYTES {
                before.sequences.end = span.sequences.end;
                before.size = before.size + span.size;
                self.spans.remove(index);
            }
        }
    }

    /// Returns the first retained part of `sequences` that has about `max_count` events or `max_bytes` bytes.
    pub(crate) fn plan(&self, sequences: Range<u64>, max_count: u64, max_bytes: u64) -> Option<PackedRange> {
        let mut parts = self.within(sequences).peekable();
        let first = parts.peek()?.sequences.start;
        let mut end = first;
        let mut planned = Size::default();

        for part in parts.take_while(|_| max_count > 0 && max_bytes > 0) {
            let length_for =
                |wanted: u64, held: u64| if held > wanted { scale_up(part.len(), wanted, held) } else { part.len() };
            let by_count = length_for(max_count - planned.count, part.size.count);
            let by_bytes = length_for(max_bytes - planned.bytes, part.size.bytes);

            end = part.sequences.start + by_count.min(by_bytes);
            planned = planned + part.part(&(0..end)).map_or(Size::default(), |taken| taken.size);
            if end < part.sequences.end || planned.count >= max_count || planned.bytes >= max_bytes {
                break;
            }
        }

        (first < end).then(|| PackedRange {
            sequences: first..end,
            count: planned.count.clamp(1, max_count),
            bytes: planned.bytes,
        })
    }

    /// Raises the figures of a plan to what its sequences can hold, within the limits. After a very long gap, the average
    /// of a span is close to 0, and would have its events read one at a time.
    pub(crate) fn allow_for_gaps(&self, range: PackedRange, max_count: u64, max_bytes: u64) -> PackedRange {
        let mut possible = Size::default();
        for span in self.touching(&range.sequences) {
            let length = span.part(&range.sequences).map_or(0, |part| part.len());
            possible = possible + span.size.scaled(length.min(span.size.count), span.size.count);
        }

        let count = possible.count.min(max_count).min(scale(possible.count, max_bytes, possible.bytes));
        if count <= range.count {
            return range;
        }
        PackedRange { count, bytes: scale(possible.bytes, count, possible.count), ..range }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(count: u64) -> Size {
        Size { count, bytes: count * MIN_SPAN_BYTES, stored: count * 10 }
    }

    /// Returns the spans 1..11, 11..21 and 21..31, without gaps.
    fn dense() -> PackedSizes {
        let mut sizes = PackedSizes::default();
        for first in [1, 11, 21] {
            sizes.push(SizeSpan { sequences: first..first + 10, size: size(10) }, true);
        }
        sizes
    }

    fn contents(sizes: &PackedSizes) -> Vec<(Range<u64>, u64)> {
        assert_eq!(sizes.spans.iter().fold(Size::default(), |sum, span| sum + span.size), sizes.total);
        sizes.spans.iter().map(|span| (span.sequences.clone(), span.size.count)).collect()
    }

    #[test]
    fn removing_sequences_cuts_spans_and_keeps_the_total() {
        let mut sizes = dense();

        sizes.remove(&(1..4));
        sizes.remove(&(13..15));
        sizes.remove(&(20..22));
        sizes.remove(&(40..50));

        assert_eq!(contents(&sizes), [(4..11, 7), (11..13, 2), (15..20, 5), (22..31, 9)]);
    }

    #[test]
    fn a_rewrite_frees_its_whole_size_even_if_a_span_has_less_than_its_share() {
        let mut sizes = dense();

        sizes.shrink(&(11..21), size(9));
        sizes.shrink(&(1..21), size(8));

        assert_eq!(contents(&sizes), [(1..11, 3), (11..21, 0), (21..31, 10)]);
    }

    #[test]
    fn compressed_bytes_that_one_span_lacks_are_taken_from_the_others_of_its_rewrite() {
        let mut sizes = dense();

        sizes.rewrite(&[(1..11, Size { stored: 150, ..size(9) }), (11..21, Size { stored: 30, ..size(9) })]);
        assert_eq!(sizes.total.stored, 300 - 180);

        sizes.rewrite(&[(11..21, Size { count: 1, ..Size::default() })]);
        assert_eq!(sizes.spans[1].size, Size::default(), "a span without events has no size");
        assert_eq!(contents(&sizes), [(1..11, 1), (11..21, 0), (21..31, 10)]);
    }

    #[test]
    fn a_span_is_split_only_as_its_proposer_saw_it() {
        let mut sizes = dense();
        sizes.shrink(&(11..21), size(6));

        for (sequences, held) in [(11..15, 10), (12..15, 4), (11..21, 4), (11..11, 4)] {
            sizes.split(&sequences, held, 3, 0);
            assert_eq!(sizes.spans.len(), 3);
        }
        sizes.split(&(11..15), 4, 3, size(3).bytes);

        assert_eq!(contents(&sizes), [(1..11, 10), (11..15, 3), (15..21, 1), (21..31, 10)]);
    }

    #[test]
    fn emptied_spans_are_joined_except_at_the_boundary() {
        let mut sizes = dense();
        sizes.shrink(&(1..31), size(30));

        sizes.join_small(&(11..21), Some(21));

        assert_eq!(contents(&sizes), [(1..21, 0), (21..31, 0)]);
    }

    #[test]
    fn a_plan_is_exact_without_gaps_and_crosses_empty_spans() {
        let mut sizes = dense();
        let plan =
            |sizes: &PackedSizes, from, count| sizes.plan(from..99, count, u64::MAX).map(|it| (it.sequences, it.count));
        assert_eq!(plan(&sizes, 8, 5), Some((8..13, 5)));
        assert_eq!(plan(&sizes, 28, 5), Some((28..31, 3)));
        assert_eq!(plan(&sizes, 31, 5), None);
        assert_eq!(sizes.plan(1..99, 99, 1).unwrap().sequences, 1..2);

        sizes.shrink(&(11..21), size(10));
        assert_eq!(plan(&sizes, 8, 5), Some((8..23, 5)));
    }

    #[test]
    fn the_number_of_spans_grows_with_the_logarithm_of_the_size() {
        let mut sizes = PackedSizes::default();
        for first in 1..=1_000_000 {
            sizes.push(SizeSpan { sequences: first..first + 1, size: size(1) }, true);
        }

        assert!(sizes.spans.len() < 1_500, "{}", sizes.spans.len());
    }
}
