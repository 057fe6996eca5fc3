//! The key by which a queue orders its messages, shares its turns and counts its limits.

use std::ops::RangeInclusive;

use super::KeyHash;

/// 96 bits of the hash of a key, so that two keys never share a limit.
///
/// Below level 9 a key has only the first 32 bits. Such a *short* key stands for all keys that start with them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueKey([u32; 3]);

impl QueueKey {
    /// Returns the key with these first 32 bits and this rest.
    #[must_use]
    pub const fn new(first: u32, rest: u64) -> Self {
        Self([first, (rest >> 32) as u32, rest as u32])
    }

    /// Returns the short key with these bits.
    #[must_use]
    pub const fn short(first: u32) -> Self {
        Self::new(first, 0)
    }

    /// Returns its first 32 bits.
    #[must_use]
    pub fn first(self) -> u32 {
        self.0[0]
    }

    /// Returns its other bits, which are 0 only in a short key.
    #[must_use]
    pub fn rest(self) -> u64 {
        u64::from(self.0[1]) << 32 | u64::from(self.0[2])
    }

    /// Returns whether it has only its first 32 bits.
    #[must_use]
    pub fn is_short(self) -> bool {
        self.rest() == 0
    }

    /// Returns the short key that stands for this one.
    #[must_use]
    pub fn shortened(self) -> Self {
        Self::short(self.first())
    }

    /// Returns the keys that this one stands for.
    #[must_use]
    pub fn covered(self) -> RangeInclusive<Self> {
        if self.is_short() { self..=Self::new(self.first(), u64::MAX) } else { self..=self }
    }
}

impl From<KeyHash> for QueueKey {
    fn from(KeyHash([low, high]): KeyHash) -> Self {
        Self::new(low as u32, high.max(1))
    }
}
