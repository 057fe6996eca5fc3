//! Measures a channel for retention and for the lag of subscribers. Sizes within a sealed block of runs or a packed span
//! are averages.

use super::Channel;
use crate::pack::{Size, scale, scale_up};

/// Which size of packed events counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// The size before compression.
    Original,
    /// The size on disk. Events that are not packed yet count as if they compressed like the packed ones, but
    /// never as more than they are.
    Stored,
}

impl Measure {
    pub(crate) fn of(self, size: Size) -> u64 {
        match self {
            Self::Original => size.bytes,
            Self::Stored => size.stored,
        }
    }
}

/// What a size limit removes from a channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeCut {
    /// The last sequence to remove if the messages of a block all have its average size; 0 to remove none.
    pub upto: u64,
    /// Where that estimate may be wrong.
    pub block: Option<CutBlock>,
    /// The last sequence that may be removed, whatever the sizes are.
    max_upto: u64,
}

/// The unpacked messages among which a size limit is reached. The state knows only their average size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CutBlock {
    /// The sequence of the first one.
    pub first: u64,
    /// The sequence after the last one.
    pub end: u64,
    /// The max size of those that stay.
    pub max_bytes: u64,
}

impl SizeCut {
    /// Replaces the estimate, once the messages of the block are measured.
    pub fn correct(&mut self, upto: u64) {
        self.upto = upto.min(self.max_upto);
    }

    pub(crate) fn at_most(self, max_upto: u64) -> Self {
        Self { upto: self.upto.min(max_upto), max_upto, ..self }
    }
}

impl Channel {
    /// Returns the size of all messages.
    #[must_use]
    pub fn measure(&self, measure: Measure) -> u64 {
        measure.of(self.packed_size()).saturating_add(self.measure_unpacked(self.waiting_bytes, measure))
    }

    /// Returns what unpacked messages with a size of `bytes` count.
    #[must_use]
    pub fn measure_unpacked(&self, bytes: u64, measure: Measure) -> u64 {
        let packed = self.packed_size();

        if packed.bytes == 0 { bytes } else { scale(bytes, measure.of(packed), packed.bytes).min(bytes) }
    }

    /// Returns what must be removed, oldest first, so that at most `bytes` remain.
    /// It stops before a packed span that it would have to cut, because the sizes in there may differ widely.
    #[must_use]
    pub fn excess_over(&self, bytes: u64) -> SizeCut {
        self.last_to_remove(1, self.waiting_bytes().saturating_sub(bytes), Measure::Original)
    }

    /// Like [`Channel::excess_over`], so that at most `count` messages remain. It stops only before a span with gaps.
    #[must_use]
    pub fn excess_over_count(&self, count: u64) -> u64 {
        let mut excess = self.waiting().saturating_sub(count);
        let packed_upto = self.last_packed_to_remove(1, &mut excess, true, |size| size.count);

        for (first, end) in self.unsettled_ranges(1, self.next) {
            if (1..=end - first).contains(&excess) {
                return first + excess - 1;
            }
            excess = excess.saturating_sub(end - first);
        }
        packed_upto
    }

    /// Counts the messages after a sequence. Among compacted events, this is an upper bound.
    #[must_use]
    pub fn waiting_after(&self, sequence: u64) -> u64 {
        let from = sequence.saturating_add(1).min(self.next);
        let unpacked: u64 = self.unsettled_ranges(from, self.next).map(|(first, end)| end - first).sum();
        let spans = self.whole_spans(&(from..self.next));
        let packed = spans.map(|span| span.size.count.min(span.sequences.end.saturating_sub(from)));

        packed.fold(unpacked, u64::saturating_add)
    }

    /// Returns what must be removed, starting at `from`, to free `excess` bytes. It cuts no packed span.
    pub(crate) fn last_to_remove(&self, from: u64, mut excess: u64, measure: Measure) -> SizeCut {
        let packed_upto = self.last_packed_to_remove(from, &mut excess, false, |size| measure.of(size));

        let packed = self.packed_size();
        let original =
            if packed.bytes == 0 { excess } else { scale(excess, packed.bytes, measure.of(packed)).max(excess) };

        let upto = packed_upto.max(self.last_unpacked_to_remove(from, original));
        SizeCut { upto, block: self.cut_block(from, original), max_upto: u64::MAX }
    }

    /// Returns the sealed block or the open run in which the unpacked messages from `from` on reach `excess` bytes.
    fn cut_block(&self, mut from: u64, mut excess: u64) -> Option<CutBlock> {
        while excess > 0 {
            let block = self.unpacked_block(from)?;
            if block.max_bytes >= excess {
                return Some(CutBlock { max_bytes: block.max_bytes - excess, ..block });
            }

            excess -= block.max_bytes;
            from = block.end;
        }
        None
    }

    /// Returns the first sealed block or open run from `from` on, with its estimated size.
    #[must_use]
    pub fn unpacked_block(&self, from: u64) -> Option<CutBlock> {
        let first = self.next_unsettled(from)?;
        let (end, count, bytes) = self.runs.size_estimate(first)?;
        let end = end.min(self.next);

        let unsettled: u64 = self.unsettled_ranges(first, end).map(|(first, end)| end - first).sum();
        Some(CutBlock { first, end, max_bytes: scale(bytes, unsettled, count) })
    }

    /// Like [`Channel::last_to_remove`] among the packed events, for any figure. Lowers `excess` by what they hold.
    fn last_packed_to_remove(
        &self,
        from: u64,
        excess: &mut u64,
        cuts_dense: bool,
        figure: impl Fn(Size) -> u64,
    ) -> u64 {
        let mut upto = 0;

        for span in self.packed_spans(from..self.next) {
            if *excess == 0 {
                break;
            }

            let held = figure(span.size);
            if held > *excess && (span.is_sparse() || !cuts_dense) {
                *excess = 0;
                break;
            }

            let length = if held > *excess { scale_up(span.len(), *excess, held) } else { span.len() };
            upto = span.sequences.start + length - 1;
            *excess = excess.saturating_sub(held);
        }
        upto
    }

    fn last_unpacked_to_remove(&self, mut from: u64, mut excess: u64) -> u64 {
        let mut upto = 0;

        while excess > 0
            && let Some(first) = self.next_unsettled(from)
        {
            let (end, count, bytes) = match self.copies.find(first) {
                Some(copy) => (first + 1, 1, u64::from(copy.bytes)),
                None => self.runs.size_estimate(first).unwrap_or((first + 1, 1, 0)),
            };
            // There may be copies between the messages of a run.
            let end = if self.copies.count() > 0 { first + 1 } else { self.settled.next_settled(first, end) };
            let each = bytes / count.max(1);
            let size = each * (end - first);

            from = end;
            upto = end - 1;
            if size >= excess {
                upto = upto.min(first + excess.div_ceil(each.max(1)) - 1);
            }
            excess = excess.saturating_sub(size);
        }
        upto
    }
}
