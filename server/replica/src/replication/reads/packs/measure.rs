//! Measures packed events for a trim. The state knows how many a span of sequences has, but not where in it they are.
//!
//! Local events are decoded. Offloaded ones are counted by [sections](super::sections), except in those at a cut.

use std::ops::Range;

use kubemq_broker::{ChannelId, Operation, PackOperation, Reference, Size, SplitSpan};

use super::{EXACT_LOOKUP_TIMEOUT, Loaded, PackReader, Precision};
use crate::replication::unavailable::Unavailable;

/// The number and the original size of some events.
#[derive(Default)]
pub struct Measured {
    pub size: Size,
    /// The whole size of the sections that were left out, because dividing them would take a download.
    undivided: Size,
}

impl PackReader<'_> {
    /// Like [`Self::prepare_trim`], and as exact as the bucket allows now.
    pub async fn prepare_trim_with_fallback(
        self,
        channel: ChannelId,
        upto: u64,
    ) -> Result<Option<Operation>, Unavailable> {
        let exact = Box::pin(self.prepare_trim(channel, upto, Precision::Events));
        if !self.has_objects(channel) {
            return exact.await;
        }

        if let Ok(Ok(operation)) = self.0.runtime().clock.timeout(EXACT_LOOKUP_TIMEOUT, exact).await {
            return Ok(operation);
        }
        Box::pin(self.prepare_trim(channel, upto, Precision::Sections)).await
    }

    /// Returns the operation that must precede a trim up to `upto`, so that the channel's count stays exact where
    /// compaction has left gaps. Its size stays exact too, which takes measuring the trimmed events.
    pub async fn prepare_trim(
        self,
        channel: ChannelId,
        upto: u64,
        precision: Precision,
    ) -> Result<Option<Operation>, Unavailable> {
        let at = upto.saturating_add(1);
        let Some((owner, (Some((span, held)), compacted))) =
            self.read(channel, |it| (it.packs().span_cut_by(at), it.packs().compacted()))
        else {
            return Ok(None);
        };
        let is_dense = compacted == 0 && held >= span.end - span.start;
        // The size limit of a partition removes only whole spans, so it does not depend on the size of the first one.
        if owner.partition.is_some() && is_dense {
            return Ok(None);
        }

        let trimmed = self.measure(channel, span.start..at, precision).await?;
        let Size { mut count, mut bytes, .. } = trimmed.size + trimmed.undivided;

        // Measuring what stays gives a second upper bound. If neither is exact, the span appears smaller than it is, which
        // makes no limit remove too much.
        if trimmed.undivided != Size::default() {
            let Some((_, whole)) = self.read(channel, |it| it.packs().size_of(span.clone())) else { return Ok(None) };
            let kept = self.measure(channel, at..span.end, precision).await?;
            count = count.min(held.saturating_sub(kept.size.count)).min(at - span.start);
            bytes = bytes.min(whole.bytes.saturating_sub(kept.size.bytes));
        }
        Ok(Some(PackOperation::SplitSpan(SplitSpan { channel, held, sequences: span.start..at, count, bytes }).into()))
    }

    /// Measures the packed events with these sequences, which lie within one span.
    pub async fn measure(
        self,
        channel: ChannelId,
        mut sequences: Range<u64>,
        precision: Precision,
    ) -> Result<Measured, Unavailable> {
        let mut measured = Measured::default();

        while !sequences.is_empty() {
            let start = sequences.start;
            for section in self.sections(channel, &sequences).await? {
                if contains(&sequences, &section.sequences) {
                    measured.size = measured.size + section.size;
                } else if precision == Precision::Sections {
                    measured.undivided = measured.undivided + section.size;
                } else {
                    break;
                }
                sequences.start = section.sequences.end;
            }
            if sequences.start > start {
                continue;
            }

            let step = self.step(channel, sequences.clone(), usize::MAX).await?;
            measured.size.count += step.events.len() as u64;
            measured.size.bytes += step.events.iter().map(|found| found.event.bytes.len() as u64).sum::<u64>();
            sequences.start = step.end;
        }
        Ok(measured)
    }

    /// Returns the last of these sequences to remove, so that at least the count and the original size of `excess` go. With
    /// [`Precision::Sections`], the section at the cut stays.
    pub async fn last_to_remove(
        self,
        channel: ChannelId,
        sequences: Range<u64>,
        mut excess: Size,
        precision: Precision,
    ) -> Result<u64, Unavailable> {
        let mut last = sequences.start - 1;

        while excess != Size::default() {
            let rest = last + 1..sequences.end;
            for section in self.sections(channel, &rest).await? {
                let left = excess.saturating_sub(section.size);
                let has_cut = left == Size::default();
                match precision {
                    Precision::Sections if has_cut => return Ok(last),
                    Precision::Events if has_cut || !contains(&rest, &section.sequences) => break,
                    Precision::Sections | Precision::Events => excess = left,
                }
                last = section.sequences.end.min(rest.end) - 1;
            }
            if last >= rest.start {
                continue;
            }

            let events = self.first_events(channel, rest, usize::MAX).await?;
            if events.is_empty() {
                break;
            }

            for found in events {
                if excess == Size::default() {
                    break;
                }
                excess = excess.saturating_sub(Size { count: 1, bytes: found.event.bytes.len() as u64, stored: 0 });
                last = found.sequence;
            }
        }
        Ok(last)
    }

    /// Returns the size of the blocks that lie wholly among these sequences. It reads the directories of all the topic's
    /// packs. One that is lost or has just been replaced does not count.
    pub async fn stored_bytes(self, channel: ChannelId, sequences: Range<u64>) -> Result<u64, Unavailable> {
        let Some((owner, ())) = self.read(channel, |_| ()) else { return Ok(0) };
        let mut bytes = 0;
        let mut after = Reference::default();
        // A pack that was merged meanwhile repeats events that are counted.
        let mut counted_end = sequences.start;

        while let Some(at) = self.first_pack(owner.topic, |pack| pack.last_body <= after) {
            after = at.pack.summary.last_body;
            let Loaded::Found(directory) = self.directory(at).await? else { continue };

            let wanted = counted_end..sequences.end;
            for block in &directory.blocks {
                let own = block.sequences_in(owner.partition);
                if !own.is_empty() && contains(&wanted, &own) {
                    bytes += block.stored_bytes;
                    counted_end = counted_end.max(own.end);
                }
            }
        }
        Ok(bytes)
    }
}

fn contains(outer: &Range<u64>, inner: &Range<u64>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}
