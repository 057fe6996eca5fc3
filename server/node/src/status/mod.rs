//! What a node knows about itself, for operators and its peers: health, traffic, clients and reports.
//!
//! These are records, counters and pure functions. The layers above fill them in.

pub mod certificates;
pub(crate) mod channel_counters;
pub(crate) mod clients;
pub mod health;
pub mod packing;
pub mod protections;
pub mod quarantine;
pub mod report;
pub mod resync;
pub mod service;
pub mod sizes;
pub mod traffic;
