//! Counts what packs hold of a topic's channel and of each partition.

use std::collections::BTreeMap;
use std::ops::Range;

use kubemq_broker::Size;
use kubemq_formats::packs::DecodedPack;

/// The events of one channel.
#[derive(Clone, Debug)]
pub(super) struct Share {
    /// From their first sequence to their last.
    pub(super) sequences: Range<u64>,
    pub(super) size: Size,
}

/// The shares by partition. That of the topic's own channel is under `None`.
#[derive(Debug, Default)]
pub(super) struct Tally(pub(super) BTreeMap<Option<u16>, Share>);

impl Tally {
    pub(super) fn of(pack: &DecodedPack) -> Self {
        let mut tally = Self::default();

        for (info, events) in pack.directory.blocks.iter().zip(&pack.blocks) {
            for channel in std::iter::once(None).chain(info.partition.map(Some)) {
                let mut held = events.iter().filter_map(|event| Some((event.sequence_in(channel)?, event))).peekable();
                let Some(&(first, _)) = held.peek() else { continue };

                let mut share = Share { sequences: first..first, size: Size::default() };
                for (sequence, event) in held {
                    share.sequences.end = sequence + 1;
                    share.size.count += 1;
                    share.size.bytes += event.bytes.len() as u64;
                }
                share.size.stored = info.stored_bytes * share.size.count / info.count.max(1);
                tally.add(channel, share);
            }
        }
        tally
    }

    pub(super) fn merge(&mut self, other: Self) {
        other.0.into_iter().for_each(|(channel, share)| self.add(channel, share));
    }

    fn add(&mut self, channel: Option<u16>, share: Share) {
        let sum = self.0.entry(channel).or_insert(Share { sequences: share.sequences.clone(), size: Size::default() });

        sum.sequences = sum.sequences.start.min(share.sequences.start)..sum.sequences.end.max(share.sequences.end);
        sum.size = sum.size + share.size;
    }
}
