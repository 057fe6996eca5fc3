//! The state that channel rules add outside the channels: de-duplication keys, and the options of delayed messages.
//!
//! It always stays in memory, and is counted apart from the index (see [`State::key_bytes`](crate::State::key_bytes)).

mod dedup;
mod delayed;
mod table;

use bytes::BytesMut;

pub(crate) use self::dedup::DedupKeys;
pub(crate) use self::delayed::DelayedOptions;
pub(crate) use self::table::SHARDS;
use crate::codec::Checksum;

/// See the module documentation.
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

    /// Adds all content to a digest. Empty tables add nothing.
    pub(crate) fn add_to(&self, sum: &mut Checksum) {
        if self.bytes() == 0 {
            return;
        }
        for shard in 0..SHARDS {
            let records: Vec<BytesMut> = [self.dedup.encode(shard), self.delayed.encode(shard)].concat();
            records.iter().for_each(|record| sum.slice(record));
        }
    }
}
