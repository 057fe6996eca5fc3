//! A channel's [packed](crate::packed) prefix.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::{Channel, Removed};
use crate::objects::{ObjectId, PackObject};
use crate::pack::{CleanPoint, Pack, PackedRange, Size};
use crate::packed::{Offloaded, Packed};
use crate::packed_sizes::SizeSpan;

/// The packs of a channel, and the sizes of the events in them.
#[derive(Clone, Copy, Debug)]
pub struct ChannelPacks<'a> {
    pub(super) channel: &'a Channel,
}

impl<'a> ChannelPacks<'a> {
    #[inline]
    pub(crate) fn packed(self) -> Option<&'a Packed> {
        self.channel.rare.as_ref()?.packed.as_deref()
    }

    /// Returns the packs of a topic's channel, oldest events first. A partition's events are in those of its topic.
    #[must_use]
    pub fn list(self) -> &'a VecDeque<Pack> {
        static NONE: VecDeque<Pack> = VecDeque::new();

        self.packed().map_or(&NONE, Packed::packs)
    }

    /// Returns the size of [`ChannelPacks::list`] in the log.
    #[must_use]
    pub fn stored_bytes(self) -> u64 {
        self.packed().map_or(0, Packed::pack_bytes)
    }

    /// Returns the objects of the packs that are offloaded.
    pub fn objects(self) -> impl Iterator<Item = PackObject> + 'a {
        self.list().iter().filter_map(|pack| pack.object)
    }

    /// Returns the number of [`ChannelPacks::objects`].
    #[must_use]
    pub fn object_count(self) -> u64 {
        self.offloaded().map_or(0, |offloaded| offloaded.count)
    }

    /// Returns the size of [`ChannelPacks::objects`] in the bucket.
    #[must_use]
    pub fn offloaded_bytes(self) -> u64 {
        self.offloaded().map_or(0, |offloaded| offloaded.bytes)
    }

    fn offloaded(self) -> Option<&'a Offloaded> {
        self.packed()?.offloaded.as_deref()
    }

    /// Returns the amount of the retained events that are packed.
    #[must_use]
    #[inline]
    pub fn size(self) -> Size {
        self.packed().map_or(Size::default(), |packed| packed.sizes.total())
    }

    /// Estimates the amount of the retained events among `sequences` that are packed.
    #[must_use]
    pub fn size_of(self, sequences: Range<u64>) -> Size {
        self.spans(sequences).fold(Size::default(), |sum, span| sum + span.size)
    }

    /// Returns the sequences from the first retained one that is packed to the last, unless there are none.
    #[must_use]
    #[inline]
    pub fn sequences(self) -> Option<Range<u64>> {
        let spans = self.packed()?.sizes.spans();

        Some(spans.front()?.sequences.start..spans.back()?.sequences.end)
    }

    /// Returns the retained parts of `sequences` that are packed. A pack may still hold events outside of them.
    #[must_use]
    pub fn retained(self, sequences: Range<u64>) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();

        for span in self.spans(sequences) {
            match ranges.last_mut() {
                Some(last) if last.end == span.sequences.start => last.end = span.sequences.end,
                _ => ranges.push(span.sequences),
            }
        }
        ranges
    }

    /// Returns the sequences at which the spans among `sequences` end. A rewrite states what it frees in each span.
    #[must_use]
    pub fn span_ends(self, sequences: &Range<u64>) -> Vec<u64> {
        self.whole_spans(sequences).map(|span| span.sequences.end).collect()
    }

    /// If a trim up to the sequence before `at` would cut a span, returns the sequences and the count of that span.
    #[must_use]
    pub fn span_cut_by(self, at: u64) -> Option<(Range<u64>, u64)> {
        let span = self.whole_spans(&(at..at.saturating_add(1))).next()?;

        (span.sequences.start < at).then(|| (span.sequences.clone(), span.size.count))
    }

    pub(super) fn whole_spans(self, sequences: &Range<u64>) -> impl Iterator<Item = &'a SizeSpan> + use<'a> {
        self.packed().map(|packed| packed.sizes.touching(sequences)).into_iter().flatten()
    }

    /// Returns the first packed events among `sequences`, up to about `max_count` of them or `max_bytes`.
    #[must_use]
    pub fn plan(self, sequences: Range<u64>, max_count: u64, max_bytes: u64) -> Option<PackedRange> {
        let sizes = &self.packed()?.sizes;
        let range = sizes.plan(sequences, max_count, max_bytes)?;

        Some(if self.channel.has_aborts() { sizes.allow_for_gaps(range, max_count, max_bytes) } else { range })
    }

    /// Returns how far a topic is compacted.
    #[must_use]
    pub fn clean_point(self) -> CleanPoint {
        self.packed().map_or(CleanPoint::default(), |packed| packed.clean_point)
    }

    /// Returns how many events compaction has removed from this channel.
    #[must_use]
    pub fn compacted(self) -> u64 {
        self.packed().map_or(0, |packed| packed.compacted)
    }

    pub(crate) fn spans(self, sequences: Range<u64>) -> impl Iterator<Item = SizeSpan> + 'a {
        self.packed().map(|packed| packed.sizes.within(sequences)).into_iter().flatten()
    }

    /// Returns where the gap of aborted records before `first` starts, if packed events precede it. It joins the next
    /// span, so that the number of spans does not grow with that of aborts.
    fn gap_before(self, first: u64) -> Option<u64> {
        let gap = self.sequences().filter(|_| self.channel.has_aborts())?.end..=first;

        // A gap at the split may have been trimmed, and the packs may still hold its events for the partitions.
        self.channel.kafka().split().is_none_or(|split| !gap.contains(&split)).then_some(*gap.start())
    }
}

