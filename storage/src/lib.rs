//! Durable storage that survives power loss.
//!
//! All disk access goes through [`fs`], which offers real files, an in-memory file system that models power loss, and
//! one that injects faults. [`log`] is the only source of durability: an append-only log of entries and hard state in
//! segment files, written by one task with one fdatasync per write group.
//!
//! This crate deals with bytes and log positions. It knows nothing about queues, and starts no work on its own
//! initiative.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`] | Re-exports the fixed limits of all layers, for the manual |
//! | [`log`], [`snapshot`], [`index`] | The log, snapshot files, and the index blocks that have left memory |
//! | [`bucket`] | The interface of an object store, and a directory that serves as one |
//! | [`fs`] | The disk interface |
//! | [`error`] | The error type |
//! | `platform` | What differs between Linux and macOS |

pub mod bucket;
pub mod error;
pub mod fs;
pub mod index;
pub mod limits;
pub mod log;
mod platform;
pub mod snapshot;

pub use error::Error;
pub use log::entry::{Entry, EntryKind, LogId, Parts, PartsBuilder, Vote};
