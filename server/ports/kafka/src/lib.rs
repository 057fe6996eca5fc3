//! The Kafka protocol: topics, consumer groups and transactions on top of events-store channels.
//!
//! [`KafkaPort`] adds it to a node. The listener translates requests into calls of a [`KafkaSession`], which holds the
//! semantics and exchanges the [`types`] with its caller. The session knows no socket and no version of an API, so the
//! simulation, mirrors and the management API use it too. Without the feature `listener`, only the session is built.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `limits`, `fuzzing` | Re-exports the fixed limits of all layers, for the manual; entry points for `tests/fuzz` |
//! | `port` | The port as start-up sees it: its listeners, and what it adds to the node |
//! | `server` | Accepts connections while the node can serve them, and drains them at shutdown |
//! | `connection` | Frames, the order of requests and responses, and SASL |
//! | `handlers` | One function for each API |
//! | `batch`, `consumer` | The records of a fetch response; the subscriptions and assignments of consumers |
//! | `protocol`, `errors`, `shared` | Requests and responses in every version; error codes; what all connections share |
//! | `session` | What each call does, and the coordinator of groups |
//!
//! Start reading in `connection` for the wire format, and in `session` for the semantics.

#[cfg(feature = "listener")]
mod batch;
#[cfg(feature = "listener")]
mod connection;
#[cfg(feature = "listener")]
mod consumer;
#[cfg(feature = "listener")]
mod errors;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
#[cfg(feature = "listener")]
mod handlers;
#[cfg(feature = "listener")]
pub mod limits;
mod port;
#[cfg(feature = "listener")]
mod protocol;
#[cfg(feature = "listener")]
mod server;
#[cfg_attr(
    not(feature = "listener"),
    allow(dead_code, unreachable_pub, unused_imports, reason = "only the listener makes some calls")
)]
mod session;
#[cfg(feature = "listener")]
mod shared;

#[cfg(feature = "listener")]
pub use self::consumer::assigned_partitions;
pub use self::port::{KafkaEndpoint, KafkaPort, KafkaSettings};
pub use self::session::{Fetched, GroupUsage, Kafka, KafkaConnection, KafkaSession, Usage, types};
