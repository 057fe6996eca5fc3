//! This node's replica of the broker: the outbox, the state machine, the index, and the local or remote leader.

pub mod corruption;
pub(crate) mod disk_space;
pub(crate) mod index_feed;
pub mod index_memory;
pub mod interface;
pub(crate) mod leader;
pub mod leadership;
pub(crate) mod machine;
pub(crate) mod outbox;
pub mod reads;
pub mod replica;
pub(crate) mod stalls;
