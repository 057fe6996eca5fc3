//! A map that is split into shards, which are shared with snapshots and copied on write.

use std::hash::{BuildHasherDefault, Hash};
use std::sync::Arc;

use bytes::BytesMut;

use crate::hash::WordHasher;
use crate::name::ChannelId;
use crate::options::KeyHash;
use crate::reference::Reference;

/// The number of shards. Snapshots and `ForgetKeys` depend on it.
pub(super) const SHARDS: u16 = 1024;

/// Memory used by a shard that has entries, excluding those.
const SHARD_BYTES: u64 = 96;

/// Max number of entries in one snapshot record.
const ENTRIES_PER_RECORD: usize = 1024;

/// A key of a [`Table`].
pub(super) trait Sharded: Copy + Ord + Hash {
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

/// A key that needs no padding next to a value of 12 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(Rust, packed(4))]
struct Packed<K>(K);

#[expect(clippy::disallowed_types, reason = "the hasher is fixed, and entries are sorted before they are encoded")]
type Shard<K, V> = std::collections::HashMap<Packed<K>, V, BuildHasherDefault<WordHasher>>;

/// A sharded copy-on-write map. A write after a snapshot copies only one shard.
#[derive(Clone, Debug)]
pub(super) struct Table<K: Copy, V> {
    /// Either all shards, or none while the table is empty. An empty shard is `None`.
    shards: Vec<Option<Arc<Shard<K, V>>>>,
    len: u64,
}

impl<K: Copy, V> Default for Table<K, V> {
    fn default() -> Self {
        Self { shards: Vec::new(), len: 0 }
    }
}

impl<K: Sharded, V: Copy> Table<K, V> {
    fn shard(&self, number: u16) -> Option<&Shard<K, V>> {
        self.shards.get(usize::from(number))?.as_deref()
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.shard(key.shard())?.get(&Packed(*key)).copied()
    }

    /// Returns the first shard from `from` on that has entries.
    pub(super) fn next_shard(&self, from: u16) -> Option<u16> {
        let later = self.shards.get(usize::from(from)..)?;
        (from..).zip(later).find_map(|(number, shard)| shard.is_some().then_some(number))
    }

    /// Inserts an entry, and returns the value that it replaced.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.shards.resize(SHARDS.into(), None);
        let shard = self.shards.get_mut(usize::from(key.shard()))?.get_or_insert_default();
        let replaced = Arc::make_mut(shard).insert(Packed(key), value);
        self.len += u64::from(replaced.is_none());
        replaced
    }

    pub(super) fn remove(&mut self, key: &K) -> Option<V> {
        let removed = self.get(key)?;
        self.remove_from(key.shard(), |shard| _ = shard.remove(&Packed(*key)));
        Some(removed)
    }

    /// Keeps only those entries of one shard for which `keep` returns true.
    pub(super) fn retain(&mut self, number: u16, mut keep: impl FnMut(&K, &V) -> bool) {
        self.remove_from(number, |shard| shard.retain(|&Packed(key), value| keep(&key, value)));
    }

    /// Lets `remove` take entries out of one shard, and frees the memory that is no longer needed.
    fn remove_from(&mut self, number: u16, remove: impl FnOnce(&mut Shard<K, V>)) {
        let Some(slot) = self.shards.get_mut(usize::from(number)) else { return };
        let Some(shard) = slot.as_mut().map(Arc::make_mut) else { return };
        let before = shard.len();
        remove(shard);
        self.len -= (before - shard.len()) as u64;
        if shard.is_empty() {
            *slot = None;
        } else if shard.len() * 3 < shard.capacity() {
            shard.shrink_to_fit();
        }
        if self.len == 0 {
            self.shards = Vec::new();
        }
    }

    /// Returns the average memory used at this length, which is the same on every replica. Hash tables double as they
    /// grow, so they are a little more than half full.
    pub(super) fn bytes(&self) -> u64 {
        let entry_bytes = (size_of::<(Packed<K>, V)>() as u64 + 1) * 7 / 4;
        self.len * entry_bytes + self.len.min(SHARDS.into()) * SHARD_BYTES
    }

    /// Encodes one shard as the contents of snapshot records.
    pub(super) fn encode(&self, number: u16, write: impl Fn(&mut BytesMut, K, V)) -> Vec<BytesMut> {
        let mut entries: Vec<(K, V)> =
            self.shard(number).into_iter().flatten().map(|(key, value)| (key.0, *value)).collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        let record = |entries: &[(K, V)]| {
            let mut out = BytesMut::new();
            entries.iter().for_each(|(key, value)| write(&mut out, *key, *value));
            out
        };
        entries.chunks(ENTRIES_PER_RECORD).map(record).collect()
    }
}
