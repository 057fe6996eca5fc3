//! A node's background work: it releases delayed messages, drops expired ones, commits offsets, enforces retention,
//! the bounds of queues and the timeouts of transactions, packs, compacts and offloads stored events, scrubs its files,
//! and repairs corruption from its peers.

pub(crate) mod channel_limit;
pub(crate) mod idle;
pub(crate) mod keys;
pub(crate) mod offsets;
pub mod packing;
pub(crate) mod queues;
pub mod repair;
pub mod retention;
pub(crate) mod shared_rules;
pub(crate) mod transactions;
