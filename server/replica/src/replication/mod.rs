//! This node's replica of the broker: the outbox, the state machine, the index, and the local or remote leader.

pub(crate) mod corruption;
pub(crate) mod disk_space;
pub(crate) mod documents;
mod index_feed;
pub(crate) mod index_memory;
mod index_source;
pub(crate) mod interface;
pub(crate) mod leader;
pub(crate) mod leader_service;
pub(crate) mod leadership;
mod lifecycle;
mod machine;
pub(crate) mod outbox;
pub mod reads;
pub(crate) mod replica;
pub(crate) mod stalls;
mod start;
#[doc(hidden)]
pub mod testing;
mod time;
pub(crate) mod unavailable;

pub use self::start::{ReplicaOptions, ReplicaResources};
