//! The `kubemq` program, built as a library so that `main` and the tests can share it.
//!
//! This crate reads the configuration, and assembles a process from the crates below it: a node ([`kubemq_node`]), its
//! ports for clients, its peers and its management port. It is not optimized, so nothing in it may run once per message.
//! Start-up names no protocol: it gets the list of ports from `ports`.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`commands`] | The command line and the operator commands |
//! | [`serve`], [`offline`], [`reference`](mod@reference) | What a process needs around a node; the commands for a stopped node's files; the reference pages of the manual |
//! | `temporary_dir`, `upgrade` | The directory of a temporary broker; the steps of an upgrade from the previous release |
//! | `ports` | Turns the configuration into the list of ports for clients |
//! | [`bucket`] | Opens a bucket by its URL |
//! | [`config`] | The settings |
//! | [`cluster`] | The settings and the credentials of a cluster |
//! | [`data_dir`] | Locks and checks the data directory |
//! | `allocator`, `host`, `permissions` | Small helpers |
//!
//! Start reading at [`commands`], then [`serve`].

mod allocator;
pub mod bucket;
pub mod cluster;
pub mod commands;
pub mod config;
pub mod data_dir;
mod host;
#[cfg(test)]
mod limits;
pub mod offline;
mod permissions;
mod ports;
pub mod reference;
pub mod serve;
mod temporary_dir;
mod upgrade;
