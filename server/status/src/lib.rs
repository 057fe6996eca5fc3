//! What a node knows about itself, for operators and its peers: health, traffic, clients and reports.
//!
//! These are records, counters and pure functions, which the crates above fill in. This crate starts no task and does no
//! I/O, and nothing in it is part of the replicated state.
//!
//! Start reading in [`health`] for what decides whether a node serves clients, and in [`report`] for what operators see.

mod certificates;
mod channel_counters;
pub mod clients;
pub mod health;
mod log_limiter;
mod packing;
mod protections;
mod quarantine;
pub mod report;
mod resync;
mod service;
mod sizes;
pub mod traffic;

pub use self::certificates::CertificateExpiries;
pub use self::channel_counters::ChannelCounters;
pub use self::log_limiter::{LogLimiter, MAX_LOG_LINES};
pub use self::packing::{PackBacklog, PackJob, PackingStatus};
pub use self::protections::{LoadFailure, ProtectionStatus};
pub use self::quarantine::{Quarantine, Quarantines};
pub use self::resync::{RESYNCING, Resync};
pub use self::service::{Outage, ServiceState};
pub use self::sizes::Sizes;
