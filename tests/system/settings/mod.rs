//! Guarantee: every setting has the effect that the manual describes, when it is given to the real program.
//!
//! This folder tests the settings that no other test sets. `coverage` fails for a setting without a test.

mod access;
mod bucket;
mod cluster;
mod coverage;
mod go_polls;
mod keepalive;
mod messages;
mod pods;
mod ports;
mod provider;
mod store;
mod telemetry;
mod typed_files;
mod upgrade_steps;
mod web_server;
mod workers;

use kubemq_tests::{Client, Options, Server, connected_with};

async fn start(settings: &[&str]) -> Server {
    Server::start_with(Options::of(settings)).await
}

async fn connected(settings: &[&str]) -> (Server, Client) {
    connected_with(Options::of(settings)).await
}