impl Channel {
    /// Returns the channel's packs.
    #[inline]
    #[must_use]
    pub fn packs(&self) -> ChannelPacks<'_> {
        ChannelPacks { channel: self }
    }

    /// Returns the objects whose packs were removed since the last call, if there are any.
    #[inline]
    pub(crate) fn take_released_objects(&mut self) -> Option<Vec<ObjectId>> {
        if self.packs().offloaded()?.released.is_empty() {
            return None;
        }
        Some(std::mem::take(&mut self.packed_mut().offloaded.as_mut()?.released))
    }

    /// Returns the first sequence at or after `from` that is stored and was not trimmed. Compaction may have removed
    /// its event.
    #[must_use]
    pub fn next_retained(&self, from: u64) -> Option<u64> {
        let packed = self.packs().spans(from..u64::MAX).next().map(|span| span.sequences.start);

        packed.or_else(|| self.next_unsettled(from))
    }

    /// Returns the sequence below which every event is packed or gone.
    #[must_use]
    pub fn first_unpacked(&self) -> u64 {
        self.settled.floor()
    }

    /// Returns the size of the messages that are not packed.
    #[must_use]
    pub fn unpacked_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    /// Returns the number of messages that are not packed.
    #[must_use]
    pub fn unpacked_count(&self) -> u64 {
        self.waiting
    }

    pub(crate) fn packed_mut(&mut self) -> &mut Packed {
        Arc::make_mut(self.rare.get_or_insert_default().packed.get_or_insert_default())
    }

    /// Moves the events below `end` from the runs to the packed prefix. `size` is theirs, with that of any that were
    /// trimmed meanwhile. Returns the sealed blocks of runs that became empty.
    pub(crate) fn mark_packed(&mut self, end: u64, size: Size) -> Vec<u64> {
        let ranges: Vec<(u64, u64)> = self.unsettled_ranges(1, end).collect();
        let count: u64 = ranges.iter().map(|(first, end)| end - first).sum();
        let size_of_first = |events: u64| Size { count: events, ..size.scaled(events, size.count.max(count)) };
        let mut removed = Removed::default();

        for (first, end) in ranges {
            let before = removed.count;
            self.settle_unpacked(first, end - 1, &mut removed);

            let first = self.packs().gap_before(first).unwrap_or(first);
            let size = size_of_first(removed.count).saturating_sub(size_of_first(before));
            let span = SizeSpan { sequences: first..end, size };

            // Retention measures the events before the split apart from the others.
            let may_join = self.kafka().split() != Some(first);
            // Only the size of the whole pack is exact, so it stays in one span.
            if before > 0 && may_join && self.packs().sequences().is_some_and(|packed| packed.end == first) {
                self.packed_mut().sizes.extend_last(&span);
            } else {
                self.packed_mut().sizes.push(span, may_join);
            }
        }

        if count == size.count
            && let Some((before, after)) = self.runs.correct_cut_block(end, removed.bytes, size.bytes)
        {
            self.waiting_bytes = self.waiting_bytes.saturating_sub(before).saturating_add(after);
        }
        removed.dropped
    }

    /// Stops retaining the packed events among `sequences`.
    #[cold]
    pub(super) fn settle_packed(&mut self, sequences: &Range<u64>, removed: &mut Removed) {
        if self.packs().spans(sequences.clone()).next().is_none() {
            return;
        }

        for span in self.packed_mut().sizes.remove(sequences) {
            removed.count = removed.count.saturating_add(span.size.count);
            removed.bytes = removed.bytes.saturating_add(span.size.bytes);
            removed.sequences.add_range(span.sequences.start, span.sequences.end - 1);
        }

        // Which packs the partitions still need is known only from the packs' directories.
        if self.kafka().split().is_none() {
            self.packed_mut().remove_trimmed_packs();
        }
    }
}
