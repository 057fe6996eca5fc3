//! Measures a channel for its limits and for the lag of subscribers.
//!
//! The state does not know the size of each message. It knows that of a [`Piece`], until some of the piece's messages are
//! removed: those are subtracted at the average size. So [`Channel::waiting_bytes`] is an estimate, by which nothing may
//! be deleted.

use std::ops::Range;

use super::{Channel, ChannelPacks, MessageRange};
use crate::pack::Size;
use crate::runs::{Run, RunLookup};

/// Neighboring messages that the state measures together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Their sequences, which may include gaps.
    pub sequences: Range<u64>,
    /// Their amount. The compressed size is 0 unless they are packed.
    pub size: Size,
    /// What they are.
    pub kind: PieceKind,
}

/// What a [`Piece`] is, which says how far its size can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PieceKind {
    /// A span of packed events. The figures are exact, except that those of a channel's first span may not be.
    Packed,
    /// A block of runs that has all its messages. The figures are exact.
    WholeBlock,
    /// A part of a block of runs. Only the count is known, and the size is given as 0.
    PartialBlock,
}

/// The size of a channel's unpacked messages, without any average.
#[derive(Debug, Default)]
pub struct CertainSize {
    /// The size of the messages that are not listed below.
    pub bytes: u64,
    /// What is left of the runs that have lost some messages. Only the log has their sizes.
    pub partial_runs: Vec<MessageRange>,
    /// The first evicted block that has lost some messages. Such blocks do not count.
    pub evicted: Option<u64>,
}

impl<'a> ChannelPacks<'a> {
    /// Returns the packed events among `sequences`, oldest first.
    pub fn pieces(self, sequences: Range<u64>) -> impl Iterator<Item = Piece> + 'a {
        self.spans(sequences).map(|span| Piece { sequences: span.sequences, size: span.size, kind: PieceKind::Packed })
    }
}

impl Channel {
    /// Returns the unpacked messages among `sequences`, oldest first.
    pub fn unpacked_pieces(&self, sequences: Range<u64>) -> impl Iterator<Item = Piece> + '_ {
        let end = sequences.end.min(self.next);
        let first = self.unpacked_piece(sequences.start..end);

        std::iter::successors(first, move |before| self.unpacked_piece(before.sequences.end..end))
    }

    fn unpacked_piece(&self, within: Range<u64>) -> Option<Piece> {
        let first = self.next_unsettled(within.start).filter(|first| *first < within.end)?;
        let block_end = self.runs.next_block(first).unwrap_or(self.next);
        let end = block_end.min(within.end);
        let count = self.unsettled_ranges(first, end).map(|(first, end)| end - first).sum();

        let has_all = count == block_end - first && self.copies.count_in(first, end) == 0;
        let bytes = if has_all { self.runs.block_bytes(first, count) } else { None };
        Some(Piece {
            sequences: first..end,
            size: Size { count, bytes: bytes.unwrap_or(0), stored: 0 },
            kind: if bytes.is_some() { PieceKind::WholeBlock } else { PieceKind::PartialBlock },
        })
    }

    /// Measures the unpacked messages. This visits every block, and the runs of those that have lost messages.
    #[must_use]
    pub fn certain_size(&self) -> CertainSize {
        let open = self.runs.open().0;
        let open_bytes: u64 = open.iter().map(|run| self.unsettled_in(run).1).sum();
        let sealed_bytes: u64 = self.runs.sealed().map(|(_, block)| block.bytes()).sum();
        let copy_bytes = self.waiting_bytes.saturating_sub(open_bytes + sealed_bytes);
        let mut size = CertainSize { bytes: copy_bytes, ..CertainSize::default() };

        for (first, block) in self.runs.sealed() {
            let end = self.runs.next_block(*first).unwrap_or(self.next);
            if self.unsettled_ranges(*first, end).next() == Some((*first, end)) {
                size.bytes += block.bytes();
            } else if let Some(runs) = block.runs() {
                self.add_runs(runs, &mut size);
            } else {
                size.evicted.get_or_insert(*first);
            }
        }

        self.add_runs(open, &mut size);
        size
    }

    fn add_runs(&self, runs: &[Run], size: &mut CertainSize) {
        for run in runs {
            for (first, end) in self.unsettled_ranges(run.first_sequence, run.end()) {
                if end - first == u64::from(run.count) {
                    size.bytes += u64::from(run.bytes);
                } else {
                    size.partial_runs.extend(self.next_range(first).found());
                }
            }
        }
    }

    /// Returns whether the size that a range states is exact. For a part of a run, it is an average.
    #[must_use]
    pub fn has_exact_size(&self, range: &MessageRange) -> bool {
        self.copy(range.first_sequence).is_some()
            || matches!(self.runs.find(range.first_sequence), RunLookup::Run(run) if run.count == range.count)
    }

    /// Returns whether the original size of an events-store channel may be above `limit`.
    #[must_use]
    pub fn may_exceed(&self, limit: u64) -> bool {
        // A trim or a pack has cut only the first block, but an abort may have cut any.
        let max_error = match self.unpacked_pieces(1..self.next).next() {
            Some(_) if self.has_aborts() => u64::MAX,
            Some(Piece { kind: PieceKind::PartialBlock, sequences, .. }) => self.runs.max_block_bytes(sequences.start),
            _ => 0,
        };

        self.waiting_bytes().saturating_add(max_error) > limit
    }

    /// Counts the messages after a sequence. Among compacted events, this is an upper bound.
    #[must_use]
    pub fn waiting_after(&self, sequence: u64) -> u64 {
        let from = sequence.saturating_add(1).min(self.next);
        let unpacked = self.settled.count_unsettled(from, self.next);
        let spans = self.packs().whole_spans(&(from..self.next));
        let packed = spans.map(|span| span.size.count.min(span.sequences.end.saturating_sub(from)));

        packed.fold(unpacked, u64::saturating_add)
    }
}
