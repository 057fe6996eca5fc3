//! Bindings and bridges in a running server.

mod bridges;
mod gateway;
mod kafka;
mod placement;
mod postgres;
mod single_node;
