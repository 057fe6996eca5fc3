//! The `kubemq` program, built as a library so that `main` and the tests can share it.
//!
//! The node itself is in [`kubemq_node`], and clients and peers reach it through [`kubemq_wire`]. This crate is not
//! optimized, so nothing in it may run once per message.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`commands`] | The command line and the operator commands |
//! | [`serve`], [`offline`], [`reference`](mod@reference) | What a process needs around a node; the commands for a stopped node's files; the reference pages of the manual |
//! | `temporary_dir`, `upgrade` | The directory of a temporary broker; the steps of an upgrade from the previous release |
//! | [`admin`] | The management port: probes, metrics, the API and the dashboard |
//! | [`bindings`], [`bucket`] | Decides which bindings run on this node; opens a bucket by its URL |
//! | [`config`], `viewer` | The settings; what a caller of the management port may see |
//! | [`cluster`] | The credentials and the administration of a cluster |
//! | [`auth`], [`data_dir`] | Loads certificates, keys and the policy; locks and checks the data directory |
//! | `allocator`, `host`, `permissions` | Small helpers |

pub mod admin;
mod allocator;
pub mod auth;
pub mod bindings;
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
pub mod reference;
pub mod serve;
mod temporary_dir;
mod upgrade;
mod viewer;
