//! The interface to the replicated state machine, which consumes committed entries and produces snapshots.
//!
//! The broker core implements it. Operations are opaque to this crate.
//!
//! A state machine may keep only part of its state in memory; the evicted part is in this node's newest durable
//! snapshot. A new snapshot, like any other walk over the whole state, therefore merges the two; see [`StateWalker`]. A
//! snapshot is never held in memory as a whole, whether it is being written or read.

use std::any::Any;
use std::ops::Range;

use bytes::Bytes;
use kubemq_storage::log::PartSpan;
use kubemq_storage::{LogId, Parts};

/// One committed entry that carries operations.
#[derive(Clone, Debug)]
pub struct CommittedEntry {
    /// The entry's log id.
    pub id: LogId,
    /// The cluster time that the entry carries, in nanoseconds since the Unix epoch.
    pub time: u64,
    /// Part 0 is an [`Envelope`](crate::Envelope), and the operations follow. A time tick has only an envelope
    /// without batches.
    pub parts: Parts,
}

/// Returns the operations of a batch with a rejection in place of each send, or `None` if there is no send among them. A
/// send is an operation that stores new data and that its client can repeat later. It must be cheap and take no lock.
pub type RejectSends = Box<dyn Fn(&[Bytes]) -> Option<Vec<Bytes>> + Send + Sync>;

/// A deterministic state machine: the same entries in the same order produce the same state on every node.
pub trait StateMachine: Send + Sync + 'static {
    /// Checks that this program can apply the entries, before any of them is applied.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`] for an entry that a newer program wrote. The node then stops.
    fn check(&self, _entries: &[CommittedEntry]) -> Result<(), Unsupported> {
        Ok(())
    }

    /// Applies a chunk of committed entries. Must not do I/O. The state machine reports results through its own
    /// channels.
    fn apply(&mut self, entries: Vec<CommittedEntry>);

    /// Returns a point-in-time view of the state. Must be cheap, sharing data rather than copying it. Evicted data is
    /// in the snapshot that was most recently passed to [`Self::on_snapshot_durable`] or restored from.
    fn snapshot(&mut self) -> Box<dyn SnapshotSource>;

    /// Starts reading a snapshot. The current state is unaffected meanwhile, and the partial result is dropped if
    /// reading fails.
    fn begin_restore(&self) -> Box<dyn Restorer>;

    /// Replaces the state with a snapshot whose chunks have all been pushed.
    ///
    /// The restored state may leave data out of memory if that snapshot holds it.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError`] if the snapshot is incomplete. The node then stops.
    fn restore(&mut self, restorer: Box<dyn Restorer>) -> Result<(), RestoreError>;

    /// Reports that the snapshot at entry `index` is now this node's newest durable one, so the data in it may be
    /// evicted from memory. Called after each snapshot write, at startup and after an install. Must be cheap, because
    /// it blocks [`Self::apply`].
    fn on_snapshot_durable(&mut self, index: u64);

    /// Returns whether a snapshot would free memory now, even though the writes since the last one do not make one due.
    /// Called about once a second; must be cheap.
    fn wants_snapshot(&self) -> bool;

    /// Estimates the total size of the referenced parts, so that a snapshot can follow when many are released. Called
    /// about once a second while operations are applied.
    fn live_bytes(&self) -> Option<u64> {
        None
    }

    /// Returns the function with which a leader rejects sends that do not fit on the disks. Called once, at startup.
    fn reject_sends(&self) -> RejectSends {
        Box::new(|_| None)
    }

    /// Returns a digest that is equal on nodes with equal state.
    fn digest(&self) -> u64;
}

/// Accumulates a snapshot while it is read, separately from the current state.
pub trait Restorer: Any + Send {
    /// Consumes the next chunk. Must not panic on any input. It should not keep the chunk, because a snapshot can be
    /// larger than memory.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError`] if the chunks are not the output of [`SnapshotSource::chunks`] of a known version.
    fn push(&mut self, chunk: Bytes) -> Result<(), RestoreError>;
}

impl dyn Restorer {
    /// Returns the concrete restorer that [`StateMachine::begin_restore`] created.
    ///
    /// # Errors
    ///
    /// Fails if it is of another type.
    pub fn downcast<T: Restorer>(self: Box<Self>) -> Result<T, RestoreError> {
        let restorer: Box<dyn Any> = self;
        let restorer = restorer.downcast().map_err(|_| RestoreError("another state machine read it".to_owned()))?;
        Ok(*restorer)
    }
}

/// A point-in-time view of the state.
pub trait SnapshotSource: Send + 'static {
    /// Returns a walk over the encoded state, chunk by chunk. Repeated calls produce the same chunks.
    fn chunks(&self) -> Box<dyn StateWalker<Bytes>>;

    /// Returns a walk over the log parts that the state references, a few ranges at a time. The ranges are in log
    /// order, and do not overlap.
    fn referenced_parts(&self) -> Box<dyn StateWalker<Vec<PartRange>>>;

    /// Estimates how many parts that walk lists, for reports of progress. 0 means that it is unknown.
    fn estimated_parts(&self) -> u64 {
        0
    }
}

/// Walks a state that may be stored partly in the previous snapshot. The walker does no I/O: it signals when it needs
/// the next chunk of that snapshot, starting from the first, and the driver reads the file. If it never needs one, the
/// file is not read.
pub trait StateWalker<T>: Send {
    /// Advances the walk by one step.
    ///
    /// # Errors
    ///
    /// Returns [`RestoreError`] if the previous snapshot lacks required data, which means that it is corrupt. That ends
    /// the walk.
    fn next(&mut self) -> Result<WalkStep<T>, RestoreError>;

    /// Supplies the requested part of the previous snapshot, or `None` at its end. Called exactly once after each
    /// [`WalkStep::NeedPreviousChunk`] and [`WalkStep::NeedPreviousBytes`], and never otherwise.
    fn feed(&mut self, chunk: Option<Bytes>);
}

/// One step of a walk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WalkStep<T> {
    /// The next item.
    Item(T),
    /// The next chunk of the previous snapshot is needed.
    NeedPreviousChunk,
    /// These bytes of the previous snapshot are needed again, before its end has been reported. The offsets count
    /// through the chunks that were supplied. The walker must verify the bytes.
    NeedPreviousBytes(Range<u64>),
    /// The walk is complete.
    End,
}

/// A range of parts of one entry that the state still references.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PartRange {
    /// The entry's index.
    pub entry: u64,
    /// The first part.
    pub first: u16,
    /// The number of consecutive parts.
    pub count: u16,
    /// Their approximate total size in the log.
    pub bytes: u32,
}

impl PartRange {
    /// Returns the numbers of its parts.
    #[must_use]
    pub fn parts(&self) -> Range<u16> {
        self.first..self.first.saturating_add(self.count)
    }

    /// Returns the range as the log names it.
    #[must_use]
    pub fn span(&self) -> PartSpan {
        PartSpan { entry: self.entry, parts: self.parts() }
    }
}

/// A committed entry that this program cannot apply.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot apply entry {index} ({reason}): a newer version of kubemq wrote it, so upgrade this node")]
pub struct Unsupported {
    /// The entry's index.
    pub index: u64,
    /// What this program does not know.
    pub reason: String,
}

/// A snapshot could not be read.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot restore the state: {0}")]
pub struct RestoreError(pub String);
