//! Accounts for the index's memory, evicts blocks and reloads them. None of this changes the replicated state, which
//! does not include which blocks are in memory.

use std::sync::Arc;

use bytes::Bytes;

use super::State;
use crate::channel::Channel;
use crate::effect::BlockKey;
use crate::name::ChannelId;
use crate::reference::Reference;
use crate::runs::{SEALED_LIST_BYTES, decode_run_block};
use crate::timer::{TimerKey, decode_timer_block};
use crate::timers::SEALED_TIMERS_BYTES;

/// Memory used by channels, and the size of what they keep in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChannelMemory {
    /// The total.
    total: u64,
    /// The part used by sealed blocks of runs.
    sealed: u64,
    /// The part used by copies.
    copies: u64,
    /// The part used by the offsets of Kafka groups.
    pub(super) offsets: u64,
    /// The memory of messages with a key, a priority or a backoff, which is not part of the total.
    keyed: u64,
    /// Their share of [`State::live_bytes`].
    live: u64,
}

impl ChannelMemory {
    pub(crate) fn of(channel: &Channel) -> Self {
        let sealed = channel.runs.evictable_bytes();
        let copies = channel.copy_bytes();
        Self {
            total: channel.index_bytes(),
            sealed,
            copies,
            offsets: channel.kafka().offset_bytes(),
            keyed: channel.key_bytes(),
            live: live_bytes(channel),
        }
    }

    /// Updates the totals after a channel's usage changed from `before` to `after`.
    pub(crate) fn replace(&mut self, before: Self, after: Self) {
        let replaced = |sum: u64, before: u64, after: u64| sum.saturating_sub(before).saturating_add(after);
        self.total = replaced(self.total, before.total, after.total);
        self.sealed = replaced(self.sealed, before.sealed, after.sealed);
        self.copies = replaced(self.copies, before.copies, after.copies);
        self.offsets = replaced(self.offsets, before.offsets, after.offsets);
        self.keyed = replaced(self.keyed, before.keyed, after.keyed);
        self.live = replaced(self.live, before.live, after.live);
    }
}

/// Estimates how many bytes of the log a channel needs. A partition's events count for its topic.
fn live_bytes(channel: &Channel) -> u64 {
    if channel.is_partition() {
        return 0;
    }

    // The size of the delayed messages is not recorded, so they count with the channel's mean size.
    let totals = channel.totals();
    let mean_bytes = if totals.delayed == 0 { 0 } else { totals.sent_bytes / totals.sent.max(1) };
    let stored = channel.unpacked_stored_bytes().saturating_add(channel.packs().stored_bytes());

    stored.saturating_add(totals.delayed.saturating_mul(mean_bytes))
}

/// The position of an eviction pass, which visits delayed messages first and then channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionCursor(Walk);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Walk {
    /// At the last block of delayed messages before this key.
    Timers(TimerKey),
    /// At this channel.
    Channels(ChannelId),
}

impl Default for EvictionCursor {
    fn default() -> Self {
        Self(Walk::Timers((u64::MAX, Reference::from_word(u64::MAX))))
    }
}

impl State {
    /// Estimates how many bytes of the log the channels need, except for the audit trail. It takes constant time.
    #[must_use]
    pub fn live_bytes(&self) -> u64 {
        self.channel_memory.live.saturating_sub(self.audit_trail().map_or(0, live_bytes))
    }

