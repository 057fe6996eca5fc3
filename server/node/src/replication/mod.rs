//! This node's replica of the broker: the outbox, the state machine, the index, and the local or remote leader.

pub(crate) mod bodies;
pub(crate) mod body_recovery;
pub mod corruption;
pub(crate) mod entry_times;
pub(crate) mod event_reader;
pub(crate) mod index_feed;
pub mod index_memory;
pub(crate) mod leader;
pub mod leadership;
pub mod lookup;
pub(crate) mod machine;
pub(crate) mod message_sizes;
pub(crate) mod outbox;
pub(crate) mod pack_reader;
pub mod replica;
