//! The log's ordered on-disk index, which stores sealed blocks of the state's index under sortable keys.
//!
//! A block is written once and may then be evicted from memory. The index is never needed for recovery, because the
//! owner of the state can rebuild every block. It may therefore lose some or all of its content at any time, as long as
//! it never returns data that was not stored. That is why each value has its own checksum, and why a corrupt index is
//! discarded rather than repaired.
//!
//! Blocks are opaque to the index. It rejects large values, because sled stores them in separate files that it reclaims
//! far too late.

mod memory;
mod sled;
pub(crate) mod writer;

use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;

pub use self::memory::MemoryIndex;
pub use self::sled::{SledIndex, SledOptions};
pub use self::writer::{IndexQueueFull, IndexState, IndexStats, IndexWriter};

/// The max size of a block. Blocks should be about 1.5 KiB.
pub const MAX_BLOCK_BYTES: usize = 64 * 1024;

/// The kind of a block. Keys of the same kind sort together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeySpace {
    /// A channel's runs. The key's owner is the channel id, and its position is the first sequence number.
    Runs,
    /// Delayed messages. The key's owner is the minute in which they are due, and its position is the log position of
    /// the block's first message.
    Timers,
}

impl KeySpace {
    const fn byte(self) -> u8 {
        match self {
            Self::Runs => 1,
            Self::Timers => 2,
        }
    }
}

/// The key of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockKey {
    /// The kind of block.
    pub space: KeySpace,
    /// The channel id or the timer bucket.
    pub owner: u64,
    /// The block's position among its owner's blocks.
    pub first: u64,
}

impl BlockKey {
    /// Returns the key of a block of runs.
    #[must_use]
    pub const fn runs(channel: u64, first_sequence: u64) -> Self {
        Self { space: KeySpace::Runs, owner: channel, first: first_sequence }
    }

    /// Returns the key of a block of delayed messages, given the log position of the first one.
    #[must_use]
    pub const fn timers(bucket: u64, first: u64) -> Self {
        Self { space: KeySpace::Timers, owner: bucket, first }
    }

    /// Encodes the key so that the bytes sort in key order.
    fn encode(self) -> [u8; 17] {
        let mut bytes = [0; 17];
        bytes[0] = self.space.byte();
        bytes[1..9].copy_from_slice(&self.owner.to_be_bytes());
        bytes[9..].copy_from_slice(&self.first.to_be_bytes());
        bytes
    }
}

impl fmt::Display for BlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = match self.space {
            KeySpace::Runs => "runs",
            KeySpace::Timers => "timers",
        };
        write!(f, "{space} {}/{}", self.owner, self.first)
    }
}

/// An index operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The data on disk is corrupt. The index must be cleared and rebuilt.
    #[error("the index in {} is corrupt: {reason}", dir.display())]
    Corrupt {
        /// The directory of the index.
        dir: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// Another process has this index open.
    #[error("the index in {} is in use", dir.display())]
    InUse {
        /// The directory of the index.
        dir: PathBuf,
    },
    /// A file or directory could not be read, written, renamed or removed.
    #[error("the index in {} failed: {reason}", dir.display())]
    Io {
        /// The directory of the index.
        dir: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// The block is larger than [`MAX_BLOCK_BYTES`].
    #[error("block {key} has {bytes} bytes, which exceeds the index's limit")]
    TooLarge {
        /// The block's key.
        key: BlockKey,
        /// Its size.
        bytes: usize,
    },
    /// The index was closed or has failed permanently.
    #[error("the index is closed")]
    Closed,
}

/// The result of opening an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OpenOutcome {
    /// An existing index was kept. Individual blocks may still be missing.
    Kept,
    /// There was no index, so it starts empty.
    Fresh,
    /// The existing index was corrupt and has been discarded, so it starts empty.
    Replaced {
        /// A description of the corruption.
        reason: String,
    },
}

impl OpenOutcome {
    /// Returns whether the index is empty, so that every block must be stored again.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        !matches!(self, Self::Kept)
    }
}

/// An ordered block store that may lose data. Used by a single thread.
pub trait Index: Send + 'static {
    /// Stores `block`, replacing any block with the same key.
    ///
    /// # Errors
    ///
    /// Returns [`IndexError::TooLarge`] for an oversized block. Any other error means that the index must be cleared.
    fn put(&mut self, key: BlockKey, block: &Bytes) -> Result<(), IndexError>;

    /// Returns a block, or `None` if it is missing or fails its checksum.
    ///
    /// # Errors
    ///
    /// Any error means that the index must be cleared.
    fn get(&mut self, key: BlockKey) -> Result<Option<Bytes>, IndexError>;

    /// Removes the blocks of `owner` whose position is in `range`, and returns how many there were.
    ///
    /// # Errors
    ///
    /// Any error means that the index must be cleared.
    fn remove_range(&mut self, space: KeySpace, owner: u64, range: RangeInclusive<u64>) -> Result<u64, IndexError>;

    /// Removes everything, even if the index is corrupt, and frees the disk space.
    ///
    /// # Errors
    ///
    /// Returns [`IndexError::Io`] if an empty index cannot be created.
    fn clear(&mut self) -> Result<(), IndexError>;

    /// Compacts the files if they are mostly garbage, and returns whether it did.
    ///
    /// # Errors
    ///
    /// Any error means that the index must be cleared.
    fn shrink(&mut self) -> Result<bool, IndexError>;

    /// Writes buffered data to the files. This is not needed for correctness; it only saves work at the next start.
    ///
    /// # Errors
    ///
    /// Any error means that the index must be cleared.
    fn flush(&mut self) -> Result<(), IndexError>;

    /// Returns whether a block is present and intact.
    ///
    /// # Errors
    ///
    /// Same as [`Index::get`].
    fn contains(&mut self, key: BlockKey) -> Result<bool, IndexError> {
        self.get(key).map(|block| block.is_some())
    }

    /// Returns the number of blocks.
    fn len(&self) -> u64;

    /// Returns whether the index has no blocks.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the disk usage in bytes.
    fn disk_bytes(&self) -> u64;
}
