//! A whole node without its network listeners: everything between a client's request and storage.
//!
//! Nothing here depends on sockets, real disks or the surrounding program. A process runs one node, and the simulation
//! runs several. What only operators do, such as jobs, schedules and backups, is in `kubemq-management`.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`] | Re-exports the fixed limits of all layers, for the manual |
//! | [`node`] | Assembles, starts and stops a node, and serves the links that other nodes open |
//! | [`kubemq`], [`kafka`] | KubeMQ's stream protocols and message mapping; the calls of Kafka clients |
//! | [`session`] | Sending, receiving and settling for an authenticated caller, with every permission check |
//! | `health` | Detects stalled disks, lagging followers and broken connections; hands over leadership, and takes the node out of service |
//! | [`maintenance`], [`pubsub`], [`membership`] | Background work; messages that bypass the log; founding and joining |
//! | [`coordinator`] | Runs the coordinator of Kafka groups on the leader, and takes requests to it from any node |
//! | [`ownership`] | Whether this cluster may write to its bucket and delete from it |
//! | [`catalog`], [`backups`] | Replicated documents, with a watch; the backups in the bucket, which hold back deletions |
//! | [`replication`] | The outbox, the state machine, leader changes, and the local or remote leader |
//! | [`links`] | Links to the other nodes, typed requests and broadcasts |
//! | `dispatch` | The [`SharedState`]: the replicated state with its deliveries and polls, behind a private lock |
//! | [`policy`] | Permissions, channel rules, routes and filters |
//! | [`types`], [`packs`] | Small types that several layers share; the format of compressed events |
//! | [`batches`] | Kafka's record batches, and how they are stored |
//! | [`status`] | What a node knows about its health, traffic and clients |

pub mod backups;
pub mod batches;
pub mod catalog;
pub mod coordinator;
mod dispatch;
mod health;
pub mod kafka;
pub mod kubemq;
pub mod limits;
pub mod links;
pub mod maintenance;
pub mod membership;
pub mod node;
pub mod ownership;
pub mod packs;
pub mod policy;
pub mod pubsub;
pub mod replication;
pub mod session;
pub mod status;
pub mod types;

pub use dispatch::{PAUSE_PREFIX, Reserved, SharedState, View, paused_queues};
