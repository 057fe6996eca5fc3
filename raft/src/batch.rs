//! Batches of operations, and their limits.
//!
//! A batch is the unit of retry: a duplicate is recognized by its origin and number. Operations are opaque to this
//! crate.

use std::sync::Arc;

use bytes::Bytes;

/// Max operations in a batch, and in an entry, unless they cannot be split.
pub const MAX_OPERATIONS: usize = 1024;
/// Max operations that must be in one batch. An entry has at most 65,535 parts.
pub const MAX_ATOMIC_OPERATIONS: usize = 65_000;
/// Max bytes in a batch, and in an entry, unless its operations cannot be split.
pub const MAX_BYTES: usize = 1024 * 1024;
/// The byte limit when operations are large. They gain little from sharing an fsync, and the next write has to wait for
/// that fsync.
pub const MAX_LARGE_BYTES: usize = 256 * 1024;
/// Max bytes of a single operation, and of operations that must be in one batch.
pub const MAX_OPERATION_BYTES: usize = 1 << 30;
/// Operations up to this average size count as small.
const SMALL_OPERATION_BYTES: usize = 8 * 1024;

/// Returns whether the operations are small on average, given their count and total size.
pub(crate) fn are_small(operations: usize, bytes: usize) -> bool {
    bytes <= operations * SMALL_OPERATION_BYTES
}

/// Returns whether this exceeds the limits of one batch or entry. A single operation never does.
#[must_use]
pub fn exceeds_limits(operations: usize, bytes: usize) -> bool {
    let max_bytes = if are_small(operations, bytes) { MAX_BYTES } else { MAX_LARGE_BYTES };
    operations > MAX_OPERATIONS || (operations > 1 && bytes > max_bytes)
}

/// The creator of a batch: a node and the incarnation of its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Origin {
    /// The node's id.
    pub node: u64,
    /// The process epoch, which increases every time the process starts.
    pub epoch: u64,
}

/// Operations that are applied together and retried together.
#[derive(Clone, Debug)]
pub struct Batch {
    /// The node that created the batch.
    pub origin: Origin,
    /// The sequence number among its origin's batches. Starts at 1 and has no gaps.
    pub number: u64,
    /// The encoded operations: at least one, and within the limits that [`exceeds_limits`] checks. Operations that must
    /// be applied together may exceed those limits, and then get an entry of their own.
    pub operations: Arc<Vec<Bytes>>,
}

impl Batch {
    /// Returns the total size of the operations in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.operations.iter().map(Bytes::len).sum()
    }
}
