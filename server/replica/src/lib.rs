//! A node's copy of the broker, and its way to the leader.
//!
//! The replica applies the Raft log to the broker's state, submits this node's operations to whichever node leads,
//! reserves messages for consumers, and reads their bodies. It knows no client protocol and checks no permission.
//!
//! [`Replica::start`] returns a [`Replica`], which is only for assembly. A service keeps the interfaces that it needs:
//! [`StateReader`], [`Proposer`], [`MessageStore`], [`NodeStatus`], [`ClusterClock`] and so on.
//!
//! Start reading at [`Replica`]. Then follow a write through the [`Outbox`], and a delivery through [`dispatch`].
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`catalog`], [`limits`] | Replicated documents; the limits, for the manual |
//! | `replication` | The state machine, the outbox, leader changes, reads of stored messages, and the interfaces to them |
//! | [`links`] | Messages and requests between nodes |
//! | [`dispatch`] | The state under its lock, and which consumers wait for messages or hold them |
//! | [`connection`], [`response_budget`] | What has reached a client; the memory for responses |
//! | [`bucket`], `fence`, `wall_clock` | The handle to the bucket; fencing tokens; the time that clients see |

pub mod bucket;
pub mod catalog;
pub mod connection;
pub mod dispatch;
mod fence;
pub mod limits;
pub mod links;
mod replication;
pub mod response_budget;
mod wall_clock;

pub use self::fence::Fence;
pub use self::replication::index_memory::IndexMemory;
pub use self::replication::interface::{
    BackupSource, ClusterClock, MessageStore, NodeStatus, Proposer, Releases, StateReader,
};
pub use self::replication::leader::{LEADER_RETRY_BACKOFF, LEADER_TIMEOUT};
pub use self::replication::leader_service::{LeaderService, ServedFollower};
pub use self::replication::leadership::Leadership;
pub use self::replication::outbox::{LeaderScope, Outbox, Submitted};
pub use self::replication::replica::Replica;
pub use self::replication::stalls::STALL_THRESHOLD;
pub use self::replication::unavailable::Unavailable;
pub use self::replication::{ReplicaOptions, ReplicaResources, reads, testing};
pub use self::wall_clock::WallClock;
