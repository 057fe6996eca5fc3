//! A set of event sequences of one channel, stored as disjoint ranges.

use std::collections::BTreeMap;

/// A half-open range of event sequences.
pub type Span = (u64, u64);

/// A set of sequences. It maps the start of each span to its end, and no two spans overlap or touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans(BTreeMap<u64, u64>);

impl Spans {
    pub(super) fn add(&mut self, (mut first, mut end): Span) {
        if first >= end {
            return;
        }
        // Merge the spans that it overlaps or touches.
        while let Some((start, stop)) = self.last_from(end).filter(|(_, stop)| *stop >= first) {
            self.0.remove(&start);
            first = first.min(start);
            end = end.max(stop);
        }
        self.0.insert(first, end);
    }

    pub(super) fn remove(&mut self, (first, end): Span) {
        if first >= end {
            return;
        }
        while let Some((start, stop)) = self.last_from(end.saturating_sub(1)).filter(|(_, stop)| *stop > first) {
            self.0.remove(&start);
            self.add((end, stop));
            if start < first {
                self.0.insert(start, first);
            }
        }
    }

    /// Returns the last span that starts at or before `sequence`.
    fn last_from(&self, sequence: u64) -> Option<Span> {
        self.0.range(..=sequence).next_back().map(|(first, end)| (*first, *end))
    }

    pub(super) fn append(&mut self, other: &mut Self) {
        std::mem::take(&mut other.0).into_iter().for_each(|span| self.add(span));
    }

    pub(super) fn pop_first(&mut self) -> Option<Span> {
        self.0.pop_first()
    }

    /// Returns the lowest sequence.
    pub(super) fn first(&self) -> Option<u64> {
        self.0.keys().next().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Span> + '_ {
        self.0.iter().map(|(first, end)| (*first, *end))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of events.
    pub(super) fn count(&self) -> u64 {
        self.iter().map(|(first, end)| end - first).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kubemq_runtime::Random;

    use super::*;

    #[test]
    fn spans_behave_like_a_set() {
        let random = Random::from_seed(7);
        let mut spans = Spans::default();
        let mut set = BTreeSet::new();
        for _ in 0..2_000 {
            let first = random.below(60);
            let span = (first, first + random.below(9));
            if random.below(2) == 0 {
                spans.add(span);
                set.extend(span.0..span.1);
            } else {
                spans.remove(span);
                set.retain(|event| !(span.0..span.1).contains(event));
            }
            assert!(spans.iter().flat_map(|(first, end)| first..end).eq(set.iter().copied()));
            assert!(spans.iter().zip(spans.iter().skip(1)).all(|(one, next)| one.1 < next.0), "{spans:?}");
            assert_eq!((spans.count(), spans.first()), (set.len() as u64, set.first().copied()));
        }
    }
}
