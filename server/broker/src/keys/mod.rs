//! The state that channel rules add outside the channels: de-duplication keys, unique keys, and the options of
//! delayed messages.
//!
//! It always stays in memory, and is counted apart from the index (see [`State::key_bytes`](crate::State::key_bytes)).

mod dedup;
mod delayed;
mod table;
mod unique;

use bytes::BytesMut;

pub(crate) use self::dedup::{DedupClaim, DedupKeys};
pub(crate) use self::delayed::DelayedOptions;
pub(crate) use self::unique::{HeldKey, Holder, UniqueKeys};
use crate::codec::Checksum;
use crate::name::ChannelId;
use crate::options::PublishOptions;
use crate::reference::Reference;
use crate::timer::TimerRef;

/// The de-duplication keys, the unique keys and the options of delayed messages, for all channels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keys {
    pub(crate) dedup: DedupKeys,
    pub(crate) delayed: DelayedOptions,
    pub(crate) unique: UniqueKeys,
}

impl Keys {
    /// Returns when the first message was stored, if a publish at `time` is a duplicate. It is none of the delayed
    /// message that it replaces.
    pub(crate) fn duplicate_of(&self, channel: ChannelId, options: &PublishOptions, time: u64) -> Option<u64> {
        let in_window = options.dedup.and_then(|dedup| {
            let first = self.dedup.stored_at(channel, dedup.key, time)?;
            self.replaced_claim(channel, options).is_none_or(|claim| claim.key != dedup.key).then_some(first)
        });

        in_window.or_else(|| {
            let key = options.unique.filter(|unique| unique.is_checked)?.key;
            let since = self.unique.held_since(channel, key)?;
            let replaced = options.delay_key.and_then(|delay_key| self.delayed.find(channel, delay_key));
            let replaced_key = replaced.and_then(|timer| self.unique.key_of(channel, Holder::Delayed(timer.body)));
            (replaced_key != Some(key)).then_some(since)
        })
    }

    /// Starts the de-duplication window of a publish, and returns it. A publish without one, such as a correction, takes
    /// over that of the delayed message that it replaces.
    pub(crate) fn claim_window(
        &mut self,
        channel: ChannelId,
        options: &PublishOptions,
        time: u64,
    ) -> Option<DedupClaim> {
        let Some(dedup) = options.dedup else { return self.replaced_claim(channel, options) };

        self.dedup.record(channel, dedup.key, time, dedup.window_ms);
        Some(DedupClaim { key: dedup.key, start: time })
    }

    fn replaced_claim(&self, channel: ChannelId, options: &PublishOptions) -> Option<DedupClaim> {
        self.delayed.claim(channel, options.delay_key?)
    }

    /// Ends the de-duplication window of a delayed message that is about to be canceled, if that has a `delayKey`.
    /// Recording the windows of the others would keep in memory what can otherwise be evicted.
    pub(crate) fn end_window(&mut self, timer: &TimerRef) {
        if let Some(scheduled) = timer.scheduled
            && let Some(key) = self.delayed.key_of(Reference::new(timer.entry, timer.part))
            && let Some(claim) = self.delayed.claim(scheduled.channel, key)
        {
            self.dedup.forget(scheduled.channel, claim);
        }
    }

    /// Returns the memory used.
    pub(crate) fn bytes(&self) -> u64 {
        self.dedup.bytes() + self.delayed.bytes() + self.unique.bytes()
    }

    /// Returns the first shard from `from` on in which any table has entries.
    pub(crate) fn next_shard(&self, from: u16) -> Option<u16> {
        [self.dedup.next_shard(from), self.delayed.next_shard(from), self.unique.next_shard(from)]
            .into_iter()
            .flatten()
            .min()
    }

    /// Adds all content to a digest. Empty tables add nothing.
    pub(crate) fn add_to(&self, sum: &mut Checksum) {
        for shard in std::iter::successors(self.next_shard(0), |shard| self.next_shard(shard + 1)) {
            let records: Vec<BytesMut> =
                [self.dedup.encode(shard), self.delayed.encode(shard), self.unique.encode(shard)].concat();
            records.iter().for_each(|record| sum.slice(record));
        }
    }
}
