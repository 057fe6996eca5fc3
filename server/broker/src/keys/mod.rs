//! The state that channel rules add outside the channels: de-duplication keys, and the options of delayed messages.
//!
//! It always stays in memory, and is counted apart from the index (see [`State::key_bytes`](crate::State::key_bytes)).

mod dedup;
mod delayed;
mod table;

use bytes::BytesMut;

pub(crate) use self::dedup::DedupKeys;
pub(crate) use self::delayed::DelayedOptions;
use crate::codec::Checksum;

/// The de-duplication keys and the options of delayed messages, for all channels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    pub(crate) dedup: DedupKeys,
    pub(crate) delayed: DelayedOptions,
}

impl Keys {
    /// Returns the memory used.
    pub(crate) fn bytes(&self) -> u64 {
        self.dedup.bytes() + self.delayed.bytes()
    }

    /// Returns the first shard from `from` on in which any table has entries.
    pub(crate) fn next_shard(&self, from: u16) -> Option<u16> {
        self.dedup.next_shard(from).into_iter().chain(self.delayed.next_shard(from)).min()
    }

    /// Adds all content to a digest. Empty tables add nothing.
    pub(crate) fn add_to(&self, sum: &mut Checksum) {
        for shard in std::iter::successors(self.next_shard(0), |shard| self.next_shard(shard + 1)) {
            let records: Vec<BytesMut> = [self.dedup.encode(shard), self.delayed.encode(shard)].concat();
            records.iter().for_each(|record| sum.slice(record));
        }
    }
}