    /// Returns the memory used by the index: channels, runs, copies, delayed messages, bitmaps, expiry lists and
    /// transactions.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.channel_memory.total
            + self.timers.index_bytes()
            + self.expiries.index_bytes()
            + self.kafka().transactions().index_bytes()
    }

    /// Returns the part of the index's memory used by messages that were stored again or released after a delay. These
    /// are never evicted.
    #[must_use]
    pub fn copy_bytes(&self) -> u64 {
        self.channel_memory.copies
    }

    /// Returns the memory of the state that channel rules add: de-duplication and unique keys, named delayed messages, and
    /// messages with a key, a priority or a backoff. It is not part of the index's memory, so that a backlog of such
    /// messages blocks no other sends.
    #[must_use]
    pub fn key_bytes(&self) -> u64 {
        self.channel_memory.keyed + self.keys.bytes()
    }

    /// Returns the memory used by resident sealed blocks, which is how much could be evicted.
    #[must_use]
    pub fn sealed_bytes(&self) -> u64 {
        self.channel_memory.sealed.saturating_add(self.timers.evictable_bytes())
    }

    /// Returns the number of sealed blocks in memory.
    #[must_use]
    pub fn sealed_blocks(&self) -> u64 {
        self.channel_memory.sealed / SEALED_LIST_BYTES + self.timers.resident()
    }

    /// Evicts blocks until the index uses at most `goal` bytes. A block is evicted only if it is in both the on-disk
    /// index and the durable snapshot taken at entry `durable`. The timer blocks that are due last go first, then the
    /// blocks of channels. The first `keep` blocks of each channel stay because they are read next, and unless that is
    /// 0, so do timer blocks that will soon be scanned for due messages. Starts at `from`, visits about `max_work`
    /// channels or minutes, evicts at most about that many blocks, and returns where to resume.
    pub fn evict(
        &mut self,
        durable: u64,
        goal: u64,
        keep: usize,
        from: EvictionCursor,
        max_work: usize,
    ) -> Option<EvictionCursor> {
        let channels = match from.0 {
            Walk::Timers(before) => {
                let wanted = self.blocks_to_evict(goal, SEALED_TIMERS_BYTES).min(max_work);
                if wanted == 0 {
                    return None;
                }
                let next = match self.timers.evict(durable, wanted, before, max_work, keep > 0) {
                    (_, Some(before)) => Walk::Timers(before),
                    (_, None) => Walk::Channels(ChannelId::default()),
                };
                return Some(EvictionCursor(next));
            }
            Walk::Channels(from) => from,
        };
        let ids: Vec<ChannelId> = self.channels.range(channels..).take(max_work + 1).map(|(id, _)| *id).collect();
        let mut left = max_work;
        for id in ids.iter().take(max_work).copied() {
            let wanted = self.blocks_to_evict(goal, SEALED_LIST_BYTES).min(left.max(1));
            if wanted == 0 {
                return None;
            }
            let can_evict = |channel: &Arc<Channel>| channel.runs.can_evict(durable, keep);
            if !self.channels.get(&id).is_some_and(can_evict) {
                continue;
            }
            let evicted =
                self.update_channel(id, |channel| channel.runs.evict(durable, keep, wanted)).unwrap_or_default();
            left = left.saturating_sub(evicted);
            if left == 0 {
                return Some(EvictionCursor(Walk::Channels(id)));
            }
        }
        ids.get(max_work).map(|id| EvictionCursor(Walk::Channels(*id)))
    }

    /// Returns how many blocks of this size must be evicted to reach the goal.
    fn blocks_to_evict(&self, goal: u64, block_bytes: u64) -> usize {
        usize::try_from(self.index_bytes().saturating_sub(goal).div_ceil(block_bytes)).unwrap_or(usize::MAX)
    }

    /// Whether this block is needed and not in memory.
    #[must_use]
    pub fn is_evicted(&self, block: BlockKey) -> bool {
        match block {
            BlockKey::Runs { channel, first_sequence } => {
                let channel = self.channels.get(&channel);
                channel.is_some_and(|channel| channel.evicted_from(first_sequence, 1).eq([first_sequence]))
            }
            BlockKey::Timers { .. } => self.timers.is_evicted(block),
        }
    }

    /// Loads an evicted block back into memory. Returns false if the block is no longer needed or the bytes do not
    /// match it.
    pub fn reload(&mut self, key: BlockKey, block: &Bytes) -> bool {
        match key {
            BlockKey::Runs { channel, first_sequence } => {
                let Some(runs) = decode_run_block(block) else { return false };
                self.update_channel(channel, |channel| channel.runs.reload(first_sequence, runs)).unwrap_or_default()
            }
            BlockKey::Timers { bucket, first } => {
                let Some(timers) = decode_timer_block(block) else { return false };
                self.timers.reload(bucket, first, timers)
            }
        }
    }
}
