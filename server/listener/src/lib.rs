//! What every port shares: gRPC, REST, Kafka, the management port, the peer port and the `http` source of bindings.
//!
//! [`bind`] opens a port, and [`accept`] is their one accept loop: it applies the connection limits and does the [`tls`]
//! handshake. On top of it, [`http`] is the only HTTP server. Requests reserve their memory from one [`ingest`] budget,
//! and [`browser`] keeps foreign web pages out. [`disconnect`] sends the clients of a node that cannot serve away.
//! [`loopback`] keeps the bindings of a temporary broker off the network.
//!
//! Start reading at [`accept`].
#![expect(clippy::disallowed_types, reason = "this crate owns the sockets")]

pub mod accept;
pub mod bind;
#[cfg(feature = "http")]
pub mod body;
#[cfg(feature = "http")]
pub mod browser;
pub mod disconnect;
#[cfg(feature = "http")]
pub mod http;
pub mod ingest;
pub mod loopback;
pub mod open_files;
mod platform;
pub mod tls;
pub mod tls_errors;

pub use self::accept::{Stream, socket_of};
