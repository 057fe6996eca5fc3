//! Keeps a size limit from removing more than its excess.
//!
//! Within a block of runs, the state knows only the average size of an event. If the oldest ones are the large ones, a cut
//! by that average would take many small ones with them. So the newest events of that block are measured, and those that
//! fit stay. This takes the block's index and usually one entry of the log.

use std::collections::BTreeMap;

use kubemq_broker::{ChannelId, CutBlock, MessageRange, Operation, SizeCut};

use crate::replication::bodies::{RangeRead, read_in_log_order};
use crate::replication::replica::{Replica, Unavailable};

/// The results of this check and of the one before, so that an idle channel is not read again.
#[derive(Default)]
pub(super) struct SizeCuts {
    current: BTreeMap<(ChannelId, CutBlock), u64>,
    previous: BTreeMap<(ChannelId, CutBlock), u64>,
}

impl SizeCuts {
    pub(super) fn begin_check(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Lowers a cut so that it spares the events that fit. If the index cannot be read, it spares the whole block.
    pub(super) async fn correct(&mut self, replica: &Replica, channel: ChannelId, cut: &mut SizeCut) {
        let Some(block) = cut.block else { return };
        let measured = match self.previous.get(&(channel, block)) {
            Some(known) => Some(*known),
            None => last_to_remove(replica, channel, block).await.ok(),
        };

        self.current.extend(measured.map(|upto| ((channel, block), upto)));
        cut.upto = cut.upto.min(measured.unwrap_or(block.first - 1));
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

async fn read_sizes(replica: &Replica, range: &MessageRange) -> Option<Vec<u64>> {
    let RangeRead::Read(read) = read_in_log_order(replica.log(), &[range], u64::MAX).await.pop()? else { return None };

    let sizes = read.bytes.iter().map(|part| match Operation::decode_message(part) {
        Ok(Some(Operation::Publish { message, .. })) => Some(message.len() as u64),
        _ => None,
    });
    sizes.collect()
}
