//! A map that is split into shards, which are shared with snapshots and copied on write.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::BytesMut;

use crate::name::ChannelId;
use crate::options::KeyHash;
use crate::reference::Reference;

/// The number of shards. Snapshots and `ForgetKeys` depend on it.
const SHARDS: u16 = 1024;

/// Memory used by a shard, excluding its entries: mostly the unused part of its first node.
const SHARD_BYTES: u64 = 256;

/// Max number of entries in one snapshot record.
const ENTRIES_PER_RECORD: usize = 1024;

/// A key of a [`Table`].
pub(super) trait Sharded: Copy + Ord {
    /// Returns a number whose low bits are evenly distributed.
    fn spread(&self) -> u64;

    fn shard(&self) -> u16 {
        (self.spread() % u64::from(SHARDS)) as u16
    }
}

/// A key within one channel.
pub(super) type ChannelKey = (KeyHash, ChannelId);

impl Sharded for ChannelKey {
    fn spread(&self) -> u64 {
        self.0.0[1]
    }
}

impl Sharded for Reference {
    fn spread(&self) -> u64 {
        self.word().wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48
    }
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub(super) struct Table<K, V> {
    /// No shard is empty.
    shards: BTreeMap<u16, Arc<BTreeMap<K, V>>>,
    len: u64,
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { shards: BTreeMap::new(), len: 0 }
    }
}

impl<K: Sharded, V: Copy> Table<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.shards.get(&key.shard())?.get(key).copied()
    }

    /// Returns the first shard from `from` on that has entries.
    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        self.shards.range(from..).next().map(|(number, _)| *number)
    }

    /// Inserts an entry, and returns the value that it replaced.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let replaced = Arc::make_mut(self.shards.entry(key.shard()).or_default()).insert(key, value);
        self.len += u64::from(replaced.is_none());
        replaced
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let shard = self.shards.get_mut(&key.shard()).filter(|shard| shard.contains_key(key))?;
        let removed = Arc::make_mut(shard).remove(key);
        if shard.is_empty() {
            self.shards.remove(&key.shard());
        }
        self.len -= 1;
        removed
    }

    /// Keeps only those entries of one shard for which `keep` returns true.
    pub(super) fn retain(&mut self, number: u16, mut keep: impl FnMut(&K, &V) -> bool) {
        let Some(shard) = self.shards.get_mut(&number) else { return };
        let before = shard.len();
        Arc::make_mut(shard).retain(|key, value| keep(key, value));
        self.len -= (before - shard.len()) as u64;
        if shard.is_empty() {
            self.shards.remove(&number);
        }
    }

    /// Returns the memory used. The nodes of a tree with random keys are about two thirds full.
    pub(super) fn bytes(&self) -> u64 {
        let entry_bytes = (size_of::<K>() + size_of::<V>()) as u64 * 8 / 5;
        self.len * entry_bytes + self.shards.len() as u64 * SHARD_BYTES
    }

    /// Encodes one shard as the contents of snapshot records.
    pub(super) fn encode(&self, number: u16, write: impl Fn(&mut BytesMut, K, V)) -> Vec<BytesMut> {
        let entries: Vec<(&K, &V)> = self.shards.get(&number).into_iter().flat_map(|shard| shard.iter()).collect();
        let record = |entries: &[(&K, &V)]| {
            let mut out = BytesMut::new();
            entries.iter().for_each(|(key, value)| write(&mut out, **key, **value));
            out
        };
        entries.chunks(ENTRIES_PER_RECORD).map(record).collect()
    }
}
