//! The location of a body in the log, as entry and part. It is independent of files.

use crate::limits::ENTRY_BOUND;

/// The location and size of a message in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored {
    /// The entry that contains it.
    pub entry: u64,
    /// The part of that entry.
    pub part: u16,
    /// Its size.
    pub bytes: u32,
}

/// An entry index (48 bits) and a part of that entry (16 bits). References sort in log order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference(u64);

impl Reference {
    /// Creates a reference. Entries at or beyond [`ENTRY_BOUND`] are rejected before anything is stored.
    #[must_use]
    pub fn new(entry: u64, part: u16) -> Self {
        debug_assert!(entry < ENTRY_BOUND, "entries beyond the bound are rejected earlier");
        Self((entry << 16) | u64::from(part))
    }

    /// Returns the packed 64-bit form.
    #[must_use]
    pub fn word(self) -> u64 {
        self.0
    }

    /// Creates a reference from its packed form.
    #[must_use]
    pub fn from_word(word: u64) -> Self {
        Self(word)
    }

    /// The entry.
    #[must_use]
    pub fn entry(self) -> u64 {
        self.0 >> 16
    }

    /// The part.
    #[must_use]
    pub fn part(self) -> u16 {
        (self.0 & 0xffff) as u16
    }
}
