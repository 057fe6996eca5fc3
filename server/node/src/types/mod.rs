//! Small types that several layers share. Nothing here depends on another layer.

pub mod access;
pub mod certificates;
pub(crate) mod channel_counters;
pub(crate) mod clients;
pub mod codec;
pub(crate) mod compaction;
pub mod connection;
pub mod fence;
pub mod filter;
pub mod health;
pub mod kafka;
pub mod log_limiter;
pub mod message;
pub mod names;
pub mod packing;
pub mod protections;
pub mod report;
pub(crate) mod response_budget;
pub mod resync;
pub mod routing;
pub mod rules;
pub mod service;
pub mod sizes;
pub mod traffic;
pub mod wall_clock;
pub(crate) mod wildcard;
