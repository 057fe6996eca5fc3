//! AMQP 0-9-1 with RabbitMQ's extensions, on top of ordinary queues.
//!
//! Declarations, bindings and consumers are documents of their channels in the replicated state. Each node routes its
//! own clients' messages from its copy of them. [`AmqpPort`] adds all this to a node, and a [`Client`] changes the topology
//! without a connection.
//!
//! The modules are layers, listed here from the top. A module may use only the layers below its own, which
//! `tests/layers` checks.
//!
//! | Layer | Job |
//! |---|---|
//! | `port`, [`limits`] | The port as start-up sees it; the fixed limits of all layers, for the manual |
//! | `http_publish` | RabbitMQ's route for publishing over HTTP |
//! | `connection`, `upkeep` | The handshake, the reader and the close; what the leader does for all nodes |
//! | `channel` | The methods of a channel, its consumers and its deliveries |
//! | `shared` | What the parts of a connection share: its output, its publisher and its backlog |
//! | `publishing` | From a message to the operation that stores it |
//! | `topology` | Declaring, binding and deleting, with a client's rights |
//! | `service`, `routing` | A node's registration, commits and removals; from an exchange to queues |
//! | `documents` | What is stored with a channel, and what arguments mean |
//! | `names` | Virtual hosts, and the names of channels |
//! | `exception` | Reply codes |
//! | [`protocol`] | Frames and methods |
//!
//! Start reading in `channel` for the protocol, and in `documents` for what is stored.

mod channel;
mod connection;
mod documents;
mod exception;
mod http_publish;
mod names;
mod port;
pub mod protocol;
mod publishing;
mod routing;
mod service;
mod shared;
mod topology;
mod upkeep;

pub use self::connection::{ConnectionSettings, Server, Transport};
pub use self::documents::{ExchangeDeclaration, ExchangeKind, QueueDeclaration};
pub use self::exception::{Code, Exception};
pub use self::names::{DEFAULT_EXCHANGE, ROOT_HOST, VirtualHost};
pub use self::port::{AmqpPort, AmqpSettings};
pub use self::publishing::Publication;
pub use self::service::Amqp;
pub use self::topology::{BindingDeclaration, BindingInfo, Client, ExchangeInfo, Planned};

/// The fixed limits of the port.
pub mod limits {
    pub use crate::channel::MAX_CONSUMERS;
    pub use crate::connection::{HANDSHAKE_TIMEOUT, MAX_CHANNELS, MAX_FRAME_BYTES};
    pub use crate::shared::MAX_BACKLOG_BYTES;
}
