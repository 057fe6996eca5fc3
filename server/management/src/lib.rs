//! What operators do with a node. No message passes through this crate on its way from a sender to a consumer, so it is
//! optimized for size.
//!
//! An operation takes the caller's [`Session`](kubemq_gateway::Session), which makes the permission checks, and knows
//! nothing of HTTP. Most are plain functions. Those that need state of their own are methods of a part of [`Management`].
//! Start reading there.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `start` | [`Management`]: starts a node together with this crate's background tasks |
//! | [`documents`] | Finding and deleting stored documents that are unreadable |
//! | [`bucket`] | Adopting the bucket, and comparing its objects with the state |
//! | [`probe`] | Trying each operation on the bucket |
//! | [`backup`], [`jobs`] | Backups and recovery; redriving, moving or deleting the matching messages of a queue |
//! | [`rules`], [`quotas`], [`schedules`] | Channel rules; quotas; messages that are sent at set times |
//! | [`users`] | The users who log in with a password |
//! | [`definitions`] | What rules, schedules and bindings share: files, the API, shadowing and comparison |
//! | [`browse`] | Reading messages, and the keys of queues |
//! | [`transactions`] | Open Kafka transactions, and the readers that wait behind them |
//! | [`inventory`], [`offsets`], [`pauses`], [`clients`] | The cluster's channels and clients; resetting offsets; pausing queues and keys; disconnecting clients |
//! | [`correct`], [`import`], [`hold`] | Replacing a message with a corrected one; sending exported messages; starting and ending the hold |
//! | [`audit`], [`scan`] | Writing audit records; bounded searches in this node's log |
//! | [`state`] | Reads this node's copy of the replicated state |
//! | `error` | [`ManagementError`] |
//!
//! A *chain* runs several operations and guards as one. It puts a change and its audit record into the log together
//! ([`audit`]), and each step of a job or tick of a schedule together with its progress ([`jobs`], [`schedules`]).

pub mod audit;
pub mod backup;
pub mod browse;
pub mod bucket;
pub mod clients;
pub mod correct;
pub mod definitions;
pub mod documents;
mod error;
pub mod hold;
pub mod import;
pub mod inventory;
pub mod jobs;
pub mod offsets;
pub mod pauses;
pub mod probe;
pub mod quotas;
pub mod rules;
pub mod scan;
pub mod schedules;
mod start;
pub mod state;
pub mod transactions;
pub mod users;

pub use error::ManagementError;
pub use start::{Management, Options};
