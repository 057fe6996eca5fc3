//! Reads the blocks of packs that are whole batches, without decoding them. After any failure the caller reads their
//! events instead, which recovers from it or reports it.

use std::ops::Range;

use kubemq_broker::ChannelId;
use kubemq_formats::batches::WholeBatch;
use kubemq_formats::packs::{BlockFormat, BlockInfo, verify_block};

use super::{PackReader, TopicPack};

/// A block that is a whole batch.
pub struct BatchBlock {
    at: TopicPack,
    index: usize,
    info: BlockInfo,
    pub sequences: Range<u64>,
}

impl BatchBlock {
    pub fn count(&self) -> usize {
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
        let blocks = holder.directory.as_ref()?.blocks_for(owner.partition);
        let unread = blocks.filter(|(_, info)| info.sequences_in(owner.partition).end > wanted.start);
        let (index, info) = unread.min_by_key(|(_, info)| info.sequences_in(owner.partition).start)?;

        let sequences = info.sequences_in(owner.partition);
        let is_wanted = wanted.start <= sequences.start && sequences.end <= wanted.end;
        if info.format != BlockFormat::Batch || info.bytes > max_bytes || !is_wanted {
            return None;
        }

        let (_, retained) = self.read(channel, |channel| channel.packs().retained(sequences.clone()))?;
        (retained.first() == Some(&sequences)).then(|| BatchBlock {
            at: holder.at,
            index,
            info: info.clone(),
            sequences,
        })
    }

    pub async fn read_batch(self, block: &BatchBlock) -> Option<WholeBatch> {
        let bytes = if let Some(object) = block.at.pack.object {
            // A block that is decoded already was not requested, and reading its events needs no download.
            if self.0.pack_cache().get(block.at.block_key(block.index)).is_some() {
                return None;
            }

            let bytes = self.0.chunks().read(object.id, &block.info.object_range()?).await.ok()?;
            verify_block(&block.info, &bytes).ok()?;
            bytes
        } else {
            let part = block.at.part(1 + block.index);
            self.0.log().read_part(part.entry(), part.part()).await.ok()?.bytes
        };

        WholeBatch::parse(bytes).ok().filter(|batch| usize::from(batch.count()) == block.count())
    }
}
