//! Reads the blocks of packs that are whole batches, without decoding them. After any failure the caller reads their
//! events instead, which recovers from it or reports it.

use std::ops::Range;

use kubemq_broker::{ChannelId, Reference};

use super::PackReader;
use crate::batches::WholeBatch;
use crate::packs::BlockFormat;

/// A block that is a whole batch.
pub(crate) struct BatchBlock {
    part: Reference,
    pub(crate) sequences: Range<u64>,
}

impl BatchBlock {
    pub(crate) fn count(&self) -> usize {
        (self.sequences.end - self.sequences.start) as usize
    }
}

impl PackReader<'_> {
    /// Returns the block with the first events among `wanted`, if it is a batch of up to `max_bytes` without compression,
    /// all of whose records are wanted and retained.
    pub(crate) async fn batch_block(
        self,
        channel: ChannelId,
        wanted: &Range<u64>,
        max_bytes: u64,
    ) -> Option<BatchBlock> {
        if max_bytes == 0 {
            return None;
        }

        let (owner, ()) = self.read(channel, |_| ())?;
        let holder = Box::pin(self.holder(owner, wanted.start)).await.ok()??;
        let blocks = holder.directory.as_ref()?.blocks.iter().enumerate();
        let unread = blocks.filter(|(_, info)| info.sequences_in(owner.partition).end > wanted.start);
        let (index, info) = unread.min_by_key(|(_, info)| info.sequences_in(owner.partition).start)?;

        let sequences = info.sequences_in(owner.partition);
        let is_wanted = wanted.start <= sequences.start && sequences.end <= wanted.end;
        if info.format != BlockFormat::Batch || info.bytes > max_bytes || !is_wanted {
            return None;
        }

        let (_, retained) = self.read(channel, |channel| channel.retained_packed(sequences.clone()))?;
        (retained.first() == Some(&sequences)).then(|| BatchBlock { part: holder.at.part(1 + index), sequences })
    }

    pub(crate) async fn read_batch(self, block: &BatchBlock) -> Option<WholeBatch> {
        let read = self.0.log().read_part(block.part.entry(), block.part.part()).await.ok()?;

        WholeBatch::parse(read.bytes).ok().filter(|batch| usize::from(batch.count()) == block.count())
    }
}
