//! Hash maps with a deterministic iteration order.

#![expect(clippy::disallowed_types, reason = "these aliases are what the rest of the workspace uses instead")]

use std::hash::{BuildHasherDefault, Hasher};

/// A hash map with a fixed hasher: the same insertions iterate in the same order in every process.
///
/// Use it only for keys that the node generates or limits, because a hostile client could craft collisions.
pub type FixedHashMap<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<FixedHasher>>;

/// A hash set with a fixed hasher, see [`FixedHashMap`].
pub type FixedHashSet<K> = std::collections::HashSet<K, BuildHasherDefault<FixedHasher>>;

/// A multiply-and-rotate hasher with a fixed seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct FixedHasher(u64);

impl FixedHasher {
    #[inline]
    fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x517C_C1B7_2722_0A95);
    }
}

impl Hasher for FixedHasher {
    #[inline]
    fn finish(&self) -> u64 {
        // The multiplication leaves the low bits poorly mixed, and hash maps use them to pick buckets.
        self.0 ^ (self.0 >> 32)
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            self.add(u64::from_le_bytes(*word));
        }
        self.add(rest.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
        self.add(bytes.len() as u64);
    }

    #[inline]
    fn write_u8(&mut self, byte: u8) {
        self.add(byte.into());
    }

    #[inline]
    fn write_usize(&mut self, word: usize) {
        self.add(word as u64);
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.add(word);
    }
}
