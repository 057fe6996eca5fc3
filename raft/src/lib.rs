//! Raft consensus.
//!
//! One Raft group replicates one log and applies it to identical state machines. openraft implements the consensus
//! algorithm; this crate wraps it. [`start`] returns a [`Node`] that accepts [`batch`]es, combines them into entries,
//! and passes committed entries to a [`StateMachine`]. The log is stored by `kubemq_storage`, and peers are reached
//! through [`network`].
//!
//! This crate deals with entries and nodes only. It knows nothing about queues.
//!
//! Start reading in [`node`].

pub mod batch;
mod batcher;
mod candidacy;
mod contact;
mod core;
pub mod error;
mod history;
mod leader_check;
pub mod limits;
mod log_store;
mod machine;
mod maintenance;
mod membership;
pub mod network;
pub mod node;
mod offline;
mod options;
mod reclaim;
mod restore;
mod snapshot;
mod snapshot_file;
mod state_machine;
mod status;
#[cfg(test)]
mod suite;
mod term_skip;
mod time;
mod types;
mod walk;
mod watch;

pub use batch::{Batch, Envelope, Origin};
pub use error::{Error, PeerError, ProposeError, Unavailable};
pub use leader_check::Mismatch;
pub use machine::{Export, snapshot_end};
pub use network::{LeftBehind, LogEnd, Peers};
pub use node::Node;
pub use node::startup::{Start, Starting, Store, start, start_on};
pub use offline::StoppedNode;
pub use openraft::AsyncRuntime;
pub use openraft::impls::TokioRuntime;
pub use options::Options;
pub use snapshot_file::SnapshotStats;
pub use state_machine::{
    CommittedEntry, PartRange, RestoreError, Restorer, SnapshotSource, StateMachine, StateWalker, Unsupported, WalkStep,
};
pub use status::{Member, Role, Status};
pub use time::{ClockOffset, ClusterTime, TimeFile};
pub use walk::BackgroundWalk;
pub use watch::{FifoReceiver, FifoSender, FifoWatch};
