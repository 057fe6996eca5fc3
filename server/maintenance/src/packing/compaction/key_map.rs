//! The last sequence of each key in its partition, among the events that a pass of compaction covers.

use kubemq_runtime::FixedHashMap;
use ring::digest::{Context, SHA256};

/// The number of keys at which a pass stops reading further packs. With those of one more pack, the map takes 52 MB.
pub const MAX_COMPACTION_KEYS: usize = 1_750_000;

/// 128 bits of the SHA-256 of a partition and a key, which no producer can make collide.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct KeyHash([u64; 2]);

impl KeyHash {
    pub(super) fn new(partition: u16, key: &[u8]) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(&partition.to_le_bytes());
        context.update(key);

        let digest = context.finish();
        let (words, _) = digest.as_ref().as_chunks::<8>();
        Self([u64::from_le_bytes(words[0]), u64::from_le_bytes(words[1])])
    }
}

pub(super) type KeyMap = FixedHashMap<KeyHash, u64>;
