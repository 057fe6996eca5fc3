//! The de-duplication keys of all channels. Lookups ignore expired keys, and `ForgetKeys` frees their memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::table::{ChannelKey, SHARDS, Sharded as _, Table};
use crate::codec::{put_number, take_number, take_number_u32};
use crate::name::ChannelId;
use crate::options::KeyHash;
use crate::timer::after;

/// The max number of shards that one `ForgetKeys` sweeps, which bounds how long it takes.
const SHARDS_PER_SWEEP: usize = 32;

/// How long a key counts. Padding would add a tenth to the memory of each key.
#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed(4))]
struct Window {
    /// When the key was first stored, in nanoseconds.
    start: u64,
    length_ms: u32,
}

impl Window {
    fn end(self) -> u64 {
        after(self.start, self.length_ms.into())
    }
}

/// The window that one send has started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DedupClaim {
    pub(crate) key: KeyHash,
    pub(crate) start: u64,
}

/// The keys under which channels have recently stored messages, used to detect duplicates.
#[derive(Clone, Debug, Default)]
pub(crate) struct DedupKeys {
    windows: Table<ChannelKey, Window>,
    /// The earliest end of a window in each shard. It must be exact, because it decides what a sweep removes, and a
    /// restored replica computes it from the keys. Empty until the first key arrives.
    earliest: Vec<Option<u64>>,
    /// The number of keys of each channel that has any.
    counts: Arc<BTreeMap<ChannelId, u64>>,
}

impl DedupKeys {
    /// Returns when the key was first stored, if its window includes `time`.
    pub(crate) fn stored_at(&self, channel: ChannelId, key: KeyHash, time: u64) -> Option<u64> {
        self.windows.get(&(key, channel)).filter(|window| time < window.end()).map(|window| window.start)
    }

    /// Starts the window of a key that is new or has expired, or whose delayed message is replaced.
    pub(crate) fn record(&mut self, channel: ChannelId, key: KeyHash, start: u64, window_ms: u64) {
        let key = (key, channel);
        let length_ms = u32::try_from(window_ms).unwrap_or(u32::MAX);
        if self.insert(key, Window { start, length_ms }) {
            // The replaced window may have been the shard's earliest.
            self.retain(key.shard(), |_, window| start < window.end());
        }
    }

    /// Ends a window early, unless a later send has started another one for its key.
    pub(super) fn forget(&mut self, channel: ChannelId, claim: DedupClaim) {
        let key = (claim.key, channel);
        if self.windows.get(&key).is_some_and(|window| window.start == claim.start) {
            self.retain(key.shard(), |other, _| other != key);
        }
    }

    /// Returns whether the key was there before.
    fn insert(&mut self, key: ChannelKey, window: Window) -> bool {
        self.earliest.resize(SHARDS.into(), None);
        if let Some(earliest) = self.earliest.get_mut(usize::from(key.shard())) {
            *earliest = Some(earliest.map_or(window.end(), |earliest| earliest.min(window.end())));
        }
        let existed = self.windows.insert(key, window).is_some();
        *Arc::make_mut(&mut self.counts).entry(key.1).or_default() += u64::from(!existed);
        existed
    }

    fn retain(&mut self, shard: u16, keep: impl Fn(ChannelKey, Window) -> bool) {
        let counts = Arc::make_mut(&mut self.counts);
        let mut earliest = None::<u64>;
        self.windows.retain(shard, |(key, channel), window| {
            let is_kept = keep((*key, *channel), *window);
            if is_kept {
                earliest = Some(earliest.map_or(window.end(), |earliest| earliest.min(window.end())));
            } else if let Some(count) = counts.get_mut(channel).filter(|count| **count > 1) {
                *count -= 1;
            } else {
                counts.remove(channel);
            }
            is_kept
        });
        if let Some(slot) = self.earliest.get_mut(usize::from(shard)) {
            *slot = earliest;
        }
    }

    /// Removes the keys that have expired at `time` from the shards where the first one expired longest ago.
    pub(crate) fn forget_expired(&mut self, time: u64) {
        let ends = (0..SHARDS).zip(&self.earliest).filter_map(|(shard, end)| Some(((*end)?, shard)));
        let mut shards: Vec<(u64, u16)> = ends.filter(|(end, _)| *end <= time).collect();
        shards.sort_unstable();
        for (_, shard) in shards.into_iter().take(SHARDS_PER_SWEEP) {
            self.retain(shard, |_, window| time < window.end());
        }
    }

    /// Removes the keys of a deleted channel.
    pub(crate) fn forget_channel(&mut self, deleted: ChannelId) {
        if self.has_keys(deleted) {
            (0..SHARDS).for_each(|shard| self.retain(shard, |(_, channel), _| channel != deleted));
        }
    }

    /// Returns whether a channel has keys, including expired ones that are not forgotten yet.
    pub(crate) fn has_keys(&self, channel: ChannelId) -> bool {
        self.counts.contains_key(&channel)
    }

    /// Returns when the first window ends.
    pub(crate) fn first_expiry(&self) -> Option<u64> {
        self.earliest.iter().flatten().min().copied()
    }

    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        self.windows.next_shard(from)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.windows.bytes()
    }

    /// Encodes one shard as the contents of snapshot records.
    pub(crate) fn encode(&self, shard: u16) -> Vec<BytesMut> {
        self.windows.encode(shard, |out, (key, channel), window| {
            key.encode(out);
            for number in [channel.0, window.start, window.length_ms.into()] {
                put_number(out, number);
            }
        })
    }

    /// Restores the keys of one snapshot record. Returns `None` if it is malformed or repeats a key.
    pub(crate) fn restore(&mut self, record: &mut Bytes) -> Option<()> {
        while !record.is_empty() {
            let key = (KeyHash::decode(record).ok()?, ChannelId(take_number(record).ok()?));
            let window = Window { start: take_number(record).ok()?, length_ms: take_number_u32(record).ok()? };
            if self.insert(key, window) {
                return None;
            }
        }
        Some(())
    }
}
