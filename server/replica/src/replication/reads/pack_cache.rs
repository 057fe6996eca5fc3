//! The decoded directories, blocks and batches that were used last. A subscriber reads each in several steps.

use std::collections::VecDeque;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use hashlink::LinkedHashMap;
use kubemq_broker::Reference;
use kubemq_formats::batches::BatchEvents;
use kubemq_formats::packs::{BlockInfo, Directory, PackedEvent};
use kubemq_runtime::hash::FixedHasher;
use parking_lot::Mutex;

/// The cache gets this fraction of the index's limit, in addition to that limit.
const INDEX_FRACTION: u64 = 8;
/// The least capacity, which holds one whole pack.
pub const MIN_PACK_CACHE_BYTES: u64 = 8 << 20;
/// The greatest capacity.
pub const MAX_PACK_CACHE_BYTES: u64 = 64 << 20;
/// How much stays of the parts that were read to their end, for readers that follow closely.
const MAX_FINISHED_BYTES: u64 = 4 << 20;
/// The memory of an item in the cache's own map.
const ITEM_BYTES: u64 = 160;

/// Identifies an item of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) part: Reference,
    /// An offloaded block has no part, so a block has the part of its directory and its index there.
    pub(super) block: Option<usize>,
}

impl From<Reference> for Key {
    fn from(part: Reference) -> Self {
        Self { part, block: None }
    }
}

/// A decoded part.
#[derive(Clone)]
pub(super) enum Decoded {
    Directory(Arc<Directory>),
    Block(Arc<Vec<PackedEvent>>),
    /// A batch that is in no pack, and the time of its entry.
    Batch {
        time: u64,
        events: Arc<BatchEvents>,
    },
}

impl Decoded {
    fn bytes(&self) -> u64 {
        let bytes = match self {
            Self::Directory(directory) => {
                directory.blocks.len() * size_of::<BlockInfo>() + size_of_val(directory.partition_ends.as_slice())
            }
            Self::Block(events) => events.iter().map(|event| size_of::<PackedEvent>() + event.bytes.len()).sum(),
            Self::Batch { events, .. } => events.memory_bytes(),
        };

        ITEM_BYTES + bytes as u64
    }
}

struct Item {
    decoded: Decoded,
    bytes: u64,
    is_finished: bool,
}

/// A bounded cache of the decoded directories and blocks of packs, and of decoded batches.
pub(crate) struct PackCache {
    capacity: u64,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    /// Least recently used first.
    items: LinkedHashMap<Key, Item, BuildHasherDefault<FixedHasher>>,
    bytes: u64,
    /// The parts that were read to their end, oldest first, with their sizes.
    finished: VecDeque<(Key, u64)>,
    finished_bytes: u64,
}

impl PackCache {
    /// Returns an empty cache for a node whose index may use `index_bytes`.
    pub(crate) fn new(index_bytes: u64) -> Self {
        let capacity = (index_bytes / INDEX_FRACTION).clamp(MIN_PACK_CACHE_BYTES, MAX_PACK_CACHE_BYTES);

        Self { capacity, contents: Mutex::default() }
    }

    pub(super) fn get(&self, key: impl Into<Key>) -> Option<Decoded> {
        Some(self.contents.lock().items.to_back(&key.into())?.decoded.clone())
    }

    pub(super) fn insert(&self, key: impl Into<Key>, decoded: Decoded) {
        let key = key.into();
        let bytes = decoded.bytes();
        // The events of the largest batch take a little more than half of the least capacity.
        if bytes > self.capacity / 4 * 3 {
            return;
        }

        let mut contents = self.contents.lock();
        contents.remove(key);
        contents.bytes += bytes;
        contents.items.insert(key, Item { decoded, bytes, is_finished: false });

        while contents.bytes > self.capacity
            && let Some((_, oldest)) = contents.items.pop_front()
        {
            contents.bytes -= oldest.bytes;
        }
    }

    pub(super) fn clear(&self) {
        *self.contents.lock() = Contents::default();
    }

    /// Records that a reader has reached the end of a part. It then leaves early, so that a replay reuses the same memory
    /// and displaces nothing.
    pub(super) fn finish(&self, key: impl Into<Key>) {
        let key = key.into();
        let mut contents = self.contents.lock();
        let Some(item) = contents.items.get_mut(&key).filter(|item| !item.is_finished) else { return };
        item.is_finished = true;
        let bytes = item.bytes;

        while contents.finished_bytes + bytes > MAX_FINISHED_BYTES
            && let Some((oldest, oldest_bytes)) = contents.finished.pop_front()
        {
            contents.finished_bytes -= oldest_bytes;
            contents.remove(oldest);
        }

        contents.finished.push_back((key, bytes));
        contents.finished_bytes += bytes;
    }
}

impl Contents {
    fn remove(&mut self, key: Key) {
        if let Some(item) = self.items.remove(&key) {
            self.bytes -= item.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pack_cache_is_bounded_and_keeps_what_was_used_last() {
        assert_eq!(PackCache::new(u64::MAX).capacity, MAX_PACK_CACHE_BYTES);
        let cache = PackCache::new(0);
        let block =
            Decoded::Block(Arc::new(vec![PackedEvent { bytes: vec![0; 1 << 20].into(), ..Default::default() }]));

        for entry in 1..=20 {
            cache.insert(Reference::new(entry, 0), block.clone());
            cache.get(Reference::new(1, 0)).unwrap();
        }

        let kept: Vec<u64> = cache.contents.lock().items.keys().map(|key| key.part.entry()).collect();
        assert_eq!(kept, [15, 16, 17, 18, 19, 20, 1]);
        assert!(cache.contents.lock().bytes <= MIN_PACK_CACHE_BYTES);

        for entry in [15, 16, 17, 18, 19, 19] {
            cache.finish(Reference::new(entry, 0));
        }
        assert!(cache.contents.lock().items.keys().map(|key| key.part.entry()).eq([17, 18, 19, 20, 1]));
    }
}
