//! The `kubemq` program, built as a library so that `main` and the tests can share it.
//!
//! The node itself is in [`kubemq_node`]. [`serve`] adds what a process needs: ports, signals and the data directory.
//! Clients connect through [`grpc`] and [`rest`], operators through [`admin`] and [`commands`]. All ports are built on
//! [`kubemq_listener`], and share the admission control in [`admission`].

pub mod admin;
pub mod admission;
pub mod allocator;
pub mod auth;
pub mod bindings;
pub mod commands;
pub mod config;
pub mod data_dir;
pub mod grpc;
pub mod limits;
pub mod metrics;
pub mod peers;
mod permissions;
mod power;
mod quarantine;
pub mod reference;
pub mod rest;
pub mod serve;
pub mod telemetry;
