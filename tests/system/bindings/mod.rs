//! Bindings and bridges in a running server.

mod bridges;
mod examples;
mod gateway;
mod kafka;
mod outbox;
mod placement;
mod postgres;
mod single_node;
