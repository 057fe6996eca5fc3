//! The broker's pure core: committed operations go in, responses and effects come out.
//!
//! [`State::apply`] is deterministic. It reads no clock, uses no randomness, touches no file or socket, and never
//! blocks, fails or panics, so every node that applies the same entries reaches the same state. Bodies are not kept
//! here: a message is a reference to the log entry and the part of that entry that contains it.

mod audit;
mod catalog;
mod chain;
mod channel;
mod codec;
mod copies;
mod cursors;
mod digest;
mod due_window;
mod effect;
mod events_store;
mod expiries;
mod failed_deliveries;
mod keys;
pub mod limits;
mod memory;
mod name;
mod operation;
mod options;
mod origins;
mod publish;
mod queue;
mod reference;
mod referenced;
mod restore;
mod runs;
mod sequences;
mod settled;
mod snapshot;
mod snapshot_reader;
mod state;
mod timer;
mod timers;

pub use audit::{AUDIT_CHANNEL, AUDIT_ID};
pub use catalog::{CATALOG_LEVEL, Document, Documents, FIRST_LEVEL, NEWEST_LEVEL, RULES_LEVEL};
pub use chain::Step;
pub use channel::{Channel, Location, Lookup, MessageRange, Totals};
pub use codec::DecodeError;
pub use copies::MessageCopy;
pub use cursors::{CursorInfo, Start, SubscriberKey};
pub use effect::{Applied, BatchOutcome, BatchResponse, BlockKey, Effect, OperationError, Outcome};
pub use expiries::ExpiryKey;
pub use limits::Limits;
pub use memory::EvictionCursor;
pub use name::{ChannelId, Kind, Name, NameError};
pub use operation::{Deferral, DropReason, MoveItem, MoveMode, Operation, TimerRef, put_publish_header};
pub use options::{Dedup, DeliveryOrder, KeyHash, PublishOptions};
pub use origins::BatchView;
pub use reference::Stored;
pub use referenced::{ReferenceWalk, ReferencedRange};
pub use restore::{RestoreError, SnapshotLoader};
pub use runs::{Run, decode_run_block};
pub use sequences::Sequences;
pub use snapshot::{Snapshot, SnapshotChunks};
pub use snapshot_reader::{SnapshotBlocks, WalkStep};
pub use state::{Delayed, State};
pub use timer::Scheduled;
pub use timers::{DelayedPage, DelayedPosition, Due};
