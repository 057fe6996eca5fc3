//! The Kafka port: it translates the requests of Kafka clients into calls of a
//! [`KafkaSession`](kubemq_node::kafka::KafkaSession), which holds the semantics and checks the permissions.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | [`limits`], `fuzzing` | Re-exports the fixed limits of all layers, for the manual; entry points for `tests/fuzz` |
//! | `server` | Accepts connections while the node can serve them, and drains them at shutdown |
//! | `connection` | Frames, the order of requests and responses, and SASL |
//! | `handlers` | One function for each API |
//! | `batch`, `consumer` | The records of a fetch response; the subscriptions and assignments of consumers |
//! | `protocol`, `errors`, `port` | Requests and responses in every version; error codes; what all connections share |
//!
//! Start reading in `connection`.

mod batch;
mod connection;
mod consumer;
mod errors;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handlers;
pub mod limits;
mod port;
mod protocol;
mod server;

pub use self::consumer::assigned_partitions;
pub use self::port::KafkaOptions;
pub use self::server::serve;
