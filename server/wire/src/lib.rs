//! Everything between a socket and the node that a message passes through.
//!
//! This crate is optimized and the program's crate is not, so two rules apply:
//!
//! - Code that runs once per process, connection or reload belongs in the program, where it compiles four times as fast.
//! - An entry point that serves messages is not generic and returns a `BoxFuture`. A generic or `async` function is
//!   compiled by the crate that calls it, and at that crate's level of optimization.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`] | Re-exports the fixed limits of all layers, for the manual |
//! | [`rest`], [`bindings`] | The client API over HTTP and WebSocket; the broker as bindings see it |
//! | [`grpc`] | The client API over gRPC |
//! | [`admission`], [`peers`] | Admits each call of a client; the transport between nodes |
//! | [`auth`], [`metrics`], [`telemetry`] | Checks credentials; reads the statistics of channels; writes logs and spans |
//! | `platform` | What differs between Linux and macOS |

pub mod admission;
pub mod auth;
pub mod bindings;
pub mod grpc;
pub mod limits;
pub mod metrics;
pub mod peers;
mod platform;
pub mod rest;
pub mod telemetry;
