//! Keeps a size limit from removing more than its excess.
//!
//! Within a block of runs, the state knows only the average size of an event. If the oldest ones are the large ones, a cut
//! by that average would take many small ones with them. So the newest events of that block are measured, and those that
//! fit stay. This takes the block's index and usually one entry of the log.
//!
//! The rest of a block that was cut keeps its old average. So it is also measured before packed events give way to it.

use std::collections::BTreeMap;

use kubemq_broker::{Channel, ChannelId, CutBlock, MessageRange, Operation, SizeCut};

use crate::replication::bodies::{RangeRead, read_in_log_order};
use crate::replication::replica::{Replica, Unavailable};

/// The results of this check and of the one before, so that an idle channel is not read again.
#[derive(Default)]
pub(super) struct SizeCuts {
    current: Measured,
    previous: Measured,
}

#[derive(Default)]
struct Measured {
    /// The last sequence to remove from a block.
    cuts: BTreeMap<(ChannelId, CutBlock), u64>,
    /// The real size of a block that follows packed events.
    sizes: BTreeMap<(ChannelId, CutBlock), u64>,
}

/// Returns the block whose estimated size could make a limit remove packed events.
pub(super) fn block_after_packs(channel: &Channel, limit: u64) -> Option<CutBlock> {
    let is_at_risk = channel.packed_sequences().is_some() && channel.waiting_bytes() > limit;

    is_at_risk.then(|| channel.unpacked_block(1)).flatten()
}

impl SizeCuts {
    pub(super) fn begin_check(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Measures a result of [`block_after_packs`].
    pub(super) async fn measure(&mut self, replica: &Replica, channel: ChannelId, block: CutBlock) {
        let size = match self.previous.sizes.get(&(channel, block)) {
            Some(known) => Some(*known),
            None => real_size(replica, channel, block).await,
        };

        self.current.sizes.extend(size.map(|size| ((channel, block), size)));
    }

    /// Raises a limit that falls among the packed events by what the state overstates after them. A block that was not
    /// measured counts as empty.
    pub(super) fn corrected_limit(&self, channel: &Channel, limit: u64) -> u64 {
        let Some(block) = block_after_packs(channel, limit) else { return limit };
        let size = self.current.sizes.get(&(channel.id(), block)).copied().unwrap_or(0);
        let raised = limit.saturating_add(block.max_bytes.saturating_sub(size));

        if channel.unpacked_bytes() <= raised { raised } else { limit }
    }

    /// Moves a cut so that it spares the events that fit. If the index cannot be read, it spares the whole block.
    pub(super) async fn correct(&mut self, replica: &Replica, channel: ChannelId, cut: &mut SizeCut) {
        let Some(block) = cut.block else { return };
        let measured = match self.previous.cuts.get(&(channel, block)) {
            Some(known) => Some(*known),
            None => last_to_remove(replica, channel, block).await.ok(),
        };

        self.current.cuts.extend(measured.map(|upto| ((channel, block), upto)));
        cut.correct(measured.unwrap_or(block.first - 1));
    }
}

async fn last_to_remove(replica: &Replica, channel: ChannelId, block: CutBlock) -> Result<u64, Unavailable> {
    let ranges = replica.index().unpacked_ranges(channel, block.first..block.end, u64::MAX).await?;
    let mut free_bytes = block.max_bytes;

    for range in ranges.iter().rev() {
        if range.bytes <= free_bytes {
            free_bytes -= range.bytes;
            continue;
        }

        // A corrupt event must not stop retention for those before it.
        let Some(sizes) = read_sizes(replica, range).await else { return Ok(range.first_sequence - 1) };
        for (sequence, size) in range.sequences().rev().zip(sizes.into_iter().rev()) {
            if size > free_bytes {
                return Ok(sequence);
            }
            free_bytes -= size;
        }
    }

    Ok(block.first - 1)
}

async fn real_size(replica: &Replica, channel: ChannelId, block: CutBlock) -> Option<u64> {
    let ranges = replica.index().unpacked_ranges(channel, block.first..block.end, u64::MAX).await.ok()?;
    // The index has the exact size only of a whole run.
    let (first, whole) = ranges.split_first()?;

    Some(read_sizes(replica, first).await?.into_iter().chain(whole.iter().map(|range| range.bytes)).sum())
}

async fn read_sizes(replica: &Replica, range: &MessageRange) -> Option<Vec<u64>> {
    let RangeRead::Read(read) = read_in_log_order(replica.log(), &[range], u64::MAX).await.pop()? else { return None };

    let sizes = read.bytes.iter().map(|part| match Operation::decode_message(part) {
        Ok(Some(Operation::Publish { message, .. })) => Some(message.len() as u64),
        _ => None,
    });
    sizes.collect()
}
