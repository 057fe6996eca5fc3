//! The packed prefix of an events-store channel. The runs of its events are settled, so they use no memory each.
//!
//! A topic's channel lists the packs, which hold the events of its partitions too. A partition has only sizes.

use std::collections::VecDeque;

use crate::objects::ObjectId;
use crate::pack::{CleanPoint, Pack};
use crate::packed_sizes::{PackedSizes, SizeSpan, reserve_one};
use crate::reference::Reference;

/// What a channel keeps in memory about its packed events.
#[derive(Clone, Debug, Default)]
pub(crate) struct Packed {
    pub(crate) sizes: PackedSizes,
    packs: VecDeque<Pack>,
    /// The size of `packs` in the log.
    pack_bytes: u64,
    /// `None` until a pack is offloaded.
    pub(crate) offloaded: Option<Box<Offloaded>>,
    /// Where the last event that was ever packed was first stored. It outlives that event's pack.
    pub(crate) last_body: Reference,
    pub(crate) clean_point: CleanPoint,
    /// The number of events that compaction has removed.
    pub(crate) compacted: u64,
}

/// The totals of a topic's offloaded packs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Offloaded {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// The objects of packs that were just removed. The state retires them after each change of the channel.
    pub(crate) released: Vec<ObjectId>,
}

impl Packed {
    pub(crate) fn packs(&self) -> &VecDeque<Pack> {
        &self.packs
    }

    pub(crate) fn pack_bytes(&self) -> u64 {
        self.pack_bytes
    }

    /// Replaces `count` packs from `index` on.
    pub(crate) fn splice(&mut self, index: usize, count: usize, new: Option<Pack>) {
        for pack in self.packs.drain(index..index + count) {
            self.pack_bytes -= u64::from(pack.stored_bytes);

            if let Some(object) = pack.object {
                let offloaded = self.offloaded.get_or_insert_default();
                offloaded.count -= 1;
                offloaded.bytes -= object.bytes();
                offloaded.released.push(object.id);
            }
        }

        if let Some(object) = new.and_then(|pack| pack.object) {
            let offloaded = self.offloaded.get_or_insert_default();
            offloaded.count += 1;
            offloaded.bytes += object.bytes();
        }

        if let Some(pack) = new {
            self.pack_bytes += u64::from(pack.stored_bytes);
            reserve_one(&mut self.packs);
            self.packs.insert(index, pack);
        }

        if self.packs.len() < self.packs.capacity() / 4 {
            self.packs.shrink_to_fit();
        }
    }

    /// Removes the packs before the first retained sequence. Only for a topic without partition channels.
    pub(crate) fn remove_trimmed_packs(&mut self) {
        let start = self.sizes.spans().front().map_or(u64::MAX, |span| span.sequences.start);
        let count = self.packs.partition_point(|pack| pack.summary.end <= start);

        self.splice(0, count, None);
    }

    /// Returns the memory used.
    pub(crate) fn index_bytes(&self) -> u64 {
        let lists = self.packs.len() * size_of::<Pack>() + self.sizes.spans().len() * size_of::<SizeSpan>();

        (size_of::<Self>() + lists) as u64
    }
}
