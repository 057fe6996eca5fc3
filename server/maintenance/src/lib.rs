//! A node's background work: it releases delayed messages, drops expired ones, commits offsets, enforces retention,
//! the bounds of queues and the timeouts of transactions, packs, compacts and offloads stored events, scrubs its files,
//! and repairs corruption from its peers.
//!
//! Maintenance knows no caller, session or port. It changes the replicated state only by proposing operations.
//!
//! Start reading at [`Maintenance::start`], which lists the tasks.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `start`, [`limits`], `testing` | Starts and stops the tasks; the limits, for the manual; single tasks for tests |
//! | `packing`, `idle` | Packs, compacts and offloads stored events; deletes idle channels |
//! | [`retention`], `queues`, [`ownership`] | Trims stored events; delays, expiry and bounds of queues; who may write to the bucket |
//! | `repair`, `offsets`, `keys`, `transactions`, `channel_limit` | Scrubs and repairs the log; commits offsets; expires keys and transactions; limits channels |
//! | [`backups`], [`shared_rules`] | Which backups the bucket holds; the rules in the members' files |

pub mod backups;
mod channel_limit;
mod idle;
mod keys;
pub mod limits;
mod offsets;
pub mod ownership;
mod packing;
mod queues;
mod repair;
pub mod retention;
pub mod shared_rules;
mod start;
#[doc(hidden)]
pub mod testing;
mod transactions;

pub use self::offsets::refresh_interval;
pub use self::packing::{DEFAULT_PACK_AFTER, OffloadOptions};
pub use self::queues::expiry::move_operations;
pub use self::repair::scrub::{ScrubOptions, ScrubStats, Scrubber};
pub use self::start::{Maintenance, MaintenanceOptions};
