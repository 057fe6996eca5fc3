//! Raft consensus.
//!
//! One Raft group replicates one log and applies it to identical state machines. openraft implements the consensus
//! algorithm; this crate wraps it. [`start`] returns a [`Node`], whose [`Batcher`] combines [`batch`]es into entries.
//! The node passes committed entries to a [`StateMachine`]. The log is stored by `kubemq_storage`, and peers are reached
//! through [`network`].
//!
//! This crate deals with entries and nodes only. It knows nothing about queues.
//!
//! Start reading in [`node`].
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`], `memory_network`, `offline` | The limits, for the manual; a network for tests; changes to a stopped node |
//! | [`node`] | Starts and stops a node: proposals, reads and membership |
//! | `client`, `maintenance`, `membership` | Requests to peers; background work; membership changes |
//! | `restore` | What a node does when it starts on existing files |
//! | `core` | Wraps openraft; times its elections, and checks requests against this node's promises |
//! | `machine` | Applies entries; writes and transfers snapshots; reclaims disk space |
//! | `leader_check`, `batcher`, `log_store` | Checks a leader's history; combines batches into entries; stores the log |
//! | `admission` | Decides whether an entry fits on the disks |
//! | [`network`], `history`, `elections` | The interface to peers and its frames; which leader wrote each entry; promises, leases and election timers |
//! | [`entry_format`] | What an entry contains, and its stored form |
//! | `types`, `options`, `walk`, `body_reader`, `resync` | The types for openraft; the settings; walks over the state and its bodies; the progress of resyncs |
//! | [`batch`], [`error`] | Batches of operations; errors |
//! | `state_machine`, `status`, `time`, `backlog` | Interfaces and small parts without dependencies |

mod admission;
mod backlog;
pub mod batch;
mod batcher;
mod body_reader;
mod client;
mod core;
mod elections;
pub mod entry_format;
pub mod error;
mod history;
mod leader_check;
pub mod limits;
mod log_store;
mod machine;
mod maintenance;
mod membership;
pub mod memory_network;
pub mod network;
pub mod node;
mod offline;
mod options;
mod restore;
mod resync;
mod state_machine;
mod status;
#[cfg(test)]
mod suite;
mod time;
mod types;
mod walk;

pub use batch::{Batch, Origin};
pub use batcher::{Batcher, OnError, Submit};
pub use body_reader::BodyReader;
pub use entry_format::Envelope;
pub use error::{Error, LeftBehind, PeerError, ProposeError, Unavailable};
pub use leader_check::Mismatch;
pub use machine::Export;
pub use machine::meta::snapshot_end;
pub use machine::snapshot_file::SnapshotStats;
pub use network::{LogEnd, Peers};
pub use node::Node;
pub use node::startup::{Start, Starting, Store, start, start_on};
pub use offline::StoppedNode;
pub use openraft::AsyncRuntime;
pub use openraft::impls::TokioRuntime;
pub use options::{ELECTION_TIMEOUT, Options, scale_timeout};
pub use resync::ResyncProgress;
pub use state_machine::{
    CommittedEntry, PartRange, RejectSends, RestoreError, Restorer, SnapshotSource, StateMachine, StateWalker,
    Unsupported, WalkStep,
};
pub use status::{Member, Role, Status};
pub use time::{ClockOffset, ClusterTime, TimeFile};
pub use walk::BackgroundWalk;
