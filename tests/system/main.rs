//! System tests: they start the real `kubemq` binary and use it through its ports, files and command line.
//!
//! All areas are one test binary, so that they link once and run in parallel. A test that needs more than Rust and a C
//! compiler, or that depends on timing, is `#[ignore]`d with the reason; `tests/run all` runs those. A test that
//! reads `/proc`, preloads a library or needs GNU tools has `#[cfg(target_os = "linux")]`.
#![allow(clippy::expect_used, clippy::panic, clippy::unwrap_used, reason = "a test fails by panicking")]
#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports, reason = "some tests need Linux"))]

mod amqp;
mod amqp_admin;
mod api;
mod bindings;
mod bucket;
mod cli;
mod cluster;
mod conformance;
mod delivery;
mod durability;
mod kafka;
mod limits;
mod operations;
mod sdk;
mod security;
mod settings;

#[path = "../../connectors/drivers/tests/drivers/servers/mod.rs"]
mod servers;
